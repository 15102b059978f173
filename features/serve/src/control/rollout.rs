//! Which replicas to start and to retire, given a version and the wanted number.
//!
//! Replicas that have to move are all replaced at the same time.
//!
//! - **RU-1** While there is room, a replica is retired only if more than the wanted number take requests. Otherwise
//!   outdated ones are retired one at a time, and one that has to move is retired if another one stays.
//! - **RU-2** While the wanted number stays the same and no replica has to move, an update runs at
//!   most one replica more than that number.
//! - **RU-3** An update ends on one version: the new one, or the previous one after
//!   `FAILED_STARTS_MAX` failed starts.

use std::collections::BTreeMap;
use std::time::Duration;

use mobula_actors::ExponentialBackoff;

use crate::limits::FAILED_STARTS_MAX;

/// The pause after a failed start, which doubles up to 64 times this.
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(Duration::from_millis(100), Duration::from_millis(6_400));
/// The pause after a crash, so that a replica that crashes at once cannot occupy a core.
const CRASH_PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action<V> {
    Start(u64, V),
    Retire(u64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Starting,
    Ready,
    /// It takes requests until a replacement is ready.
    Moving,
    Retiring,
}

impl Phase {
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Ready => "ready",
            Self::Moving => "waiting for its replacement",
            Self::Retiring => "finishing its requests",
        }
    }
}

pub(crate) struct Rollout<V> {
    /// `None` if nothing is to run.
    version: Option<V>,
    update: Option<Update<V>>,
    /// The result of the last update, until it is taken.
    result: Option<Result<(), String>>,
    replicas: BTreeMap<u64, (V, Phase)>,
    /// The number of ready replicas that an update must reach.
    min: usize,
    /// How many replicas there is room for, once the replacement of an outdated one has found none.
    room: Option<usize>,
    last_number: u64,
    failures_in_a_row: u32,
    /// No replica is started before this time.
    paused_until: Duration,
}

struct Update<V> {
    previous: Option<V>,
    failures: u32,
}

impl<V: Clone + PartialEq> Rollout<V> {
    pub(crate) fn new(min: usize) -> Self {
        Self {
            version: None,
            update: None,
            result: None,
            replicas: BTreeMap::new(),
            min: min.max(1),
            room: None,
            last_number: 0,
            failures_in_a_row: 0,
            paused_until: Duration::ZERO,
        }
    }

    pub(crate) fn version(&self) -> Option<&V> {
        self.version.as_ref()
    }

    /// Whether this version runs, is to run, or would return if an update failed.
    pub(crate) fn uses(&self, version: &V) -> bool {
        let previous = self.update.as_ref().and_then(|update| update.previous.as_ref());
        let running = self.replicas.values().map(|(version, _)| version);
        self.version.iter().chain(previous).chain(running).any(|used| used == version)
    }

    pub(crate) fn replicas(&self) -> impl Iterator<Item = (u64, &V, Phase)> {
        self.replicas.iter().map(|(&number, (version, phase))| (number, version, *phase))
    }

    pub(crate) fn last_number(&self) -> u64 {
        self.last_number
    }

    /// Whether all replicas are ready, and none is about to be replaced.
    pub(crate) fn is_steady(&self) -> bool {
        !self.is_updating() && self.count(Phase::Ready) == self.replicas.len()
    }

    /// Whether a replica is starting, and the last start has not failed.
    pub(crate) fn is_growing(&self) -> bool {
        self.count(Phase::Starting) > 0 && self.failures_in_a_row == 0
    }

    pub(crate) fn is_updating(&self) -> bool {
        self.update.is_some()
    }

    /// Sets the number of ready replicas that later updates must reach.
    pub(crate) fn set_min(&mut self, min: usize) {
        self.min = min.max(1);
    }

    /// Begins to replace all replicas, or to remove them.
    pub(crate) fn deploy(&mut self, version: Option<V>) {
        let previous = std::mem::replace(&mut self.version, version);
        self.update = Some(Update { previous, failures: 0 });
        (self.result, self.room) = (None, None);
        // The failures of the previous version say nothing about this one.
        self.failures_in_a_row = 0;
        self.paused_until = Duration::ZERO;
    }

    /// Continues with a version that failed starts do not give up, such as that of an earlier controller.
    pub(crate) fn resume(&mut self, version: Option<V>, last_number: u64) {
        (self.version, self.last_number) = (version, last_number);
    }

