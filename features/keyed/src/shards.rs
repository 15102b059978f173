//! The shards of one kind on this node, and its answers to the other hosts.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once, OnceLock, Weak};
use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_actors::{ActorRef, CallError, Kind, Reply, SpawnBoxed, Why};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use crate::agenda::Agenda;
use crate::journal::{Store, Switch};
use crate::majority::Majority;
use crate::protocol::{KeyedMsg, Millis, PAGE_BYTES, Request, Update};
use crate::replica::Replica;
use crate::sharding::{Activations, Directory, Shard};
use crate::subscriptions::Subscribers;

/// How often a handover checks whether actors have finished.
pub(crate) const HANDOVER_POLL: Duration = Duration::from_millis(2);

/// The copies of all shards.
pub(crate) struct Replicas {
    shards: Vec<Mutex<Replica>>,
    /// The shards that may have something to replicate.
    pub(crate) unreplicated: Mutex<BTreeSet<Shard>>,
    /// Shards have been added to those.
    pub(crate) changed: Notify,
    /// Keys may have begun to be awaited.
    pub(crate) awaits: Notify,
    /// This node has lost a shard, which it may have to claim again.
    pub(crate) lost: Notify,
    /// This node may have got keys that it does not know of.
    pub(crate) taken: Notify,
    /// The journal and the name of the kind in it, once keys start from there.
    pub(crate) journal: OnceLock<(Arc<dyn Store>, Arc<str>)>,
    /// When the first item of any agenda is due.
    pub(crate) alarm: watch::Sender<Millis>,
    pub(crate) subscribers: OnceLock<Weak<dyn Subscribers>>,
    /// The hosts that this node had consulted when it first stored a checkpoint in memory, or took one over.
    pub(crate) first_hosts: OnceLock<Vec<NodeId>>,
}

impl Replicas {
    pub(crate) fn new(expiry: Option<Duration>) -> Self {
        let alarm = watch::Sender::new(Millis::MAX);
        let replica = |_| Mutex::new(Replica::new(Agenda::new(expiry, alarm.clone())));
        Self {
            shards: (0..=Shard::MAX).map(replica).collect(),
            unreplicated: Mutex::default(),
            changed: Notify::new(),
            awaits: Notify::new(),
            lost: Notify::new(),
            taken: Notify::new(),
            journal: OnceLock::new(),
            alarm,
            subscribers: OnceLock::new(),
            first_hosts: OnceLock::new(),
        }
    }

    pub(crate) fn get(&self, shard: Shard) -> MutexGuard<'_, Replica> {
        self.shards[usize::from(shard)].lock()
    }

    /// Has the next round of replication look at these shards.
    pub(crate) fn note_changes(&self, shards: impl IntoIterator<Item = Shard>) {
        self.unreplicated.lock().extend(shards);
        self.changed.notify_one();
    }
}

pub(crate) struct Shards<A: Kind> {
    pub(crate) me: NodeId,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) activations: Arc<Activations<A::Msg>>,
    /// Requests are repeated, but the lack of a right is logged only once.
    pub(crate) denial: Once,
    /// Whether the view has included all hosts that the peers knew.
    pub(crate) introduced: AtomicBool,
    /// Whether the time of a drain is nearly up.
    pub(crate) hurries: AtomicBool,
    pub(crate) majority: Majority,
    pub(crate) switch: Switch,
    /// Returns the service of the kind on a node.
    pub(crate) service: fn(&mobula_node::Node, NodeId) -> Option<ActorRef<KeyedMsg<A>>>,
}

impl<A: Kind> Shards<A> {
    /// Runs a task until the node ends.
    pub(crate) fn run(&self, task: impl Future<Output = ()> + Send + 'static) {
        let directory = self.directory.clone();
        Handle::current().spawn_boxed(async move {
            tokio::select! {
                biased;
                () = task => {}
                () = directory.node_ended() => {}
            }
        });
    }

    /// Ends the actors of a shard that has a later owner.
    pub(crate) fn note_loss(&self, shard: Shard) {
        self.activations.evict(|other| other == shard);
        self.replicas.lost.notify_one();
    }

