//! Opens the connections that this node needs, and closes those that it no longer uses.
//!
//! A node stays connected to its gossip neighbours, which in a small cluster are all members. Other
//! connections are opened on demand.
//!
//! Invariant **CN-1**: a connection that was requested, or that broke, is dialled until it exists or
//! its node is gone. Modules rely on this to repeat what they may have lost.

use std::collections::hash_map::{Entry, HashMap};
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::id::{NodeId, PeerKey};
use mobula_decisions::gossip::MemberView;
use mobula_net::Link;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::members::peers::Peers;
use crate::members::protocol::MemberMsg;

/// How often a node dials members without a connection and seeds that it has not met yet.
pub const REDIAL_INTERVAL: Duration = Duration::from_millis(250);
/// In a cluster of more members, the heartbeats of unused links would be most of an idle node's work.
const FAST_HEARTBEATS_MAX: usize = 32;

/// The connections that were requested and do not exist yet.
#[derive(Default)]
pub(crate) struct Dials {
    /// Whether the connection has broken or a dial has failed.
    has_failed: Mutex<HashMap<PeerKey, bool>>,
    requested: Notify,
}

impl Dials {
    pub(crate) fn failed(&self, key: PeerKey) {
        self.has_failed.lock().entry(key).and_modify(|failed| *failed = true);
    }

    pub(crate) fn broke(&self, key: PeerKey) {
        self.has_failed.lock().insert(key, true);
        self.requested.notify_one();
    }

    pub(crate) fn forget(&self, key: PeerKey) {
        self.has_failed.lock().remove(&key);
    }
}

impl Peers {
    /// Requests a connection to a living member (CN-1). Returns false if there is a reason to doubt
    /// that it can be opened; in a small cluster, its absence is such a reason.
    pub(crate) fn request_link(&self, node: NodeId) -> bool {
        if !self.membership.connects_on_demand() || !self.membership.is_living(node) {
            return false;
        }
        let address = self.membership.driven().gossip.member(node.key).and_then(address_of);
        let Some((key, address)) = address else { return false };
        match self.dials.has_failed.lock().entry(node.key) {
            Entry::Occupied(has_failed) => return !has_failed.get(),
            Entry::Vacant(entry) => entry.insert(false),
        };
        self.dials.requested.notify_one();
        // If this dial fails, `keep_connected` tries again.
        let _ = self.dial(key, &address);
        true
    }

    /// Returns the link to a node, after opening it if that is done on demand.
    pub(crate) async fn open_link(&self, node: NodeId, within: Duration) -> Option<Link> {
        let opened = async {
            loop {
                let changed = self.changed.notified();
                let link = self.link(node);
                if link.is_some() || !self.request_link(node) {
                    return link;
                }
                changed.await;
            }
        };
        timeout(within, opened).await.ok().flatten()
    }

    /// Dials neighbours, requested members and seeds, until the node stops.
    pub(crate) async fn keep_connected(self: Arc<Self>) {
        let listens = self.listens();
        loop {
            let changed = self.changed.notified();
            let is_large = self.membership.is_large();
            let members = self.membership.driven().gossip.living_count();
            self.net(|net| net.slow_heartbeats(is_large || members > FAST_HEARTBEATS_MAX));
            let mut missing = self.missing_links(listens);
            missing.extend(self.requested_links());
            for (key, address) in &missing {
                // A dial that cannot start now is repeated in the next round.
                let _ = self.dial(*key, address);
            }
            if is_large && missing.is_empty() {
                tokio::select! {
                    () = changed => {}
                    () = self.dials.requested.notified() => {}
                }
            }
            sleep(REDIAL_INTERVAL).await;
        }
    }

    /// Closes the links that were not used for `idle_timeout`, until the node stops.
    pub(crate) async fn close_idle_links(self: Arc<Self>, idle_timeout: Duration) {
        let listens = self.listens();
        loop {
            sleep(idle_timeout.max(Duration::from_millis(1))).await;
            self.forget_retired_links();
            if listens && self.membership.is_large() {
                let links = self.linked().into_iter().filter_map(|node| self.link(node));
                links.for_each(|link| self.close_if_idle(&link));
                self.dial_unknown_seeds();
            }
        }
    }

    fn close_if_idle(&self, link: &Link) {
        let (node, was_used) = (link.node(), link.take_used());
        let is_permanent =
            |member: MemberView<'_, _>| member.neighbour || member.address.is_empty();
        if self.membership.driven().gossip.member(node.key).is_some_and(is_permanent) {
            return;
        }
        if self.listeners().any(|listener| listener.needs_link(node)) {
            self.tell(node, MemberMsg::KeepAlive);
        } else if !was_used {
            link.retire();
        }
    }

    /// A seed that starts late knows no other node, and gossip does not know the seed.
    fn dial_unknown_seeds(&self) {
        let driven = self.membership.driven();
        for (key, address) in &driven.seeds.keyed {
            if driven.gossip.member(*key).is_none() {
                // Repeated in the next round.
                let _ = self.dial(*key, address);
            }
        }
    }

    fn listens(&self) -> bool {
        self.net(|net| !net.addresses().is_empty()).unwrap_or(false)
    }

    /// The permanent connections that are missing. A node that does not listen cannot be dialled on
    /// demand, so it connects to all members.
    fn missing_links(&self, listens: bool) -> Vec<(PeerKey, String)> {
        let driven = self.membership.driven();
        let gossip = &driven.gossip;
        let members: Vec<_> =
            if listens { gossip.neighbours().collect() } else { gossip.members().collect() };
        let members = members.into_iter().filter(|member| !member.connected).filter_map(address_of);
        // A seed that is gone may be started again at its address without knowing any other node. In a
        // large cluster, the dials of gossip to dead members are enough.
        let absent = |key| {
            !gossip.is_large() && gossip.member(key).is_none_or(|member| member.state.is_gone())
        };
        members.chain(driven.seeds.keyed.iter().filter(|(key, _)| absent(*key)).cloned()).collect()
    }

    /// The requested connections that are still missing; the other requests are dropped.
    fn requested_links(&self) -> Vec<(PeerKey, String)> {
        let (driven, mut missing) = (self.membership.driven(), Vec::new());
        self.dials.has_failed.lock().retain(|&key, _| {
            let is_missing = |member: &MemberView<'_, _>| {
                !member.state.is_gone() && self.link(NodeId { key, boot: member.boot }).is_none()
            };
            let member = driven.gossip.member(key).filter(is_missing);
            missing.extend(member.and_then(address_of));
            member.is_some()
        });
        missing
    }
}

fn address_of(member: MemberView<'_, PeerKey>) -> Option<(PeerKey, String)> {
    let can_be_dialled = !member.state.is_gone() && !member.address.is_empty();
    can_be_dialled.then(|| (member.key, member.address.to_owned()))
}
