//! Cluster-wide groups: how nodes learn the members that joined on other nodes, and how a message reaches
//! members on many nodes (RO-1 to RO-3 of `roster`).
//!
//! A node announces that its members have changed, and each other node requests the changes. A node that
//! missed the announcement requests them when it connects again. The lock of a group is taken between the
//! two locks of this module: first `Known`, then the group, then `Announced`.
//!
//! Invariants:
//! - **GT-1** A replica has all members that its node has received, no matter when the replica was created.
//! - **GT-2** A broadcast message reaches each node at most once, and there only the members that this node
//!   announces.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mobula_actors::carrier::{Address, Carrier, InboundMessage};
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::wire::{PAYLOADS_PER_MESSAGE_MAX, is_built_in};
use mobula_actors::{
    Group, GroupBroadcast, GroupCarrier, GroupError, GroupReplica, NameError, Payload, Protocol,
    SpawnBoxed,
};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, OnceCell, oneshot, watch};

use crate::groups::protocol::GroupMsg;
use crate::groups::rendezvous::Rendezvous;
use crate::groups::roster::{Announced, Change, Cursor, Joined, Known, News};
use crate::members::peer_events::PeerEvents;
use crate::members::peers::Peers;
use crate::routing::Routing;
use crate::routing::shapes::NAME_BYTES_MAX;

/// The number of nodes to which one node forwards a message.
const BRANCHES: usize = 8;
/// The largest number of nodes that one message can address.
const SPREAD_NODES_MAX: usize = 4_096;
/// How long a node waits for an answer.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two attempts.
pub(super) const ASK_AGAIN: Duration = Duration::from_millis(100);

/// The groups of the cluster as this node sees them.
#[derive(Default)]
pub(crate) struct GroupExchange {
    announced: Announced,
    /// Other nodes must be notified that members have joined or left here.
    changed: Notify,
    heard: Mutex<Heard>,
    /// Both count the changes to the members of other nodes, once the replicas have them.
    version: AtomicU64,
    changes: watch::Sender<()>,
}

#[derive(Default)]
struct Heard {
    known: HashMap<NodeId, Known>,
    /// The nodes that are being asked, and whether they must be asked again.
    asking: HashMap<NodeId, bool>,
    /// Who waits for the complete answer to the next request to a node.
    waiting: HashMap<NodeId, Vec<oneshot::Sender<()>>>,
    replicas: HashMap<String, Weak<dyn GroupReplica>>,
}

/// A message on its way through the distribution tree.
#[derive(Serialize, Deserialize)]
pub(crate) struct GroupMessage {
    origin: NodeId,
    group: String,
    protocol: String,
    head: Payload,
    payloads: Vec<Payload>,
    /// The nodes that the receiver must forward it to.
    on: Vec<NodeId>,
}

/// Exchanges the members of groups with other nodes, and distributes messages to them.
pub(crate) struct Groups {
    me: Weak<Self>,
    pub(crate) peers: Arc<Peers>,
    routing: Arc<Routing>,
    exchange: GroupExchange,
    /// In a large cluster, the nodes with which members are exchanged.
    pub(super) partners: Mutex<HashSet<NodeId>>,
    pub(super) rendezvous: Mutex<Rendezvous>,
    /// The groups that this node uses, or the nodes at which it must register, may have changed.
    pub(super) uses_changed: Notify,
    /// The nodes that this one has learned of from its seeds, and when.
    pub(super) first_members: OnceCell<(BTreeSet<NodeId>, Instant)>,
}

impl Groups {
    pub(crate) fn new(routing: Arc<Routing>) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            peers: routing.peers.clone(),
            routing,
            exchange: GroupExchange::default(),
            partners: Mutex::default(),
            rendezvous: Mutex::default(),
            uses_changed: Notify::new(),
            first_members: OnceCell::new(),
        })
    }
}

impl PeerEvents for Groups {
    fn joined(&self, peer: NodeId) {
        self.uses_changed.notify_one();
        self.connected(peer);
    }

    fn mesh_changed(&self) {
        self.uses_changed.notify_one();
        self.exchange.changed.notify_one();
    }

    fn connected(&self, peer: NodeId) {
        if !self.peers.membership.is_large() || self.partners.lock().contains(&peer) {
            self.hear_groups(peer);
        }
    }

    fn died(&self, peer: NodeId) {
        self.uses_changed.notify_one();
        self.partners.lock().remove(&peer);
        self.groups_node_is_gone(peer);
    }
}

