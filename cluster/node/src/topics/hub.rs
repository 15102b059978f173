//! The topics that are in use on one node.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use mobula_actors::Engine;
use mobula_actors::id::{ActorId, NodeId, PeerKey};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::error::TopicError;
use super::limits::{TOPIC_MESSAGE_BYTES_MAX, TOPIC_MOVE_TIMEOUT, TOPIC_NAME_BYTES_MAX};
use super::relay::Relay;
use super::roster::Roster;
use crate::groups::exchange::Groups;
use crate::members::peers::Peers;

/// What precedes the name of a topic in that of its group, and of the group of its presence.
pub(super) const TOPIC: &str = "topic:";
pub(super) const PRESENCE: &str = "presence:";
/// How long a stopping node waits for its last messages to be delivered, and to be confirmed.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a node that leaves looks whether its topics are done.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

pub(crate) struct Topics {
    pub(super) me: NodeId,
    pub(super) engine: Engine,
    pub(super) system: Engine,
    /// `None` without a cluster.
    pub(super) groups: Option<Arc<Groups>>,
    /// The size of a message, and of a batch of several.
    pub(super) message_bytes_max: usize,
    /// By the names of their groups. A relay removes itself when it is no longer used.
    pub(super) relays: Mutex<HashMap<String, Arc<Relay>>>,
    pub(super) rosters: Mutex<HashMap<String, Weak<Roster>>>,
    /// The number of the last message. It is shared, so that it outlasts the relay of a topic.
    numbers: AtomicU64,
    /// The supervised actors that have recently gone to another node.
    moved: Mutex<HashMap<ActorId, Instant>>,
    is_closed: AtomicBool,
}

/// What the dashboard shows of one topic on this node.
pub(crate) struct TopicFigures {
    pub(crate) name: String,
    pub(crate) subscribers: usize,
    pub(crate) present: usize,
    pub(crate) waiting: usize,
    pub(crate) published: u64,
    pub(crate) missed: u64,
    /// Why publishers wait, if they do.
    pub(crate) obstacle: Option<TopicError>,
}

impl Topics {
    pub(crate) fn local(engine: Engine, system: Engine) -> Arc<Self> {
        let nobody = NodeId { key: PeerKey([0; 32]), boot: 0 };
        Arc::new(Self::new(nobody, engine, system))
    }

    /// `message_bytes_max` is the limit between nodes, of which half is left for what a batch adds.
    pub(crate) fn in_cluster(groups: Arc<Groups>, message_bytes_max: usize) -> Arc<Self> {
        let Peers { id, engine, system, .. } = &*groups.peers;
        let alone = Self::new(*id, engine.clone(), system.clone());
        let message_bytes_max = TOPIC_MESSAGE_BYTES_MAX.min(message_bytes_max / 2);
        Arc::new(Self { groups: Some(groups), message_bytes_max, ..alone })
    }

    /// Notes that the mailbox of an actor is about to follow it to another node.
    pub(crate) fn actor_moves(&self, actor: ActorId) {
        if self.relays.lock().is_empty() {
            return;
        }
        let mut moved = self.moved.lock();
        if moved.len() == moved.capacity() {
            moved.retain(|_, since| since.elapsed() < TOPIC_MOVE_TIMEOUT);
        }
        moved.insert(actor, Instant::now());
    }

    /// Waits until the actors that have moved away have fetched their subscriptions.
    pub(crate) async fn handed_over(&self) {
        while self.all().iter().any(|relay| relay.table.lock().has_moving(relay)) {
            sleep(LOOK_AGAIN).await;
        }
    }

    /// Waits a short time until the messages that are here now are in the mailboxes of their subscribers. A
    /// stream that nobody reads must not use up the time of a shutdown.
    pub(crate) async fn delivered(&self) {
        let all = async {
            for relay in self.all() {
                let end = relay.absorb(&mut relay.table.lock()).end;
                relay.until(|| relay.table.lock().has_passed(end)).await;
            }
        };
        // The rest follows its subscribers, or becomes dead letters.
        let _ = timeout(FLUSH_TIMEOUT, all).await;
    }

    /// Waits a short time until the other nodes have what was published here.
    pub(crate) async fn flush(&self) {
        let all = async {
            for relay in self.all() {
                // What is not confirmed becomes a dead letter.
                let _ = relay.flush(FLUSH_TIMEOUT).await;
            }
        };
        if !self.relays.lock().is_empty() {
            let _ = timeout(FLUSH_TIMEOUT, all).await;
        }
    }

