//! Opens the connections that this node needs, and closes those that it no longer uses.
//!
//! A node stays connected to its gossip neighbours, which in a small cluster are all members. Other
//! connections are opened on demand.
//!
//! Invariant **CN-1**: a connection that was requested, or that broke, is dialled until it exists or
//! its node is gone. Modules rely on this to repeat what they may have lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mobula_actors::id::{NodeId, PeerKey};
use mobula_decisions::gossip::{MemberView, State};
use mobula_decisions::machine::SharedSort;
use mobula_net::Link;
use tokio::time::{sleep, timeout};

use crate::members::dials::{REDIAL_INTERVAL, Requested};
use crate::members::peers::Peers;
use crate::members::protocol::MemberMsg;
use crate::members::seeds::LEFT_SEED_INTERVAL;

/// In a cluster of more members, the heartbeats of unused links would be most of an idle node's work.
const FAST_HEARTBEATS_MAX: usize = 32;

impl Peers {
    /// Requests a connection to a living member (CN-1). Returns false if there is a reason to doubt
    /// that it can be opened; in a small cluster, its absence is such a reason.
    pub(crate) fn request_link(&self, node: NodeId) -> bool {
        if !self.membership.connects_on_demand() || !self.membership.is_living(node) {
            return false;
        }
        let address = self.membership.driven().gossip.member(node.key).and_then(address_of);
        let Some((key, address)) = address else { return false };
        let requested = self.dials.request(key, Instant::now());
        if requested == Requested::New {
            // If this dial fails, `keep_connected` tries again.
            let _ = self.dial(key, &address);
        }
        requested != Requested::Failed
    }

    /// Returns whether there is a link to a node, and requests one otherwise.
    pub(crate) fn ensure_link(&self, node: NodeId) -> bool {
        let is_linked = self.link(node).is_some();
        if !is_linked {
            self.request_link(node);
        }
        is_linked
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

    /// Dials neighbours, requested members and seeds, until the node stops or is fenced.
    pub(crate) async fn keep_connected(self: Arc<Self>) {
        let (listens, mut last_search) = (self.listens(), Instant::now());
        while !self.membership.is_fenced() {
            let is_large = self.membership.is_large();
            let members = self.membership.driven().gossip.living_count();
            self.net(|net| net.slow_heartbeats(is_large || members > FAST_HEARTBEATS_MAX));
            // A node that does not listen cannot be dialled on demand. For the others of a large
            // cluster, gossip dials the neighbours.
            let needs_all = !is_large || !listens;
            let mut missing = self.requested_links();
            if needs_all {
                missing.extend(self.missing_links());
                missing.extend(self.missing_circuits());
                let is_search_due = last_search.elapsed() >= LEFT_SEED_INTERVAL;
                if is_search_due {
                    last_search = Instant::now();
                }
                missing.extend(self.missing_seeds(is_search_due || members <= 1));
            }
            for (key, address) in &missing {
                // A dial that cannot start now is repeated in a later round.
                let _ = self.dial(*key, address);
            }
            if !needs_all && self.dials.is_empty() {
                self.dials.changed.notified().await;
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

    pub(crate) fn listens(&self) -> bool {
        self.net(|net| !net.addresses().is_empty()).unwrap_or(false)
    }

    /// All living members without a connection.
    fn missing_links(&self) -> Vec<(PeerKey, String)> {
        let gossip = &self.membership.driven().gossip;
        gossip.members().filter(|member| !member.connected).filter_map(address_of).collect()
    }

    /// The seeds that are no living members. A seed that is gone may be started again without knowing any other node,
    /// so it is not forgotten. But if it has left, it is dialled only in a search.
    fn missing_seeds(&self, is_search: bool) -> Vec<(PeerKey, String)> {
        let driven = self.membership.driven();
        let is_missing = |key| match driven.gossip.member(key) {
            Some(member) if member.state == State::Left => is_search,
            member => member.is_none_or(|member| member.state.is_gone()),
        };
        // In a large cluster, the dials of gossip to dead members are enough.
        let seeds = driven.seeds.keyed.iter().filter(|_| !driven.gossip.is_large());
        seeds.filter(|(key, _)| is_missing(*key)).cloned().collect()
    }

    /// On a relayed node, the older members with neither a connection nor an address.
    ///
    /// A relay opens only ten circuits to one member at a time. So a new node is not dialled by all
    /// others, and each node begins with a different member: the one that started just before it.
    fn missing_circuits(&self) -> Vec<(PeerKey, String)> {
        if self.net(|net| net.uses_relays()) != Some(true) {
            return Vec::new();
        }
        let gossip = &self.membership.driven().gossip;
        let missing = gossip.members().filter(|it| !it.connected && !it.state.is_gone());
        let missing = missing.filter(|it| it.address.is_empty()).map(|it| (it.boot, it.key));
        let mut older: Vec<_> = missing.filter(|it| *it < (self.id.boot, self.id.key)).collect();
        older.shared_sort();
        older.into_iter().rev().map(|(_, key)| (key, String::new())).collect()
    }

    /// The requested connections that are due for another dial.
    fn requested_links(&self) -> BTreeMap<PeerKey, String> {
        let gossip = &self.membership.driven().gossip;
        let is_missing = |key| {
            gossip.member(key).is_some_and(|member| {
                !member.state.is_gone() && self.link(NodeId { key, boot: member.boot }).is_none()
            })
        };
        let due = self.dials.take_due(Instant::now(), is_missing);
        due.into_iter().filter_map(|key| address_of(gossip.member(key)?)).collect()
    }
}

fn address_of(member: MemberView<'_, PeerKey>) -> Option<(PeerKey, String)> {
    let can_be_dialled = !member.state.is_gone() && !member.address.is_empty();
    can_be_dialled.then(|| (member.key, member.address.to_owned()))
}