impl GroupExchange {
    fn heard(&self) -> MutexGuard<'_, Heard> {
        self.heard.lock()
    }

    fn note_change(&self) {
        self.version.fetch_add(1, Ordering::SeqCst);
        self.changes.send_replace(());
    }
}

impl Heard {
    /// Returns whether no request to this node is in progress, and marks one as started.
    fn begin(&mut self, node: NodeId) -> bool {
        let begins = !self.asking.contains_key(&node);
        self.asking.entry(node).or_insert(false);
        begins
    }

    fn replica(&self, group: &str) -> Option<Arc<dyn GroupReplica>> {
        self.replicas.get(group).and_then(Weak::upgrade)
    }

    fn pass(&self, by: NodeId, change: &Change) {
        let (Change::Entered(joined) | Change::Left(joined)) = change;
        let Some(replica) = self.replica(&joined.group) else { return };
        if replica.schema().name() != joined.protocol {
            let (group, protocol) = (&joined.group, &joined.protocol);
            tracing::warn!(
                target: "mobula::node", %by, group, protocol,
                "ignored a member of a group: it uses a different protocol; give each protocol its own group"
            );
            return;
        }
        match change {
            Change::Entered(joined) => replica.enter(by, joined.member),
            Change::Left(joined) => replica.exit(by, joined.member.actor),
        }
    }
}

impl GroupCarrier for Groups {
    fn node(&self) -> NodeId {
        self.peers.id
    }

    fn joined(
        &self,
        group: &str,
        protocol: &'static str,
        member: Address,
    ) -> Result<(), GroupError> {
        self.exchange.announced.joined(group, protocol, member)?;
        self.uses_changed.notify_one();
        self.exchange.changed.notify_one();
        Ok(())
    }

    fn left(&self, group: &str, member: ActorId) {
        self.exchange.announced.left(group, member);
        self.exchange.changed.notify_one();
    }

    fn spread(&self, message: GroupBroadcast) -> Vec<NodeId> {
        let GroupBroadcast { group, schema, head, payloads, nodes } = message;
        // If it is not known that the protocols match, the message is sent to each member, which checks
        // that.
        let fits =
            |node: &NodeId| self.peers.link(*node).is_some() && self.routing.fits(*node, schema);
        let (on, others): (Vec<_>, Vec<_>) = nodes.into_iter().partition(fits);
        let protocol = schema.name().to_owned();
        let payloads = payloads.into_iter().map(Payload).collect();
        let (origin, head) = (self.peers.id, Payload(head.into()));
        self.pass_on(GroupMessage { origin, group, protocol, head, payloads, on });
        others
    }
}

