//! Drives the gossip machine: passes network events to it, carries out its outputs, and notifies the rest
//! of the node of changes in membership.
//!
//! Invariants:
//! - **V-1** The machine is stepped and its outputs are carried out under one lock, so that they take
//!   effect in the order in which they were decided.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::{NodeId, PeerKey};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::members::member::{
    Member, NAME_LABEL, Standing, has_visitor_label, member, name_in, standing,
};
use crate::members::peers::Peers;
use crate::members::protocol::MemberMsg;
use crate::members::retirement::Retirements;
use crate::members::samples::Samples;
use crate::members::seeds::Seeds;
use crate::routing::frames::GOSSIP;
use mobula_decisions::gossip::{Config, Event, Gossip, Input, Output, Record, State};
use mobula_decisions::machine::{Machine, Time};
use mobula_net::{Lane, Message, NetError};

/// How long another node may take to list the members that it knows.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node waits for its own view to confirm a death that another node reported.
const NEWS_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Membership {
    pub(super) me: NodeId,
    pub(super) born: Instant,
    machine: Mutex<Driven>,
    /// The machine must be stepped at a different time than before.
    pub(super) rescheduled: Notify,
    pub(super) has_joined: AtomicBool,
    /// Whether it has joined without going on alone (JN-2).
    pub(super) has_met_cluster: AtomicBool,
    pub(super) retire_after: Duration,
    is_large: AtomicBool,
    was_large: AtomicBool,
}

pub(super) struct Driven {
    pub(super) gossip: Gossip<PeerKey>,
    pub(super) samples: Samples,
    /// Incarnations that are dead or have left, and when this node learned of it. Gossip knows only the latest
    /// incarnation of each key.
    pub(super) gone: BTreeMap<NodeId, (State, Instant)>,
    pub(super) retirements: Retirements,
    /// The visitors among the members, living or not, and possibly this node.
    pub(super) visitors: HashSet<NodeId>,
    /// The members whose record has arrived, each with the label that names it. Gossip drops the record of
    /// a member that is gone.
    names: HashMap<NodeId, Option<String>>,
    /// The nodes that this one was told to join.
    pub(super) seeds: Seeds,
    /// The other nodes have declared this incarnation dead.
    fenced: bool,
    /// They know a later incarnation with the same key.
    replaced: bool,
}

/// Ended incarnations that are remembered. The boot number of a key keeps growing.
const GONE_MAX: usize = 4_096;

impl Membership {
    pub(crate) fn new(
        me: NodeId,
        mut seeds: Seeds,
        config: Config,
        labels: &[String],
        retire_after: Duration,
    ) -> Self {
        // All nodes may be given the same list.
        seeds.keyed.retain(|(key, _)| *key != me.key);
        // The seed for sampling needs no secrecy; it must only differ between nodes and incarnations.
        let seed = crate::members::peers::origin_of(me);
        let mut gossip = Gossip::new(me.key, me.boot, seed, config);
        if has_visitor_label(labels) {
            gossip.note_visitor(me.key);
        }
        Self {
            me,
            born: Instant::now(),
            has_joined: seeds.is_empty().into(),
            has_met_cluster: seeds.is_empty().into(),
            retire_after,
            machine: Mutex::new(Driven {
                gossip,
                samples: Samples::default(),
                gone: BTreeMap::new(),
                retirements: Retirements::default(),
                visitors: has_visitor_label(labels).then_some(me).into_iter().collect(),
                names: HashMap::new(),
                seeds,
                fenced: false,
                replaced: false,
            }),
            rescheduled: Notify::new(),
            is_large: false.into(),
            was_large: false.into(),
        }
    }

    /// Sets the address at which the node listens.
    pub(crate) fn listens_at(&self, address: String) {
        self.driven().gossip.listens_at(address);
    }

