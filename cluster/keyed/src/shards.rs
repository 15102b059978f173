//! The shards of one kind on this node, and its answers to the other hosts.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_actors::{Kind, Reply, SpawnBoxed};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::protocol::{KeyedMsg, PAGE_BYTES, Request, Update};
use crate::replica::Replica;
use crate::sharding::{Activations, Directory, Shard};

/// How often a handover checks whether actors have finished.
pub(crate) const HANDOVER_POLL: Duration = Duration::from_millis(2);

/// The copies of all shards.
pub(crate) struct Replicas {
    shards: Vec<Mutex<Replica>>,
    /// There is something to replicate.
    pub(crate) changed: Notify,
}

impl Default for Replicas {
    fn default() -> Self {
        Self {
            shards: (0..=Shard::MAX).map(|_| Mutex::default()).collect(),
            changed: Notify::new(),
        }
    }
}

impl Replicas {
    pub(crate) fn get(&self, shard: Shard) -> MutexGuard<'_, Replica> {
        self.shards[usize::from(shard)].lock()
    }
}

pub(crate) struct Shards<A: Kind> {
    pub(crate) me: NodeId,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) activations: Arc<Activations<A::Msg>>,
    /// Whether the view has included all hosts that the peers knew.
    pub(crate) introduced: AtomicBool,
    /// Returns the service of the kind on a node.
    pub(crate) service:
        fn(&mobula_node::Node, NodeId) -> Option<mobula_actors::ActorRef<KeyedMsg<A>>>,
}

impl<A: Kind> Shards<A> {
    /// Calls another host. Failures are not told apart: the next round tries again with a new view.
    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        host: NodeId,
        request: impl FnOnce(Reply<T>) -> Request,
    ) -> Option<T> {
        let service = (self.service)(&self.directory.node()?, host)?;
        let call = service.call(|reply| request(reply).into());
        let gone = async {
            while self.directory.view().hosts.contains(&host) {
                tokio::time::sleep(crate::limits::VIEW_INTERVAL).await;
            }
        };
        tokio::select! {
            answer = call => answer.inspect_err(|error| {
                tracing::debug!(target: "mobula::keyed", kind = A::NAME, %host, %error, "a host did not answer");
            }).ok(),
            () = gone => None,
        }
    }

    pub(crate) fn answer(self: &Arc<Self>, from: NodeId, request: Request) {
        self.activations.mentions.note(from);
        match request {
            Request::Release { shards, hosts, reply } => {
                let this = self.clone();
                Handle::current()
                    .spawn_boxed(async move { reply.send(this.release(&shards, &hosts).await) });
            }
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
            Request::Discard { shards, reply } => {
                for (shard, term) in shards {
                    self.if_owner(shard, term, from, |replica| replica.entries.clear());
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

    async fn release(&self, shards: &[Shard], hosts: &[NodeId]) -> Option<u64> {
        let view = self.directory.view();
        let misses_a_host = view.hosts.iter().any(|host| !hosts.contains(host));
        if misses_a_host || shards.iter().any(|shard| view.owner(*shard) == Some(self.me)) {
            return None;
        }
        for shard in shards {
            if let Some(ownership) = &mut self.replicas.get(*shard).ownership {
                ownership.released = true;
            }
        }
        self.activations.evict(|shard| shards.contains(&shard));
        let is_stopping = |shard: &Shard| {
            let replica = self.replicas.get(*shard);
            replica.running > 0 && replica.serving().is_none()
        };
        while shards.iter().any(is_stopping) {
            tokio::time::sleep(HANDOVER_POLL).await;
        }
        Some(self.highest_term(shards))
    }

    fn store(&self, update: Update, from: NodeId) -> Result<(), Shard> {
        let Update { shard, term, entries } = update;
        self.if_owner(shard, term, from, |replica| replica.merge(entries))
            .then_some(())
            .ok_or(shard)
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
        if !replica.promise(term, node) {
            return false;
        }
        change(&mut replica);
        let has_stale_actors = replica.ownership.is_none() && replica.running > 0;
        drop(replica);
        if has_stale_actors {
            self.activations.evict(|other| other == shard);
        }
        true
    }
}
