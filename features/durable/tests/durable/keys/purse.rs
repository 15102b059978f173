//! The actor of these tests, which knows nothing of a journal.

use std::time::Duration;

use mobula_actors::{CallError, Context, Fault};
use mobula_keyed::{CallOnce, CallOnceError, KeyedContext, KeyedNode};
use mobula_node::Node;
use mobula_node::keys::Directory;
use mobula_node::topics::Topic;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{KIND, SHORT};
use crate::support::{PATIENCE, eventually};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Purse {
    pub(super) key: String,
    pub(super) cents: u64,
    pub(super) notes: Vec<String>,
    is_cancelled: bool,
}

#[mobula_macros::actor(kind = "test.purse")]
impl Purse {
    fn new(key: String) -> Self {
        Self { key, ..Self::default() }
    }

    #[on_start]
    async fn look_up(&mut self, ctx: &mut Context<Self>) -> Result<(), Fault> {
        if self.key == "unknown" || self.is_cancelled {
            ctx.stop();
        } else if self.key == "listener" {
            Topic::of(ctx, "news")?.subscribe_with(ctx, PurseMsg::OnNews).await?;
        }
        Ok(())
    }

    #[stored]
    pub fn add(&mut self, cents: u64) -> u64 {
        self.add_quickly(cents)
    }

    pub fn add_quickly(&mut self, cents: u64) -> u64 {
        self.cents += cents;
        self.cents
    }

    pub fn add_slowly(&mut self, cents: u64) -> impl Future<Output = u64> {
        let total = self.add_quickly(cents);
        async move {
            sleep(SHORT).await;
            total
        }
    }

    #[stored]
    pub fn add_with_receipt(&mut self, cents: u64, receipt_bytes: usize) -> String {
        self.add_quickly(cents).to_string().chars().cycle().take(receipt_bytes).collect()
    }

    #[stored]
    pub fn add_and_fail(&mut self, cents: u64) -> Result<(), Fault> {
        self.cents += cents;
        Err(Fault::new("as planned"))
    }

    #[stored]
    pub fn add_and_panic(&mut self, cents: u64) {
        self.cents += cents;
        std::panic::resume_unwind(Box::new("as planned"));
    }

    #[stored]
    pub fn spend(&mut self, cents: u64) -> Result<u64, String> {
        self.cents = self.cents.checked_sub(cents).ok_or("too little")?;
        Ok(self.cents)
    }

    #[when(self.cents >= *cents)]
    pub fn spend_when_possible(&mut self, cents: u64) -> u64 {
        self.cents -= cents;
        self.cents
    }

    /// Sets a reminder that makes a note of its own name.
    #[stored]
    pub fn note_later(&mut self, ctx: &mut Context<Self>, text: String, delay: Duration) -> u64 {
        ctx.remind(&text, delay, PurseMsg::Note { text: text.clone() }).unwrap();
        self.cents
    }

    #[stored]
    pub fn fail_later(&mut self, ctx: &mut Context<Self>, delay: Duration) {
        ctx.remind("failing", delay, PurseMsg::Fail {}).unwrap();
    }

    #[one_way]
    pub fn note(&mut self, text: String) {
        self.notes.push(text);
    }

    #[one_way]
    pub fn fail(&mut self) -> Result<(), Fault> {
        self.add_and_fail(1_000)
    }

    #[subscriber]
    fn on_news(&mut self, text: String) {
        self.notes.push(text);
    }

    #[stored]
    pub fn close(&mut self, ctx: &mut Context<Self>) -> u64 {
        ctx.stop();
        self.cents
    }

    /// Lets the next start delete the key.
    #[stored]
    pub fn cancel(&mut self) {
        self.is_cancelled = true;
    }

    pub fn contents(&self) -> Self {
        self.clone()
    }
}

pub(super) async fn add(node: &Node, key: impl ToString, cents: u64) -> Result<u64, CallError> {
    node.keyed::<Purse>(key.to_string()).add(cents).timeout(PATIENCE).await
}

pub(super) async fn add_once(
    node: &Node,
    key: impl ToString,
    id: &str,
    cents: u64,
) -> Result<u64, CallOnceError> {
    node.keyed::<Purse>(key.to_string()).add(cents).call_once(id).timeout(PATIENCE).await
}

pub(super) async fn note_later(node: &Node, key: &str, text: &str, delay: Duration) {
    node.keyed::<Purse>(key).note_later(text.into(), delay).timeout(PATIENCE).await.unwrap();
}

pub(super) async fn contents(node: &Node, key: impl ToString) -> Purse {
    let purse = node.keyed::<Purse>(key.to_string());
    eventually(async || purse.contents().await).await
}

/// Returns the state as `mobula inspect` shows it, which wakes no actor.
pub(super) async fn inspect(node: &Node, key: &str) -> Option<Purse> {
    let state = eventually(async || Directory::of(node, KIND).state_of(key).await).await;
    Some(serde_json::from_value(serde_json::to_value(state.readable()?).unwrap()).unwrap())
}

/// Returns the names of the reminders of a key, the earliest first. It wakes no actor either.
pub(super) async fn reminders(node: &Node, key: &str) -> Vec<String> {
    let reminders = eventually(async || mobula_keyed::reminders::<Purse>(node, key).await).await;
    reminders.into_iter().map(|reminder| reminder.name).collect()
}