    pub(crate) fn now(&self) -> Time {
        Time(u64::try_from(self.born.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    /// Whether the cluster is too large for all members to be connected with each other.
    pub(crate) fn is_large(&self) -> bool {
        self.is_large.load(Ordering::Relaxed)
    }

    /// Whether a missing connection may simply not have been needed yet. This stays true when a
    /// large cluster shrinks, because its nodes take a while to connect.
    pub(crate) fn connects_on_demand(&self) -> bool {
        self.was_large.load(Ordering::Relaxed)
    }

    /// Returns whether this incarnation of a node is known and has not ended.
    pub(crate) fn is_living(&self, node: NodeId) -> bool {
        let member = |driven: &Driven| {
            let member = driven.gossip.member(node.key)?;
            Some(member.boot == node.boot && !member.state.is_gone())
        };
        node == self.me || member(&self.driven()).unwrap_or(false)
    }

    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        if node.key == self.me.key {
            return node.boot < self.me.boot;
        }
        let driven = self.driven();
        driven.gone.contains_key(&node)
            || driven.gossip.member(node.key).is_some_and(|member| {
                member.boot > node.boot || (member.boot == node.boot && member.state.is_gone())
            })
    }

    /// Whether this incarnation of a node has ended without leaving in order.
    pub(crate) fn has_died(&self, node: NodeId) -> bool {
        let has_left = |driven: &Driven| {
            let member = driven.gossip.member(node.key);
            member.is_some_and(|member| member.boot == node.boot && member.state == State::Left)
                || matches!(driven.gone.get(&node), Some((State::Left, _)))
        };
        self.is_gone(node) && !has_left(&self.driven())
    }

    /// Whether this node has learned within the given time that `node` is dead or has left.
    pub(crate) fn is_gone_since_less_than(&self, node: NodeId, time: Duration) -> bool {
        self.driven().gone.get(&node).is_some_and(|(_, since)| since.elapsed() < time)
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.driven().fenced
    }

    pub(crate) fn is_replaced(&self) -> bool {
        self.driven().replaced
    }

    /// The incarnations that have not ended, including that of this node.
    pub(crate) fn living(&self) -> Vec<NodeId> {
        let driven = self.driven();
        let living = driven.gossip.members().filter(|member| !member.state.is_gone());
        let others = living.map(|member| NodeId { key: member.key, boot: member.boot });
        std::iter::once(self.me).chain(others).collect()
    }

    /// The living nodes without visitors, unless there are only visitors.
    pub(crate) fn residents(&self) -> Vec<NodeId> {
        let mut living = self.living();
        let driven = self.driven();
        if living.iter().any(|node| !driven.visitors.contains(node)) {
            living.retain(|node| !driven.visitors.contains(node));
        }
        living
    }

    pub(crate) fn is_visitor(&self, node: NodeId) -> bool {
        self.driven().visitors.contains(&node)
    }

    /// Whether the record of a member has arrived, and shows that it is no visitor.
    pub(super) fn is_known_resident(&self, node: NodeId) -> bool {
        let driven = self.driven();
        driven.names.contains_key(&node) && !driven.visitors.contains(&node)
    }

    /// Returns the name of a node, even if that is gone, or else the first digits of its key.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        let labels =
            self.name_label_of(node).map_or_else(|| self.labels_of(node), |name| vec![name]);
        name_in(node, &labels)
    }

    /// Returns the label that names a member, even if that is gone.
    pub(crate) fn name_label_of(&self, node: NodeId) -> Option<String> {
        self.driven().names.get(&node).cloned().flatten()
    }

    /// Whether a member had left in order, or was retired, and this node has never learned what it was.
    pub(crate) fn has_left_unknown(&self, node: NodeId) -> bool {
        let is_known = self.driven().names.contains_key(&node);
        let is_retired = self.driven().retirements.contains(node);
        !is_known && (is_retired || self.is_gone(node) && !self.has_died(node))
    }

    /// Returns the labels of one member, which are empty until its record or its profile has arrived.
    pub(crate) fn labels_of(&self, node: NodeId) -> Vec<String> {
        let driven = self.driven();
        driven.record_of(node, self.now()).map_or_default(|record| record.labels.clone())
    }

    /// All nodes in the view of this node, itself first.
    pub(crate) fn members(&self) -> Vec<Member> {
        self.known(|member, _| member)
    }

    /// Like [`members`](Self::members), but `seen` converts each member, its record and the age of that
    /// record. For members of other sections, that is their profile, which counts as being as old as this node.
    pub(crate) fn known<R>(
        &self,
        seen: impl Fn(Member, Option<(&Record, Duration)>) -> R,
    ) -> Vec<R> {
        let driven = self.driven();
        let rows: HashMap<_, _> =
            driven.gossip.all_rows(self.now()).map(|row| ((row.key, row.boot), row)).collect();
        let see = |node: NodeId, standing, address: &str| {
            if let Some(row) = rows.get(&(node.key, node.boot)) {
                let known = member(node, standing, address, Some(row.record));
                return seen(known, Some((row.record, row.age)));
            }
            let profile = driven.gossip.profile(node.key).filter(|_| self.connects_on_demand());
            let (profile, draining) = profile.unzip();
            let known = Member {
                draining: draining == Some(true),
                ..member(node, standing, address, profile)
            };
            seen(known, profile.map(|profile| (profile, self.born.elapsed())))
        };
        let others = driven.gossip.members().map(|view| {
            let node = NodeId { key: view.key, boot: view.boot };
            see(node, standing(view.state), view.address)
        });
        std::iter::once(see(self.me, Standing::Alive, "")).chain(others).collect()
    }

    pub(super) fn driven(&self) -> MutexGuard<'_, Driven> {
        self.machine.lock()
    }
}

