//! Kinds whose fields cannot be saved.

use mobula::prelude::*;

/// Its author has forgotten the derives.
struct Tab(u32);

#[mobula::actor(kind = "test.keys.tab")]
impl Tab {
    fn new(_key: String) -> Self {
        Self(0)
    }

    pub fn add(&mut self) -> u32 {
        self.0 += 1;
        self.0
    }
}

struct Echo(String);

#[mobula::actor(kind = "test.keys.echo", no_checkpoints)]
impl Echo {
    fn new(key: String) -> Self {
        Self(key)
    }

    pub fn key(&self) -> String {
        self.0.clone()
    }
}

#[tokio::test]
async fn a_kind_without_serde_is_refused() {
    let started = Node::builder().host_keyed::<Tab>().start().await;
    let refusal = started.unwrap_err().to_string();
    assert!(refusal.contains("`test.keys.tab` would forget their state"), "{refusal}");
    assert!(refusal.contains("derive `Serialize` and `Deserialize`"), "{refusal}");
}

#[tokio::test]
async fn a_kind_that_says_that_it_keeps_no_state_needs_no_serde() {
    let node = Node::builder().host_keyed::<Echo>().start().await.unwrap();
    assert_eq!(node.keyed::<Echo>("anna").key().await.unwrap(), "anna");
    node.stop().await;
}