    /// Adds a running replica of an earlier controller.
    pub(crate) fn adopt(&mut self, number: u64, version: V, phase: Phase) {
        self.last_number = self.last_number.max(number);
        self.replicas.insert(number, (version, phase));
    }

    /// Like [`replace`](Self::replace), but the caller starts the replacement.
    pub(crate) fn relocate(&mut self, number: u64) -> Option<Action<V>> {
        self.replace(number);
        self.start_one()
    }

    /// Keeps a replica whose replacement from [`relocate`](Self::relocate) has not started.
    pub(crate) fn call_off(&mut self, number: u64, replacement: u64) {
        self.replicas.remove(&replacement);
        if let Some((_, phase @ Phase::Moving)) = self.replicas.get_mut(&number) {
            *phase = Phase::Ready;
        }
    }

    /// Starts a replacement for a replica, and retires it once that is ready.
    pub(crate) fn replace(&mut self, number: u64) {
        if let Some((_, phase @ Phase::Ready)) = self.replicas.get_mut(&number) {
            *phase = Phase::Moving;
        }
    }

    /// Retires the replicas that wait for a replacement, unless no other replica is ready (RU-1). In a rollout on
    /// full nodes, the room for it comes only after their node has left.
    pub(crate) fn give_up_moves(&mut self) -> Vec<u64> {
        let has_other = self.count(Phase::Ready) > 0;
        let moving =
            self.replicas.iter_mut().filter(|(_, (_, phase))| has_other && *phase == Phase::Moving);
        let retire = |(&number, (_, phase)): (&u64, &mut (V, Phase))| {
            *phase = Phase::Retiring;
            number
        };
        moving.map(retire).collect()
    }

    /// Returns the versions of the outdated replicas that could [make room](Self::make_room) and do not do so yet.
    pub(crate) fn in_the_way(&self) -> impl Iterator<Item = &V> {
        self.outdated_ready().filter(|_| self.room.is_none()).map(|(_, version)| version)
    }

    pub(crate) fn is_making_room(&self) -> bool {
        self.room.is_some()
    }

    /// Withdraws a start that has found no room. From now on, each outdated replica ends before the next one starts.
    pub(crate) fn make_room(&mut self, number: u64) {
        self.replicas.remove(&number);
        self.room = Some(self.replicas.len() - self.count(Phase::Starting));
    }

    /// Returns the result of the last [`deploy`](Self::deploy) once it is known.
    pub(crate) fn take_result(&mut self) -> Option<Result<(), String>> {
        self.result.take()
    }

    pub(crate) fn started(&mut self, number: u64) {
        if let Some((_, phase)) = self.replicas.get_mut(&number) {
            *phase = Phase::Ready;
            self.failures_in_a_row = 0;
        }
    }

    /// Like [`start_failed`](Self::start_failed), but an update that can do without this replica goes on.
    pub(crate) fn found_no_room(&mut self, number: u64, error: String, now: Duration) {
        let needed = if self.has_outdated() { self.room.unwrap_or(usize::MAX) } else { self.min };
        if self.replicas.len() <= needed {
            self.start_failed(number, error, now);
        } else {
            self.pause_after(number, now);
        }
    }

    pub(crate) fn start_failed(&mut self, number: u64, error: String, now: Duration) {
        let counts = self.pause_after(number, now);
        let Some(update) = self.update.as_mut().filter(|_| counts) else { return };
        update.failures += 1;
        if update.failures >= FAILED_STARTS_MAX {
            // Replicas of the new version are outdated from now on, so `step` replaces them (RU-3).
            self.version = update.previous.take();
            self.update = None;
            self.result = Some(Err(error));
        }
    }

    pub(crate) fn ended(&mut self, number: u64, now: Duration) {
        // Nobody has asked a ready replica to end, so it has crashed.
        if matches!(self.replicas.remove(&number), Some((_, Phase::Ready))) {
            self.paused_until = self.paused_until.max(now + CRASH_PAUSE);
        }
    }