impl Peers {
    /// All living nodes except this one, including those that a new node has only learned of from others.
    // Boxed, so that it is compiled only in this crate.
    #[inline(never)]
    pub(crate) fn everybody(&self) -> BoxFuture<'_, BTreeSet<NodeId>> {
        Box::pin(async move {
            self.wait_briefly_to_join().await;
            let mut all: BTreeSet<NodeId> = self.membership.living().into_iter().collect();
            all.remove(&self.id);
            let Some(service) = all.first().and_then(|node| self.module(*node)) else {
                return all;
            };
            let known = service.call(|reply| MemberMsg::List { reply }).timeout(LIST_TIMEOUT).await;
            let known = known.unwrap_or_default().into_iter();
            let living = known.filter(|member| member.standing != Standing::Gone);
            all.extend(living.map(|member| member.node).filter(|node| node.key != self.id.key));
            all
        })
    }

    /// Like [`everybody`](Self::everybody), without commands and scripts, which come and go and are no roots.
    pub(crate) async fn everybody_but_visitors(&self) -> BTreeSet<NodeId> {
        let mut others = self.everybody().await;
        for visitor in self.members().into_iter().filter(Member::is_visitor) {
            others.remove(&visitor.node);
        }
        others
    }

    /// Waits a short time for news that another node has had first, such as a death. Returns whether it has arrived.
    pub(crate) async fn hears_soon(&self, has_arrived: impl Fn() -> bool) -> bool {
        tokio::time::timeout(NEWS_TIMEOUT, self.until(has_arrived)).await.is_ok()
    }

    /// Steps the machine once and carries out everything that follows.
    pub(crate) fn gossip(&self, input: Input<PeerKey>) {
        let mut driven = self.membership.driven();
        let mut out = Vec::new();
        let (before, had_compared) = (driven.gossip.poll_timeout(), driven.gossip.has_compared());
        driven.gossip.handle(self.membership.now(), input, &mut out);
        let (mut news, mut has_new_visitor) = (Vec::new(), false);
        let mut out = VecDeque::from(out);
        while let Some(output) = out.pop_front() {
            match output {
                Output::Send { to, bytes } => self.send_gossip(&driven, to, bytes),
                Output::Dial { key, address } => {
                    out.extend(self.dial_for_gossip(&mut driven, key, &address));
                }
                Output::Event(event) => {
                    if let Event::Dead { key, boot } | Event::Left { key, boot } = &event {
                        let has_left = matches!(event, Event::Left { .. });
                        let state = if has_left { State::Left } else { State::Dead };
                        driven.note_gone(NodeId { key: *key, boot: *boot }, state);
                    }
                    if let Event::Alive { key, .. } = &event {
                        driven.retirements.note_arrival(*key);
                    }
                    if let Event::RecordChanged { key, boot } | Event::Alive { key, boot, .. } =
                        &event
                    {
                        let node = NodeId { key: *key, boot: *boot };
                        driven.note_name(node, self.membership.now());
                        has_new_visitor |=
                            driven.note_visitor(node, self.id, self.membership.now());
                    }
                    news.push(event);
                }
            }
        }
        let has_mesh_changed = self.membership.is_large() != driven.gossip.is_large();
        self.set_large(driven.gossip.is_large());
        let rescheduled = driven.gossip.poll_timeout() != before;
        let is_first_comparison = driven.gossip.has_compared() && !had_compared;
        drop(driven);
        if is_first_comparison {
            self.changed.notify_waiters();
        }
        if rescheduled {
            self.membership.rescheduled.notify_one();
        }
        if has_mesh_changed {
            self.listeners().for_each(|listener| listener.mesh_changed());
            self.changed.notify_waiters();
        }
        if has_new_visitor {
            self.listeners().for_each(|listener| listener.residents_changed());
        }
        for event in news {
            self.learn(event);
        }
    }

    fn set_large(&self, is_large: bool) {
        if self.membership.is_large() != is_large {
            self.membership.is_large.store(is_large, Ordering::Relaxed);
            self.membership.was_large.store(true, Ordering::Relaxed);
            self.dials.changed.notify_one();
        }
    }

    fn send_gossip(&self, driven: &Driven, to: PeerKey, bytes: Bytes) {
        let boot = driven.gossip.member(to).map(|member| member.boot);
        let link = boot.and_then(|boot| self.link(NodeId { key: to, boot }));
        let link = link.or_else(|| self.net(|net| net.link(&to)).flatten());
        let Some(link) = link else { return };
        let frame = Message { kind: GOSSIP, target: 0, head: Bytes::new(), payload: bytes };
        // Gossip is repeated, so a frame that does not fit into the lane can be dropped.
        if let Err(refused) = link.push(Lane::Control, frame) {
            tracing::debug!(target: "mobula::node", node = %link.node(), why = %refused.why, "dropped a gossip frame; check its version, or revoke it");
        }
    }

    /// Dials a node. If the dial cannot start, reports that to the machine at once and returns the outputs.
    /// A node whose key is revoked is treated like an address at which nothing listens.
    fn dial_for_gossip(
        &self,
        driven: &mut Driven,
        key: PeerKey,
        address: &str,
    ) -> Vec<Output<PeerKey>> {
        let input = match self.dial(key, address) {
            Ok(()) => return Vec::new(),
            Err(NetError::NotMember(_)) => Input::DialRefused { key },
            Err(_) => Input::DialFailed { key },
        };
        let mut more = Vec::new();
        driven.gossip.handle(self.membership.now(), input, &mut more);
        more
    }

    /// Notifies the rest of the node of a change in membership.
    pub(crate) fn learn(&self, event: Event<PeerKey>) {
        tracing::debug!(target: "mobula::node", me = %self.id, ?event, "membership");
        match event {
            Event::Alive { key, boot, address } => {
                let node = NodeId { key, boot };
                self.listeners().for_each(|listener| listener.joined(node));
                if !self.membership.is_large() && self.link(node).is_none() && !address.is_empty() {
                    // If this dial fails, `keep_connected` tries again.
                    let _ = self.dial(key, &address);
                }
            }
            Event::Dead { key, boot } | Event::Left { key, boot } => {
                self.peer_died(NodeId { key, boot });
            }
            Event::RecordChanged { key, boot } => {
                let node = NodeId { key, boot };
                self.listeners().for_each(|listener| listener.changed(node));
            }
            Event::SelfDeclaredDead { boot } => {
                tracing::error!(
                    target: "mobula::node", me = %self.id, boot,
                    "other nodes declared this node dead: the actors that it hosts end, and only a new incarnation can join"
                );
                self.fence();
                self.membership.driven().replaced |= boot > self.id.boot;
                self.membership.driven().fenced = true;
            }
            Event::Unreachable { key, boot } => {
                let node = NodeId { key, boot };
                let name = self.membership.name_of(node);
                tracing::info!(target: "mobula::node", %node, name, "a member is unreachable");
            }
            Event::Violation { from } => {
                tracing::warn!(target: "mobula::node", %from, "closing connection: peer sent a malformed gossip frame");
                self.net(|net| net.accuse(&from));
            }
            _ => {}
        }
        self.changed.notify_waiters();
    }
}

