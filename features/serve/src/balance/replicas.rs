//! The replicas that a node sends requests to, and the choice among them.
//!
//! - **LY-1** While the set of replicas stays the same, an affinity key always ranks them in the same
//!   order. A request without a key goes to the less loaded of two random replicas with room.
//! - **LY-2** A retired replica gets no new requests, but it is reported as in use until its open
//!   requests and its long connections have ended.

use mobula_actors::ActorRef;
use mobula_actors::id::ActorId;

use crate::balance::hash;
use crate::balance::releases::Release;

/// A replica is sent one request ahead for every so many that it answered in the last 100 ms, which
/// makes 5 ms of work. Fast replicas then never wait for their next request.
const ANSWERS_PER_PREFETCH: usize = 20;
const PREFETCH_MAX: usize = 256;

pub(crate) struct Replicas<M> {
    entries: Vec<Replica<M>>,
    pub(crate) concurrency: usize,
    /// Empty unless the service is declared.
    pub(crate) releases: Vec<Release>,
}

pub(crate) struct Replica<M> {
    pub(crate) actor: ActorRef<M>,
    pub(crate) open: usize,
    /// The sum of the weights of the open requests.
    pub(crate) weight: usize,
    /// Long connections, which keep it in use but take no place in it.
    pub(crate) held: usize,
    /// Answers in this interval.
    pub(crate) answered: usize,
    /// It has refused a request in this interval.
    pub(crate) is_suspended: bool,
    pub(crate) health: Health,
    /// Open requests from other nodes, as last reported.
    backlog: usize,
    /// How many requests it may be sent beyond its concurrency.
    prefetch: usize,
    /// It is no longer among the replicas that take requests (LY-2).
    pub(crate) is_retired: bool,
    /// Its position among the releases.
    pub(crate) release: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    Trusted,
    /// The replica may be stuck, and gets no requests until a health check has ended.
    InDoubt,
}

/// Which replicas a request accepts.
#[derive(Clone, Copy)]
pub(crate) enum Choice {
    Any,
    /// The first in the ranking of this key.
    Only(u64),
    /// The first with room in the ranking of this key.
    Prefer(u64),
}

impl<M: Send + 'static> Replicas<M> {
    pub(crate) fn new() -> Self {
        Self { entries: Vec::new(), concurrency: 1, releases: Vec::new() }
    }

    /// Sets the replicas that take requests, each with its backlog. Others stay until they are idle.
    pub(crate) fn set(&mut self, current: Vec<(ActorRef<M>, usize)>) {
        self.entries.iter_mut().for_each(|entry| entry.is_retired = true);
        for (actor, backlog) in current {
            match self.get(actor.id()) {
                Some(entry) => {
                    entry.is_retired = false;
                    entry.backlog = backlog;
                }
                None => self.entries.push(Replica::new(actor, backlog)),
            }
        }
        self.entries.retain(|entry| !entry.is_retired || entry.users() > 0);
    }

    pub(crate) fn get(&mut self, id: ActorId) -> Option<&mut Replica<M>> {
        self.entries.iter_mut().find(|entry| entry.actor.id() == id)
    }

    pub(crate) fn release_of(&mut self, id: ActorId) -> Option<&mut Release> {
        self.releases.first()?;
        let position = self.get(id)?.release?;
        self.releases.get_mut(position)
    }

    /// Returns the releases, with their present numbers of replicas.
    pub(crate) fn counted_releases(&mut self) -> &mut [Release] {
        for (position, release) in self.releases.iter_mut().enumerate() {
            let runs_it =
                |entry: &&Replica<M>| !entry.is_retired && entry.release == Some(position);
            release.replicas = self.entries.iter().filter(runs_it).count();
        }
        &mut self.releases
    }

    pub(crate) fn without_release(&self) -> impl Iterator<Item = &ActorRef<M>> {
        self.entries.iter().filter(|entry| entry.release.is_none()).map(|entry| &entry.actor)
    }

    pub(crate) fn choose(&mut self, choice: Choice, weight: usize) -> Option<&mut Replica<M>> {
        let concurrency = self.concurrency;
        let has_room = |entry: &&mut Replica<M>| entry.has_room(concurrency, weight);
        // Rendezvous hashing: a change of replicas moves few keys.
        let rank = |key: u64| move |entry: &&mut Replica<M>| hash((key, entry.actor.id()));
        match choice {
            Choice::Any => self.better_of_two(weight).and_then(|index| self.entries.get_mut(index)),
            Choice::Prefer(key) => self.entries.iter_mut().filter(has_room).max_by_key(rank(key)),
            Choice::Only(key) => {
                let active = self.entries.iter_mut().filter(|entry| !entry.is_retired);
                active.max_by_key(rank(key)).filter(has_room)
            }
        }
    }

    pub(crate) fn has_room(&self) -> bool {
        self.entries.iter().any(|entry| entry.has_room(self.concurrency, 0))
    }

    pub(crate) fn actors(&self) -> impl Iterator<Item = &ActorRef<M>> {
        self.entries.iter().filter(|entry| !entry.is_retired).map(|entry| &entry.actor)
    }

    pub(crate) fn active(&self) -> usize {
        self.actors().count()
    }

    /// The places that are taken, without the requests that were sent ahead.
    pub(crate) fn busy(&self) -> usize {
        let active = self.entries.iter().filter(|entry| !entry.is_retired);
        let taken = |entry: &Replica<M>| {
            if entry.health == Health::InDoubt {
                // It takes no requests, so the scaler must not count on its places.
                return self.concurrency;
            }
            // Long connections count as one place together, so that their replica is not idle.
            entry.open.max(entry.weight).max(entry.held.min(1)).min(self.concurrency)
        };
        active.map(taken).sum()
    }

    pub(crate) fn open(&self) -> impl Iterator<Item = (ActorId, usize)> {
        self.entries.iter().map(|entry| (entry.actor.id(), entry.users()))
    }

    pub(crate) fn begin_interval(&mut self) {
        for entry in &mut self.entries {
            entry.prefetch = (entry.answered / ANSWERS_PER_PREFETCH).min(PREFETCH_MAX);
            entry.answered = 0;
            entry.is_suspended = false;
        }
    }

    /// Returns the index of the less loaded of two random replicas with room ("the power of two
    /// choices"). Always taking the least loaded would send all nodes to the same replica.
    fn better_of_two(&self, weight: usize) -> Option<usize> {
        let count = self.entries.len();
        let sample = || {
            // An empty range would panic.
            let start = fastrand::usize(..count.max(1));
            (start..count)
                .chain(0..start)
                .find(|&at| self.entries[at].has_room(self.concurrency, weight))
        };
        let load = |&at: &usize| self.entries[at].users().saturating_add(self.entries[at].backlog);
        [sample()?, sample()?].into_iter().min_by_key(load)
    }
}

impl<M> Replica<M> {
    fn new(actor: ActorRef<M>, backlog: usize) -> Self {
        Self {
            actor,
            open: 0,
            weight: 0,
            held: 0,
            answered: 0,
            is_suspended: false,
            health: Health::Trusted,
            backlog,
            prefetch: 0,
            is_retired: false,
            release: None,
        }
    }

    fn users(&self) -> usize {
        self.open + self.held
    }

    /// A request that blocks its replica (`weight > 0`) also needs room among the requests that do so.
    fn has_room(&self, concurrency: usize, weight: usize) -> bool {
        !(self.is_retired || self.is_suspended || self.health == Health::InDoubt)
            && self.open < concurrency + self.prefetch
            && (weight == 0 || self.weight < concurrency + self.prefetch * weight)
    }
}