    /// Calls another host. Failures are not told apart: the next round tries again with a new view.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        host: NodeId,
        request: impl FnOnce(Reply<T>) -> Request,
    ) -> Option<T> {
        let service = self.service_on(host)?;
        let call = service.call(|reply| request(reply).into());
        let gone = self.directory.until(|view| !view.hosts.contains(&host));
        tokio::select! {
            answer = call => answer.inspect_err(|error| log_failure(A::NAME, host, error, &self.denial)).ok(),
            () = gone => None,
        }
    }

    pub(crate) fn service_on(&self, host: NodeId) -> Option<ActorRef<KeyedMsg<A>>> {
        (self.service)(&self.directory.node()?, host)
    }

    pub(crate) fn answer(self: &Arc<Self>, from: NodeId, request: Request) {
        // Only hosts send the other requests.
        if !matches!(request, Request::Delete { .. }) {
            self.activations.mentions.note(from);
        }
        match request {
            Request::HandOver { shards, hosts, reply } if self.agrees(&shards, &hosts) => {
                self.let_go(&shards);
                let this = self.clone();
                Handle::current().spawn_boxed(async move {
                    let leavers = this.slow_leavers(&shards).await;
                    reply.send(Some((this.highest_term(&shards), leavers)));
                });
            }
            Request::HandOver { reply, .. } => reply.send(None),
            Request::Leavers { shards, reply } => reply.send(self.activations.leavers(&shards)),
            Request::Confirm { key, entry, term, reply } => {
                self.store_confirmed(from, &key, entry, term, reply)
            }
            Request::Pass { parcel, mail, reply } => {
                reply.send(self.receive_parcel(from, parcel, mail))
            }
            Request::Delete { key, reply } => self.delete(&key, reply),
            Request::Claim { shards, term, reply } => reply.send(self.claim(shards, term, from)),
            Request::Read { shard, from, reply } => {
                let page = self.replicas.get(shard).page(&from, &mut { PAGE_BYTES });
                reply.send(page);
            }
            Request::Store { updates, reply } => {
                let refused =
                    updates.into_iter().filter_map(|update| self.store(update, from).err());
                reply.send(refused.collect());
            }
            Request::Keep { shard, entries, reply } => {
                self.replicas.get(shard).keep(entries);
                reply.send(());
            }
            Request::Traces { shards, reply } => reply.send(self.traces(&shards, from)),
            Request::Discard { shards, reply } => {
                for (shard, term) in shards {
                    self.if_owner(shard, term, from, Replica::clear);
                }
                reply.send(());
            }
        }
    }

    /// Returns the highest term that has claimed any of the shards.
    pub(crate) fn highest_term(&self, shards: &[Shard]) -> u64 {
        let promises = shards.iter().filter_map(|shard| self.replicas.get(*shard).promised);
        promises.map(|(term, _)| term).max().unwrap_or(0)
    }

    /// Promises the shards to `owner`, and returns those that have entries here.
    pub(crate) fn claim(
        &self,
        mut shards: Vec<Shard>,
        term: u64,
        owner: NodeId,
    ) -> Option<Vec<Shard>> {
        let granted = shards.iter().all(|shard| self.if_owner(*shard, term, owner, |_| ()));
        shards.retain(|shard| !self.replicas.get(*shard).entries.is_empty());
        granted.then_some(shards)
    }

    /// Whether a node that sees these hosts may take the shards.
    fn agrees(&self, shards: &[Shard], hosts: &[NodeId]) -> bool {
        let view = self.directory.view();
        view.hosts.iter().all(|host| hosts.contains(host))
            && (!shards.is_empty() || self.majority.vouches_for(&view))
            && shards.iter().all(|shard| view.owner(*shard) != Some(self.me))
    }

    fn store(&self, update: Update, from: NodeId) -> Result<(), Shard> {
        let Update { shard, term, entries } = update;
        let keep = |replica: &mut Replica| {
            replica.keep(entries);
            self.switch.compare(replica);
        };
        self.if_owner(shard, term, from, keep).ok_or(shard)
    }

    /// Applies a change that `node` asks for, unless the shard has a later owner.
    fn if_owner(
        &self,
        shard: Shard,
        term: u64,
        node: NodeId,
        change: impl FnOnce(&mut Replica),
    ) -> bool {
        let mut replica = self.replicas.get(shard);
        let was_serving = replica.serving().is_some();
        if !replica.promise(term, node) {
            return false;
        }
        change(&mut replica);
        let has_stale_actors = was_serving && replica.ownership.is_none();
        drop(replica);
        if has_stale_actors {
            self.note_loss(shard);
        }
        true
    }
}

fn log_failure(kind: &str, host: NodeId, error: &CallError, denial: &Once) {
    tracing::debug!(target: "mobula::keyed", kind, %host, %error, "a host did not answer");
    if matches!(error, CallError::Rejected(Why::Denied(_))) {
        denial.call_once(|| {
            tracing::warn!(
                target: "mobula::keyed", kind, %host, %error,
                "another host refuses this node, so its share of the keys is not served: give it that right, or do not host the kind on it"
            );
        });
    }
}