impl Groups {
    /// See [`crate::Node::group`].
    pub(crate) fn group<M: Protocol>(&self, name: &str) -> Result<Group<M>, NameError> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX || M::NAME.len() > NAME_BYTES_MAX {
            return Err(NameError::Unfit(
                name.into(),
                "names of groups and protocols must have 1 to 255 bytes",
            ));
        }
        let stopping = || NameError::Unreachable(name.into());
        let groups = self.me.upgrade().ok_or_else(stopping)?;
        let carrier: Arc<dyn Carrier> = self.routing.clone();
        let mut heard = self.exchange.heard();
        let (group, replica) = self.peers.engine.shared_group::<M>(name, carrier, groups)?;
        let is_new = heard.replica(name).is_none();
        let Heard { known, replicas, .. } = &mut *heard;
        let all = || {
            let members = |(by, known): (&NodeId, &Known)| {
                let named = known.members().filter(|joined| joined.group == name).cloned();
                named.map(|joined| (*by, joined)).collect::<Vec<(NodeId, Joined)>>()
            };
            known.iter().flat_map(members)
        };
        if all().any(|(_, joined)| joined.protocol != M::NAME) {
            return Err(NameError::OtherProtocol(name.into()));
        }
        if is_new {
            all().for_each(|(by, joined)| replica.enter(by, joined.member));
            // These have moved here.
            let own = self.exchange.announced.members_of(name).into_iter();
            own.filter(|it| it.protocol == M::NAME)
                .for_each(|it| replica.enter(self.peers.id, it.member));
            if replicas.len() == replicas.capacity() {
                replicas.retain(|_, replica| replica.strong_count() > 0);
            }
            replicas.insert(name.to_owned(), Arc::downgrade(&replica));
            self.uses_changed.notify_one();
        }
        Ok(group)
    }

    /// The groups that an actor has joined on this node.
    pub(crate) fn joined_by(&self, actor: ActorId) -> Vec<String> {
        self.exchange.announced.groups_of(actor)
    }

    /// Returns a number that changes after members of other nodes have.
    pub(crate) fn version(&self) -> u64 {
        self.exchange.version.load(Ordering::SeqCst)
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.exchange.changes.subscribe()
    }

    pub(super) fn has_members_here(&self, group: &str) -> bool {
        !self.exchange.announced.members_of(group).is_empty()
    }

    /// Whether this node has the members of `node`, and knows of no change to them.
    pub(super) fn has_heard(&self, node: NodeId) -> bool {
        let heard = self.exchange.heard();
        heard.known.contains_key(&node) && !heard.asking.contains_key(&node)
    }

    /// Like [`hear_groups`](Self::hear_groups), and tells when that is done.
    pub(super) fn hear_again(&self, node: NodeId) -> oneshot::Receiver<()> {
        let (sender, done) = oneshot::channel();
        {
            let mut heard = self.exchange.heard();
            let waiting = heard.waiting.entry(node).or_default();
            waiting.retain(|sender| !sender.is_closed());
            waiting.push(sender);
        }
        self.hear_groups(node);
        done
    }

    pub(super) fn replica(&self, group: &str) -> Option<Arc<dyn GroupReplica>> {
        self.exchange.heard().replica(group)
    }

    /// The groups that are in use on this node, and whether members have joined them here.
    pub(super) fn in_use(&self) -> Vec<(String, bool)> {
        let joined = self.exchange.announced.groups();
        let heard = self.exchange.heard();
        let open = heard.replicas.iter().filter(|(_, replica)| replica.strong_count() > 0);
        let all: BTreeSet<&String> = open.map(|(group, _)| group).chain(&joined).collect();
        all.into_iter().map(|group| (group.clone(), joined.contains(group))).collect()
    }

    /// The nodes that have announced members of `group`.
    pub(super) fn known_hosts(&self, group: &str) -> BTreeSet<NodeId> {
        let heard = self.exchange.heard();
        let hosts = heard
            .known
            .iter()
            .filter(|(_, known)| known.members().any(|joined| joined.group == group));
        hosts.map(|(node, _)| *node).collect()
    }

    /// Notifies other nodes when members join or leave here, until the node stops.
    pub(crate) async fn keep_groups(self: Arc<Self>) {
        loop {
            self.exchange.changed.notified().await;
            let nodes = if self.peers.membership.is_large() {
                self.partners.lock().iter().copied().collect()
            } else {
                self.peers.membership.living()
            };
            for node in nodes {
                if node != self.peers.id {
                    self.peers.tell(node, GroupMsg::Changed { by: self.peers.id });
                }
            }
        }
    }

    /// The changes to this node's members that another node has not received yet.
    pub(crate) fn groups_since(&self, cursor: Cursor) -> News {
        self.exchange.announced.since(cursor)
    }

    /// Requests the changes to the members of `node` until there are no more.
    pub(crate) fn hear_groups(&self, node: NodeId) {
        let Some(groups) = self.me.upgrade().filter(|_| node != self.peers.id) else { return };
        {
            let mut heard = self.exchange.heard();
            if !heard.begin(node) {
                heard.asking.insert(node, true);
                return;
            }
        }
        self.peers
            .system
            .runtime()
            .spawn_boxed(async move { while groups.ask_groups(node).await {} });
    }

    /// Sends one request. Returns false if no further one is needed.
    async fn ask_groups(&self, node: NodeId) -> bool {
        let (cursor, waiting) = {
            let mut heard = self.exchange.heard();
            heard.asking.insert(node, false);
            let cursor = heard.known.get(&node).map_or_else(Cursor::default, |known| known.cursor);
            (cursor, heard.waiting.remove(&node).unwrap_or_default())
        };
        let answer = match self.peers.module(node).filter(|_| self.peers.link(node).is_some()) {
            Some(service) => {
                let question = |news| GroupMsg::Since { cursor, news };
                service.call(question).timeout(ASK_TIMEOUT).await.ok()
            }
            None => None,
        };
        if let Some(news) = answer {
            return self.heard_groups(node, news, waiting);
        }
        self.keep_waiting(&mut self.exchange.heard(), node, waiting);
        match self.peers.link(node).map(drop) {
            // The next connection starts with a request.
            None => {
                self.exchange.heard().asking.remove(&node);
                self.peers.request_link(node);
                // A connection that came up in the meantime found this request still in progress.
                self.peers.link(node).is_some() && self.exchange.heard().begin(node)
            }
            Some(()) => {
                tokio::time::sleep(ASK_AGAIN).await;
                true
            }
        }
    }

    fn keep_waiting(&self, heard: &mut Heard, node: NodeId, waiting: Vec<oneshot::Sender<()>>) {
        if !waiting.is_empty() && !self.peers.membership.is_gone(node) {
            heard.waiting.entry(node).or_default().extend(waiting);
        }
    }

    /// Applies an answer. Returns false if no further request is needed.
    fn heard_groups(&self, node: NodeId, news: News, waiting: Vec<oneshot::Sender<()>>) -> bool {
        let more = news.more;
        let mut heard = self.exchange.heard();
        // Nothing is stored for a node that is not alive. It is asked again if it joins.
        let changes = match self.peers.membership.is_living(node) {
            true => heard.known.entry(node).or_default().hear(news),
            false => None,
        };
        let Some(changes) = changes else {
            heard.asking.remove(&node);
            self.keep_waiting(&mut heard, node, waiting);
            return false;
        };
        changes.iter().for_each(|change| heard.pass(node, change));
        if !changes.is_empty() {
            self.exchange.note_change();
        }
        if more {
            self.keep_waiting(&mut heard, node, waiting);
        } else {
            // Some may have stopped waiting.
            waiting.into_iter().for_each(|sender| _ = sender.send(()));
        }
        let is_running = more || heard.asking.get(&node) == Some(&true);
        if !is_running {
            heard.asking.remove(&node);
        }
        is_running
    }

    /// Removes the members of an incarnation that has ended (RO-3).
    pub(crate) fn groups_node_is_gone(&self, node: NodeId) {
        let mut heard = self.exchange.heard();
        heard.waiting.remove(&node);
        let Some(known) = heard.known.remove(&node) else { return };
        for joined in known.members() {
            heard.pass(node, &Change::Left(joined.clone()));
        }
        self.exchange.note_change();
    }

    /// Handles a message that arrived through the distribution tree.
    pub(crate) fn group_message_received(&self, message: GroupMessage) {
        let GroupMessage { origin, group, protocol, head, payloads, on } = &message;
        if payloads.len() > PAYLOADS_PER_MESSAGE_MAX || on.len() > SPREAD_NODES_MAX {
            return;
        }
        // The rights of its origin cannot be checked, and no part of Mobula sends its requests to a group.
        if is_built_in(protocol) {
            return;
        }
        let replica = self.exchange.heard().replica(group);
        if let Some(replica) = replica.filter(|replica| replica.schema().name() == protocol) {
            let payloads: Vec<_> = payloads.iter().map(|payload| payload.0.clone()).collect();
            let refused = replica.deliver(*origin, &head.0, &payloads);
            if refused > 0 {
                tracing::debug!(target: "mobula::node", group, refused, "some members of a group refused a message");
            }
        } else {
            self.deliver_without_replica(&message);
        }
        self.pass_on(message);
    }

    /// Delivers a message to the members that have moved to this node, which itself does not use the group.
    fn deliver_without_replica(
        &self,
        GroupMessage { origin, group, protocol, head, payloads, .. }: &GroupMessage,
    ) {
        let carrier: Arc<dyn Carrier> = self.routing.clone();
        for Joined { member, .. } in self.exchange.announced.members_of(group) {
            let actor = self.peers.engine.exported(member.actor);
            let Some(actor) = actor.filter(|actor| actor.schema().name() == protocol) else {
                continue;
            };
            let payloads = payloads.iter().map(|payload| payload.0.clone()).collect();
            let inbox = InboundMessage {
                from: *origin,
                head: &head.0,
                payloads,
                deadline: None,
                credit: 0,
            };
            if let Err(why) = actor.deliver(&carrier, inbox, 0) {
                self.routing.cast_lost(member.actor, Some(protocol), &why);
            }
        }
    }

    /// Forwards a message to a few nodes, each of which forwards it to its share of the others.
    fn pass_on(&self, message: GroupMessage) {
        let GroupMessage { origin, group, protocol, head, payloads, on } = message;
        let mut seen = HashSet::from([self.peers.id]);
        let on: Vec<NodeId> = on.into_iter().filter(|node| seen.insert(*node)).collect();
        for share in on.chunks(on.len().div_ceil(BRANCHES).max(1)) {
            let Some((next, on)) = share.split_first() else { continue };
            let (group, protocol) = (group.clone(), protocol.clone());
            let (head, payloads) = (head.clone(), payloads.clone());
            let message = GroupMessage { origin, group, protocol, head, payloads, on: on.to_vec() };
            self.peers.tell(*next, GroupMsg::Spread(Box::new(message)));
        }
    }
}
