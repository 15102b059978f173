//! Keeps the hosts in the minority of a partition from serving, if their kind has `OnPartition::Wait`.
//!
//! Invariants:
//! - **KJ-1** After it has lost sight of a host, such a node claims no shard and acknowledges no checkpoint, until most
//!   of the counted nodes have answered it. After its start, it needs that too, or the word of a host that serves.
//! - **KJ-2** A host that leaves a minority gives its copies to the hosts that stay, or logs an error.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use mobula_actors::id::NodeId;
use mobula_actors::{Kind, OnPartition};
use mobula_node::extension;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::limits::VIEW_INTERVAL;
use crate::protocol::{PAGE_BYTES, Request};
use crate::sharding::{Shard, View};
use crate::shards::Shards;

pub(crate) const NO_MAJORITY: &str = "this node serves no key until it reaches most of the nodes, and after its start \
    one that has joined or most of its seeds: check the network and the seeds, or run `mobula retire` for dead nodes";
/// How long calls wait for the first majority of a host that has joined, since it is still connecting to the others.
const CONNECTING_TIME: Duration = Duration::from_secs(2);
/// The number of copies that a leaving host sends at a time.
const COPIES_AT_A_TIME: usize = 16;

/// What a host knows of its side. By default it vouches for every view, as a kind needs that serves on all sides.
#[derive(Default)]
pub(crate) struct Majority(Mutex<Side>);

#[derive(Default)]
struct Side {
    /// The host has not been allowed to serve yet.
    is_new: bool,
    /// The hosts of the latest view that needed no proof, or has got it.
    hosts: Vec<NodeId>,
    /// The latest attempt at a proof has failed.
    is_minority: bool,
}

impl Majority {
    pub(crate) fn new(on_partition: OnPartition) -> Self {
        Self(Mutex::new(Side { is_new: on_partition == OnPartition::Wait, ..Side::default() }))
    }

    pub(crate) fn is_proven(&self) -> bool {
        let side = self.0.lock();
        !side.is_new && !side.is_minority
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.0.lock().is_minority
    }

    /// Whether a node may do without the hosts that this view lacks (KJ-1).
    pub(crate) fn vouches_for(&self, view: &View) -> bool {
        let side = self.0.lock();
        let lacks_none = side.hosts.iter().all(|host| view.hosts.binary_search(host).is_ok());
        !side.is_new && !side.is_minority && lacks_none
    }

    fn has_proven(&self, view: &View) -> bool {
        self.0.lock().hosts == view.hosts
    }

    fn is_new(&self) -> bool {
        self.0.lock().is_new
    }
}

impl<A: Kind> Shards<A> {
    /// Asks for a majority until the host has one, and whenever another host has gone, until the node ends.
    pub(crate) async fn follow_majority(self: Arc<Self>) {
        // The view of a host is empty until its node has joined.
        self.directory.until(|view| !view.hosts.is_empty()).await;
        let joined = Instant::now();
        while self.directory.node().is_some() {
            let has_majority = self.prove_majority().await;
            let is_connecting = self.majority.is_new() && joined.elapsed() < CONNECTING_TIME;
            if !has_majority && !is_connecting && self.directory.node().is_some() {
                self.stop_serving();
            }
            if has_majority {
                self.directory.until(|view| !self.majority.has_proven(view)).await;
            } else {
                sleep(VIEW_INTERVAL).await;
            }
        }
    }

    /// Asks for a majority if the present view needs one. Returns whether the host may serve.
    pub(crate) async fn prove_majority(&self) -> bool {
        let view = self.directory.view();
        let proof = self.directory.node().map(|node| extension::has_sure_majority(&node));
        let Some(proof) = proof.filter(|_| !view.hosts.is_empty()) else { return false };
        let has_majority = self.majority.vouches_for(&view)
            || proof.await
            || (self.majority.is_new() && self.is_welcome(&view).await);
        if has_majority {
            *self.majority.0.lock() = Side { hosts: view.hosts.clone(), ..Side::default() };
        }
        has_majority
    }

    /// Sends each copy to the two hosts that should have it once this host has left. They cannot take the shards over
    /// without a majority (KJ-2). Returns whether another attempt is needless.
    pub(crate) async fn pass_copies(&self) -> bool {
        let view = self.directory.view();
        if view.staying.is_empty() || self.directory.node().is_none() {
            return true;
        }
        let mut copies = Vec::new();
        for shard in (0..=Shard::MAX).filter(|shard| self.replicas.get(*shard).trace.is_copy()) {
            let owner = view.owner(shard);
            let heirs = [owner, owner.and_then(|owner| view.backup(shard, owner))];
            copies.extend(heirs.into_iter().flatten().map(|heir| self.pass_copy(shard, heir)));
        }
        let passed = stream::iter(copies).buffer_unordered(COPIES_AT_A_TIME).collect::<Vec<_>>();
        !view.staying.contains(&self.me) && !passed.await.contains(&None)
    }

    /// Whether another host serves, and sees no host that this view lacks. It goes on although nodes without keys have
    /// died, so a new host must take its share.
    async fn is_welcome(&self, view: &View) -> bool {
        let ask = |host: &NodeId| {
            let hosts = view.hosts.clone();
            self.ask(*host, |reply| Request::HandOver { shards: Vec::new(), hosts, reply })
        };
        let others = view.hosts.iter().filter(|host| **host != self.me);
        let answers = join_all(Vec::from_iter(others.map(ask))).await;
        answers.into_iter().any(|answer| answer.flatten().is_some())
    }

    async fn pass_copy(&self, shard: Shard, heir: NodeId) -> Option<()> {
        let mut next = Some(String::new());
        while let Some(from) = next {
            let page = self.replicas.get(shard).page(&from, &mut { PAGE_BYTES });
            self.ask(heir, |reply| Request::Keep { shard, entries: page.entries, reply }).await?;
            next = page.next;
        }
        Some(())
    }

    fn stop_serving(&self) {
        if !std::mem::replace(&mut self.majority.0.lock().is_minority, true) {
            tracing::error!(target: "mobula::keyed", kind = A::NAME, "{NO_MAJORITY}");
        }
        self.activations.evict(|_| true);
    }
}
