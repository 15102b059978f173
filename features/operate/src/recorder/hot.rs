//! Finds the most active actors of a node in constant space and time, and only while it is watched.
//!
//! Turns are counted with the Space-Saving algorithm, which never loses an actor that takes a large
//! share of the time. A stuck actor takes no turns, so a slow sweep looks for long mailboxes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use mobula_actors::id::ActorId;
use mobula_actors::{Actors, Inspection};
use mobula_node::Node;
use parking_lot::Mutex;

use crate::report::{Load, ROWS_MAX};

const SHARDS: usize = 32;
const SHARD_ACTORS_MAX: usize = 16;
/// The number of seconds after a query during which turns are timed.
const WATCHED_S: u32 = 10;
/// The number of actors that the sweep inspects in a second.
const SWEPT_PER_S: usize = 1_000;

#[derive(Default)]
pub(super) struct Hot {
    #[cfg(feature = "profiling")]
    pub(super) profiled: std::sync::Arc<crate::profiler::Target>,
    watched_s: AtomicU32,
    shards: [Mutex<Vec<Tally>>; SHARDS],
    window: Mutex<Window>,
}

#[derive(Clone, Copy)]
struct Tally {
    actor: ActorId,
    messages: u64,
    busy: Duration,
    /// The time of the tallies that this one has replaced.
    inherited: Duration,
}

#[derive(Default)]
struct Window {
    began: Option<Instant>,
    loads: Option<BTreeMap<ActorId, Load>>,
    sweep: Option<Actors>,
    /// The swept actors with the longest mailboxes or the most restarts.
    notable: BTreeSet<ActorId>,
}

/// Whether actors of this type are a part of the node itself.
pub(super) fn is_internal(kind: &str) -> bool {
    kind.starts_with("mobula_node::") || kind.starts_with("mobula_operate::scaling")
}

impl Hot {
    pub(super) fn is_watched(&self) -> bool {
        self.watched_s.load(Relaxed) > 0
    }

    pub(super) fn watch(&self) {
        self.watched_s.store(WATCHED_S, Relaxed);
        self.window.lock().began.get_or_insert_with(Instant::now);
    }

    pub(super) fn count(&self, actor: ActorId, messages: u64, busy: Duration) {
        let mut shard = self.shards[(actor.origin ^ actor.number) as usize % SHARDS].lock();
        let new = Tally { actor, messages, busy, inherited: Duration::ZERO };
        if let Some(tally) = shard.iter_mut().find(|tally| tally.actor == actor) {
            tally.messages += messages;
            tally.busy += busy;
        } else if shard.len() < SHARD_ACTORS_MAX {
            shard.push(new);
        } else if let Some(least) = shard.iter_mut().min_by_key(|old| old.busy + old.inherited) {
            *least = Tally { inherited: least.busy + least.inherited, ..new };
        }
    }

    /// Publishes the counts of the last second.
    pub(super) fn end_window(&self, node: &Node) {
        let mut window = self.window.lock();
        let Some(length) = window.began.map(|began| began.elapsed()) else { return };
        // The first window can be too short to give rates.
        if length < Duration::from_millis(500) {
            return;
        }
        window.began = Some(Instant::now());
        window.loads = Some(self.take_loads(length));
        window.sweep(node);
        if self.watched_s.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_err() {
            *window = Window::default();
        }
    }

    /// Returns the actors that may belong at the top of a list.
    pub(super) fn candidates(&self) -> BTreeSet<ActorId> {
        let window = self.window.lock();
        window.loads.iter().flat_map(BTreeMap::keys).chain(&window.notable).copied().collect()
    }

    pub(super) fn load(&self, actor: ActorId) -> Option<Load> {
        Some(self.window.lock().loads.as_ref()?.get(&actor).copied().unwrap_or_default())
    }

    fn take_loads(&self, length: Duration) -> BTreeMap<ActorId, Load> {
        let load = |tally: Tally| Load {
            busy_ppm: (tally.busy.div_duration_f64(length).min(1.0) * 1e6) as u64,
            messages_per_s: (tally.messages as f64 / length.as_secs_f64()).round() as u64,
        };
        let tallies = self.shards.iter().flat_map(|shard| std::mem::take(&mut *shard.lock()));
        tallies.map(|tally| (tally.actor, load(tally))).collect()
    }
}

impl Window {
    fn sweep(&mut self, node: &Node) {
        let mut sweep = self.sweep.take().unwrap_or_else(|| node.actors());
        let mut swept = 0;
        let next = sweep.by_ref().take(SWEPT_PER_S).inspect(|_| swept += 1);
        let known = self.notable.iter().filter_map(|actor| node.inspect(*actor));
        let rank = |actor: Inspection| (actor.mailbox_messages, actor.restarts, actor.id);
        let is_notable = |actor: &Inspection| actor.mailbox_messages > 0 || actor.restarts > 0;
        let ranked: BTreeSet<_> = next.chain(known).filter(is_notable).map(rank).collect();
        self.notable = ranked.iter().rev().take(ROWS_MAX).map(|(.., actor)| *actor).collect();
        self.sweep = (swept == SWEPT_PER_S).then_some(sweep);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_actor_stands_out_among_many_that_do_a_little() {
        let (hot, id) = (Hot::default(), |number| ActorId { origin: 1, number });
        for number in 1..=50_000 {
            hot.count(id(number), 1, Duration::from_micros(10));
            if number % 50 == 0 {
                hot.count(id(0), 1, Duration::from_micros(10));
            }
        }
        let loads = hot.take_loads(Duration::from_secs(1));
        assert_eq!(loads.len(), SHARDS * SHARD_ACTORS_MAX);
        assert_eq!(loads[&id(0)].messages_per_s, 1_000);
    }
}