    /// Returns what has to be done now, and assumes that it will be done.
    pub(crate) fn step(&mut self, wanted: usize, now: Duration) -> Vec<Action<V>> {
        let (wanted, required) = match (&self.version, &self.update) {
            (None, _) => (0, 0),
            // Even a sleeping service must show that its new version starts.
            (Some(_), Some(_)) => (wanted.max(self.min), self.min),
            (Some(_), None) => (wanted, 0),
        };
        self.room = self.room.filter(|_| self.has_outdated());
        let wanted = self.room.map_or(wanted, |room| room.min(wanted));
        let mut actions = self.retire_surplus(wanted);
        actions.extend(self.retire_for_room(wanted));
        if now >= self.paused_until {
            actions.extend((0..self.missing(wanted)).filter_map(|_| self.start_one()));
        }
        let is_complete = !self.has_outdated() && self.count(Phase::Ready) >= required;
        if is_complete && self.update.take().is_some() {
            self.result = Some(Ok(()));
        }
        actions
    }

    /// Removes a replica that has not started. Returns whether it had the current version, whose failures alone count.
    fn pause_after(&mut self, number: u64, now: Duration) -> bool {
        let is_current = self.replicas.remove(&number).map(|(version, _)| version) == self.version;
        if is_current {
            self.paused_until = now + BACKOFF.pause(self.failures_in_a_row);
            self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
        }
        is_current
    }

    /// Retires the next outdated replica once the previous one has been replaced (RU-1).
    fn retire_for_room(&mut self, wanted: usize) -> Option<Action<V>> {
        let is_settled = self.count(Phase::Ready) == self.replicas.len();
        self.room.filter(|_| is_settled && self.replicas.len() >= wanted)?;
        let (number, _) = self.outdated_ready().next()?;
        self.replicas.get_mut(&number)?.1 = Phase::Retiring;
        Some(Action::Retire(number))
    }

    /// Retires moving and outdated replicas first, and then the youngest, whose caches are coldest.
    fn retire_surplus(&mut self, wanted: usize) -> Vec<Action<V>> {
        let ready = self
            .replicas
            .iter_mut()
            .filter(|(_, (_, phase))| matches!(phase, Phase::Ready | Phase::Moving));
        let mut ready: Vec<_> = ready.collect();
        // The first `wanted` stay (RU-1). The sort is stable, so among equals the oldest come first.
        ready.sort_by_key(|(_, (version, phase))| {
            (*phase == Phase::Moving, Some(version) != self.version.as_ref())
        });
        let mut actions = Vec::new();
        for (&number, (_, phase)) in ready.into_iter().skip(wanted) {
            *phase = Phase::Retiring;
            actions.push(Action::Retire(number));
        }
        actions
    }

    /// Returns how many replicas to start now (RU-2).
    fn missing(&self, wanted: usize) -> usize {
        // The extra replica may need the resources that a retiring one still holds.
        let (starting, retiring) = (self.count(Phase::Starting), self.count(Phase::Retiring));
        let places = match self.room {
            Some(_) => wanted.saturating_sub(retiring),
            None => wanted + usize::from(self.has_outdated() && retiring == 0),
        };
        let missing = places.saturating_sub(self.count(Phase::Ready) + starting);
        // While starts fail, try one at a time.
        if self.failures_in_a_row > 0 { missing.min(usize::from(starting == 0)) } else { missing }
    }

    fn start_one(&mut self) -> Option<Action<V>> {
        let version = self.version.clone()?;
        self.last_number += 1;
        self.replicas.insert(self.last_number, (version.clone(), Phase::Starting));
        Some(Action::Start(self.last_number, version))
    }

    fn has_outdated(&self) -> bool {
        self.replicas.values().any(|(version, _)| Some(version) != self.version.as_ref())
    }

    fn outdated_ready(&self) -> impl Iterator<Item = (u64, &V)> {
        let ready = self.replicas().filter(|(.., phase)| *phase == Phase::Ready);
        let ready = ready.map(|(number, version, _)| (number, version));
        ready.filter(|(_, version)| Some(*version) != self.version.as_ref())
    }