impl Driven {
    /// Returns whether the node has only now turned out to be a visitor.
    fn note_visitor(&mut self, node: NodeId, me: NodeId, now: Time) -> bool {
        if self.visitors.contains(&node) {
            return false;
        }
        if !self.record_of(node, now).is_some_and(|record| has_visitor_label(&record.labels)) {
            return false;
        }
        let gossip = &self.gossip;
        let is_known =
            |visitor: &NodeId| gossip.member(visitor.key).is_some_and(|it| it.boot == visitor.boot);
        self.visitors.retain(|visitor| *visitor == me || is_known(visitor));
        self.gossip.note_visitor(node.key);
        self.visitors.insert(node)
    }

    fn note_name(&mut self, node: NodeId, now: Time) {
        if self.names.contains_key(&node) {
            return;
        }
        let Some(record) = self.record_of(node, now) else { return };
        let name = record.labels.iter().find(|label| label.starts_with(NAME_LABEL)).cloned();
        let gossip = &self.gossip;
        self.names
            .retain(|known, _| gossip.member(known.key).is_some_and(|it| it.boot == known.boot));
        self.names.insert(node, name);
    }

    fn record_of(&self, node: NodeId, now: Time) -> Option<&Record> {
        // Profiles spread at once only in a large cluster, and records only within a section.
        let row =
            self.gossip.all_rows(now).find(|row| (row.key, row.boot) == (node.key, node.boot));
        row.map(|row| row.record).or_else(|| Some(self.gossip.profile(node.key)?.0))
    }

    fn note_gone(&mut self, node: NodeId, state: State) {
        if self.gone.len() >= GONE_MAX {
            let earliest = self.gone.iter().min_by_key(|(_, (_, since))| *since);
            self.gone.remove(&earliest.map_or(node, |(earliest, _)| *earliest));
        }
        self.gone.insert(node, (state, Instant::now()));
        if state == State::Left {
            self.retirements.note_departure(node.key);
        } else if self.visitors.contains(&node) {
            self.retirements.note_departure(node.key);
            self.retirements.insert(node, Duration::ZERO); // RD-2.
        }
    }
}