    /// Ends all topics, because the node has ended.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        let relays = std::mem::take(&mut *self.relays.lock());
        for relay in relays.values() {
            relay.work.notify_one();
            relay.progress.notify_waiters();
        }
    }

    /// Returns the topics, those with the most subscribers first.
    pub(crate) fn figures(&self) -> Vec<TopicFigures> {
        let present = |name: &str| {
            let roster = self.rosters.lock().get(name).and_then(Weak::upgrade);
            roster.map_or(0, |roster| roster.count_here())
        };
        let of = |relay: &Arc<Relay>| {
            let name = relay.group_name.strip_prefix(TOPIC)?;
            let waiting = relay.intake.lock().load.messages;
            Some(TopicFigures {
                name: name.to_owned(),
                subscribers: relay.counts.subscribers.load(Ordering::Relaxed),
                present: present(name),
                waiting,
                published: relay.counts.published.load(Ordering::Relaxed),
                missed: relay.counts.missed.load(Ordering::Relaxed),
                obstacle: relay.obstacle(),
            })
        };
        let mut figures = Vec::from_iter(self.all().iter().filter_map(of));
        figures.sort_by(|a, b| (b.subscribers, &a.name).cmp(&(a.subscribers, &b.name)));
        figures
    }

    /// Returns the relay of a topic or of its presence, and starts it if there is none.
    pub(super) fn open(
        self: &Arc<Self>,
        prefix: &str,
        name: &str,
    ) -> Result<Arc<Relay>, TopicError> {
        let invalid = || TopicError::Name(name.into());
        if name.is_empty() || name.len() > TOPIC_NAME_BYTES_MAX {
            return Err(invalid());
        }
        let group_name = [prefix, name].concat();
        if let Some(relay) = self.find(&group_name) {
            return Ok(relay);
        }
        let group = self.groups.as_ref().map(|groups| groups.group(&group_name));
        let group = group.transpose().map_err(|_| invalid())?;
        let mut relays = self.relays.lock();
        self.check_open()?;
        let start = |name: &String| Relay::start(self.clone(), name.clone(), group);
        Ok(relays.entry(group_name).or_insert_with_key(start).clone())
    }

    pub(super) fn find(&self, group_name: &str) -> Option<Arc<Relay>> {
        self.relays.lock().get(group_name).cloned()
    }

    pub(crate) fn check_open(&self) -> Result<(), TopicError> {
        if self.is_closed.load(Ordering::SeqCst) { Err(TopicError::NoNode) } else { Ok(()) }
    }

    pub(super) fn peers(&self) -> Option<&Peers> {
        self.groups.as_ref().map(|groups| &*groups.peers)
    }

    pub(super) fn is_gone(&self, node: NodeId) -> bool {
        self.peers().is_some_and(|peers| peers.membership.is_gone(node))
    }

    pub(super) fn has_died(&self, node: NodeId) -> bool {
        self.peers().is_some_and(|peers| peers.membership.has_died(node))
    }

    /// Whether the last messages of a node can no longer be on their way to a subscriber that moves. Relays then
    /// forget which of them they have had.
    pub(super) fn is_long_gone(&self, node: NodeId) -> bool {
        let is_recent =
            |peers: &Peers| peers.membership.is_gone_since_less_than(node, TOPIC_MOVE_TIMEOUT);
        self.is_gone(node) && !self.peers().is_some_and(is_recent)
    }

    pub(super) fn has_moved(&self, actor: ActorId) -> bool {
        self.moved.lock().contains_key(&actor)
    }

    pub(super) fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::SeqCst) + 1
    }

    pub(super) fn last_number(&self) -> u64 {
        self.numbers.load(Ordering::SeqCst)
    }

    fn new(me: NodeId, engine: Engine, system: Engine) -> Self {
        let (relays, rosters, numbers, moved, is_closed) = Default::default();
        let (groups, message_bytes_max) = (None, TOPIC_MESSAGE_BYTES_MAX);
        Self {
            me,
            engine,
            system,
            groups,
            message_bytes_max,
            relays,
            rosters,
            numbers,
            moved,
            is_closed,
        }
    }

    fn all(&self) -> Vec<Arc<Relay>> {
        self.relays.lock().values().cloned().collect()
    }
}