    fn count(&self, phase: Phase) -> usize {
        self.replicas.values().filter(|(_, current)| *current == phase).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Carries actions out after random delays and in random order.
    struct Simulation {
        rollout: Rollout<u32>,
        random: fastrand::Rng,
        pending: Vec<Action<u32>>,
        now: Duration,
        /// A version of which half the starts fail.
        unreliable: u32,
        /// How many replicas fit at a time.
        room: usize,
    }

    impl Simulation {
        fn new(seed: u64) -> Self {
            let rollout = Rollout::new(1);
            let random = fastrand::Rng::with_seed(seed);
            let (pending, now) = (Vec::new(), Duration::ZERO);
            Self { rollout, random, pending, now, unreliable: 0, room: usize::MAX }
        }

        fn step(&mut self, wanted: usize) {
            self.now += Duration::from_millis(self.random.u64(..1000));
            self.random.shuffle(&mut self.pending);
            match self.pending.pop_if(|_| self.random.bool()) {
                Some(Action::Start(number, version)) => {
                    let running = self.rollout.replicas.len() - self.rollout.count(Phase::Starting);
                    if running >= self.room && self.rollout.in_the_way().next().is_some() {
                        self.rollout.make_room(number);
                    } else if running >= self.room {
                        self.rollout.found_no_room(number, "full".into(), self.now);
                    } else if version == self.unreliable && self.random.bool() {
                        self.rollout.start_failed(number, "failed".into(), self.now);
                    } else {
                        self.rollout.started(number);
                    }
                }
                Some(Action::Retire(number)) => self.rollout.ended(number, self.now),
                None => {}
            }
            self.pending.extend(self.rollout.step(wanted, self.now));
        }

        fn runs_exactly(&self, version: u32, count: usize) -> bool {
            self.rollout.replicas.values().eq(&vec![(version, Phase::Ready); count])
        }
    }

    /// RU-1, RU-2, RU-3.
    #[test]
    fn an_update_keeps_all_capacity_and_ends_on_one_version() {
        let mut rolled_back = 0;
        for seed in 0..100 {
            let mut simulation = Simulation::new(seed);
            let wanted = seed as usize % 6 + 1;
            simulation.rollout.deploy(Some(1));
            (0..100).for_each(|_| simulation.step(wanted));
            simulation.unreliable = 2;
            simulation.rollout.deploy(Some(2));
            for _ in 0..200 {
                simulation.step(wanted);
                assert!(simulation.rollout.count(Phase::Ready) >= wanted, "seed {seed}");
                assert!(simulation.rollout.replicas.len() <= wanted + 1, "seed {seed}");
            }
            let failed = simulation.rollout.take_result().unwrap().is_err();
            assert!(simulation.runs_exactly(if failed { 1 } else { 2 }, wanted), "seed {seed}");
            rolled_back += u32::from(failed);
        }
        assert!((10..90).contains(&rolled_back));
    }

    /// RU-1, RU-3.
    #[test]
    fn on_full_machines_an_update_replaces_one_replica_at_a_time() {
        for seed in 0..100 {
            let mut simulation = Simulation::new(seed);
            simulation.room = seed as usize % 5 + 1;
            let (room, wanted) = (simulation.room, simulation.room + seed as usize % 3);
            simulation.rollout.deploy(Some(1));
            (0..100).for_each(|_| simulation.step(wanted));
            assert_eq!(simulation.rollout.take_result(), Some(Ok(())), "seed {seed}");
            simulation.unreliable = if seed < 50 { 0 } else { 2 };
            simulation.rollout.deploy(Some(2));
            for _ in 0..400 {
                simulation.step(wanted);
                assert!(simulation.rollout.count(Phase::Ready) + 1 >= room, "seed {seed}");
            }
            let failed = simulation.rollout.take_result().unwrap().is_err();
            assert!(!failed || simulation.unreliable == 2, "seed {seed}");
            let ready = simulation.rollout.replicas().filter(|(.., phase)| *phase == Phase::Ready);
            let versions = Vec::from_iter(ready.map(|(_, version, _)| *version));
            assert_eq!(versions, vec![if failed { 1 } else { 2 }; room], "seed {seed}");
        }
    }

    #[test]
    fn replicas_converge_after_crashes_moves_updates_and_changing_load() {
        for seed in 0..100 {
            let mut simulation = Simulation::new(seed);
            for version in 1..=20 {
                let wanted = simulation.random.usize(..8);
                simulation.rollout.deploy(Some(version));
                (0..10).for_each(|_| simulation.step(wanted));
                let victim = simulation.random.u64(..=simulation.rollout.last_number);
                simulation.rollout.ended(victim, simulation.now);
                simulation.rollout.replace(victim + 1);
            }
            (0..200).for_each(|_| simulation.step(3));
            assert!(simulation.runs_exactly(20, 3), "seed {seed}");
        }
    }
}
