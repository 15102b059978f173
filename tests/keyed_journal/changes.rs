//! A key stores each change, and nothing before its first.

use std::time::Duration;

use mobula::actors::{CallError, Lost};
use mobula::keyed::KeyedOptions;
use mobula::prelude::*;
use mobula::testing::eventually;

use crate::{durable, switched};

#[derive(Serialize, Deserialize)]
struct Chat(Vec<String>);

#[mobula::actor(kind = "test.keys.chat")]
impl Chat {
    fn new(_room: String) -> Self {
        Self(Vec::new())
    }

    pub fn say(&mut self, letters: &str) -> Result<usize, Fault> {
        self.0.push("x".repeat(letters.parse()?));
        Ok(self.0.len())
    }

    pub fn open(&mut self) {}

    pub fn lines(&self) -> usize {
        self.0.len()
    }
}

/// Runs a test on keys in memory, and on keys in a journal.
async fn on_both(options: KeyedOptions, test: impl AsyncFn(&Node)) {
    let folder = tempfile::tempdir().unwrap();
    for has_journal in [false, true] {
        let builder = Node::builder()
            .durable(durable(&folder.path().join(format!("{has_journal}.sqlite"))).await)
            .host_keyed_with::<Chat>(options.journal(has_journal));
        let node = builder.start().await.unwrap();
        if has_journal {
            switched::<Chat>(&node).await;
        }
        test(&node).await;
        node.stop().await;
    }
}

#[tokio::test]
async fn a_call_that_fails_undoes_no_answered_call() {
    on_both(KeyedOptions::new(), async |node| {
        let chat = node.keyed::<Chat>("lobby");
        for lines in 1..=5 {
            assert_eq!(chat.say("100000").await, Ok(Ok(lines)));
        }
        assert!(chat.say("many").await.unwrap().is_err());
        assert_eq!(chat.lines().await, Ok(5));

        let refused = chat.say("100000").await;
        let Err(CallError::Unknown(Lost::NotStored(why))) = refused else { panic!("{refused:?}") };
        assert!(why.contains("the limit is 524288"), "{why}");
        assert_eq!(chat.say("1").await, Ok(Ok(6)));
    })
    .await;
}

#[tokio::test]
async fn a_key_that_has_only_been_read_leaves_nothing_behind() {
    on_both(KeyedOptions::new().idle(Duration::from_millis(100)), async |node| {
        for room in 0..20 {
            assert_eq!(node.keyed::<Chat>(format!("unknown-{room}")).lines().await, Ok(0));
        }
        node.keyed::<Chat>("opened").open().await.unwrap();
        node.keyed::<Chat>("used").say("1").await.unwrap().unwrap();
        eventually(async || node.keyed_status::<Chat>().is_some_and(|it| it.running == 0)).await;
        assert_eq!(mobula::keyed::list::<Chat>(node).await.unwrap(), ["opened", "used"]);
    })
    .await;
}
