//! Keyed actors with their state in the journal, and calls to them that take effect once.

mod deploys;
mod faults;
mod format;
mod kills;
mod ledger;
mod life;
mod once;
mod purse;
#[cfg(feature = "simulation")]
mod simulated;

use std::time::Duration;

use mobula_durable::{DurableBuilder, Journal};
use mobula_keyed::{KeyedBuilder, KeyedNode, KeyedOptions, KeyedStatus};
use mobula_node::testing::Program;
use mobula_node::{Node, NodeBuilder};

use self::purse::Purse;
use crate::support::{eventually, member, quick};

/// The name of the kind in the journal.
const KIND: &str = "keyed:test.purse";
const SHORT: Duration = Duration::from_millis(40);
const DAY: Duration = Duration::from_hours(24);

const IN_MEMORY: KeyedOptions = KeyedOptions::new();
const IN_JOURNAL: KeyedOptions = KeyedOptions::new().journal(true);

fn with_purses(node: NodeBuilder, journal: Option<&Journal>, options: KeyedOptions) -> NodeBuilder {
    let node = node.host_keyed_with::<Purse>(options);
    match journal {
        Some(journal) => node.durable(quick(journal.clone())),
        None => node,
    }
}

fn program(journal: Option<&Journal>, options: KeyedOptions) -> Program {
    let journal = journal.cloned();
    Program::new(move |node| with_purses(node, journal.as_ref(), options))
}

/// Starts a host that is a cluster of its own.
async fn host(journal: &Journal, options: KeyedOptions) -> Node {
    with_purses(member(), Some(journal), options).start().await.unwrap()
}

fn share(node: &Node) -> KeyedStatus {
    node.keyed_status::<Purse>().unwrap()
}

async fn all_sleep(node: &Node) {
    eventually(async || share(node).running == 0).await;
}

/// Waits until these hosts, and no others, share the keys.
async fn settle(hosts: &[Node]) {
    let is_settled = |it: KeyedStatus| it.hosts == hosts.len() && it.unsettled_shards == 0;
    eventually(async || hosts.iter().map(share).all(is_settled)).await;
}

async fn have_switched(hosts: &[Node]) {
    eventually(async || hosts.iter().all(|host| share(host).is_in_journal)).await;
}
