//! A counter, here or on another node: the same reference, the same verbs.
//!
//! ```text
//! cargo run --example counter               one node
//! cargo run --example counter -- --remote   two nodes on loopback, the counter on the second
//! ```

use std::error::Error;
use std::io::{Write, stdout};
use std::time::Duration;

use mobula::net::{Allowlist, Identity};
use mobula::node::Member;
use mobula::prelude::*;

#[derive(Default, Serialize, Deserialize)]
struct Counter(i64);

// An actor that stays on its node needs neither a kind nor serde.
#[mobula::actor(kind = "shop.counter")]
impl Counter {
    pub fn add(&mut self, n: i64) {
        self.0 += n;
    }

    pub fn total(&self) -> i64 {
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    match std::env::args().nth(1).as_deref() {
        None => here().await,
        Some("--remote") => on_another_node().await,
        Some(other) => Err(format!("{other:?} is not understood; say --remote or nothing").into()),
    }
}

async fn here() -> Result<(), Box<dyn Error>> {
    let node = Node::local();
    let counter = node.spawn(Counter::default().into()).await?;
    writeln!(stdout(), "the counter {} runs on this node", counter.id())?;
    count(&counter).await?;
    node.stop().await;
    Ok(())
}

async fn on_another_node() -> Result<(), Box<dyn Error>> {
    let keys = [Identity::generate(), Identity::generate()];
    let members: Allowlist = keys.iter().map(Identity::peer_key).collect();
    let [first, second] = keys.map(|key| {
        Node::builder().key(key).members(members.clone()).listen("/ip4/127.0.0.1/tcp/0")
    });
    let first = first.start().await?;
    let second = second.join(first.addresses()).host::<Counter>().start().await?;

    // Once a node is seen to host counters, they can be placed there.
    let hosts = |m: &Member| m.kinds.iter().any(|kind| kind == Counter::NAME);
    if !first.until(Duration::from_secs(10), |members| members.iter().any(hosts)).await {
        return Err("no node offered to host a counter within 10 s".into());
    }
    let counter = first.spawn(Spec::from(Counter::default()).anywhere()).await?;
    writeln!(stdout(), "the counter {} runs on the second node", counter.id())?;
    count(&counter).await?;
    second.stop().await;
    first.stop().await;
    Ok(())
}

/// All that a client does, wherever the counter is.
async fn count(counter: &CounterRef) -> Result<(), Box<dyn Error>> {
    counter.add(5).cast()?; // never waits: an error gives the message back
    counter.add(5).send().await?; // waits for room
    let n = counter.total().await?; // waits for the answer
    writeln!(stdout(), "cast 5, sent 5, called: {n}")?;
    let n = counter.total().timeout(Duration::from_millis(500)).await?;
    writeln!(stdout(), "called with a deadline of 500 ms: {n}")?;
    if n == 10 { Ok(()) } else { Err(format!("expected 10, not {n}").into()) }
}
