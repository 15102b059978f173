//! Runs real nodes on one thread and in virtual time, with a network in memory and faults from a seed.
//!
//! This file chooses the seeds and shrinks a failure. `trial` gives each run a process, `world` runs its machines,
//! and `cluster` and `disturbances` are what the test does to them.

mod blocking;
mod cluster;
mod counts;
mod disturbances;
mod timeline;
mod trial;
mod world;

use std::cell::Cell;
use std::fmt;
use std::num::NonZero;
use std::ops::Range;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

pub use self::cluster::{Outage, SimulatedCluster};
use self::counts::Counts;
pub use self::disturbances::Disturbance;
use self::trial::{Launcher, Report, Trial};
use super::Schedule;

/// Runs a test many times on a simulated cluster, each time with another seed.
///
/// The seed decides the delays of the network, the order in which nodes run, the faults and all random numbers. Time
/// passes only while every task waits, so no wait takes real time. This needs Linux.
///
/// Each run is a new process of the test's program, which repeats the test up to this point. A test can therefore
/// have only one simulation, and nothing that a run changes in memory is seen after it.
///
/// # Examples
/// ```no_run
/// # mod mobula { pub use mobula_node::testing; }
/// use std::time::Duration;
///
/// use mobula::testing::{Disturbance, Program, Simulation};
///
/// Simulation::new().seeds(0..20).run(async |cluster| {
///     for _ in 0..3 {
///         cluster.add(&Program::new(|node| node)).await;
///     }
///     cluster.disturb(&[Disturbance::Kill, Disturbance::Pause], Duration::from_secs(60)).await;
///     assert_eq!(cluster.any_node().connections().len(), 2);
/// });
/// ```
#[derive(Clone, Debug)]
#[must_use = "a simulation is started by `run`"]
pub struct Simulation {
    seeds: Range<u64>,
    repeated: u64,
    time_limit: Duration,
    tolerates_panics: bool,
}

/// A seed with which a test has failed. Its text has the timeline, and says how to run it again.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FailedSeed {
    /// The lowest seed that has failed.
    pub seed: u64,
    /// How many faults [`disturb`](SimulatedCluster::disturb) has drawn.
    pub faults_drawn: usize,
    /// How many of them are left after the faults were taken out without which the test still fails.
    pub faults_needed: usize,
    /// What has happened in the run with only those faults, up to the panic.
    pub timeline: String,
}

thread_local! {
    static HAS_SIMULATED: Cell<bool> = const { Cell::new(false) };
}

impl Simulation {
    /// Creates a simulation with the seeds from 0 to 99.
    pub fn new() -> Self {
        Self {
            seeds: 0..100,
            repeated: 1,
            time_limit: Duration::from_hours(1),
            tolerates_panics: false,
        }
    }

    /// Chooses the seeds. The variable `MOBULA_SEEDS`, such as `7` or `0..5000`, overrides them.
    pub fn seeds(self, seeds: Range<u64>) -> Self {
        Self { seeds, ..self }
    }

    /// Sets how many of the first seeds run twice, to see that the test is repeatable. The default is 1.
    pub fn repeat_first(self, seeds: u64) -> Self {
        Self { repeated: seeds, ..self }
    }

    /// Sets the simulated time after which a run has failed. The default is an hour.
    pub fn time_limit(self, time_limit: Duration) -> Self {
        Self { time_limit, ..self }
    }

    /// Lets only a panic of the test itself fail a run, for a test whose actors panic on purpose. By default, any
    /// panic does, also in an actor or a task on a node.
    pub fn tolerate_panics(self) -> Self {
        Self { tolerates_panics: true, ..self }
    }

    /// Runs `test` with each seed, on all cores.
    ///
    /// # Panics
    /// Panics with a [`FailedSeed`] if a run panics, and as [`find_failure`](Self::find_failure) does.
    #[track_caller]
    pub fn run(self, test: impl AsyncFnOnce(&SimulatedCluster) + Send + 'static) {
        if let Some(failure) = self.find_failure(test) {
            panic!("{failure}");
        }
    }

    /// Like [`run`](Self::run), but returns the failure, for a test that expects one.
    ///
    /// # Panics
    /// Panics if two runs of a seed differ, if there are no seeds, or if the test has had a simulation before.
    #[track_caller]
    #[must_use]
    pub fn find_failure(
        self,
        test: impl AsyncFnOnce(&SimulatedCluster) + Send + 'static,
    ) -> Option<FailedSeed> {
        assert!(!HAS_SIMULATED.replace(true), "give each simulation a test of its own");
        if let Some(trial) = Trial::of_this_process() {
            trial.run_here(test, &self);
        }
        let launcher = Launcher::of_this_test();
        let (seed, first, second) = self.search(&launcher)?;
        assert!(
            first.is_repeated_by(&second),
            "two runs of seed {seed} differ, so the test depends on something outside the simulation, such as \
             a thread or a file.\n\nThe first run:\n{}\nThe second run:\n{}",
            first.timeline,
            second.timeline
        );
        Some(shrink(&launcher, seed, first))
    }

    /// Returns two runs of the lowest seed that fails or is not repeatable.
    #[track_caller]
    fn search(&self, launcher: &Launcher) -> Option<(u64, Report, Report)> {
        let seeds = Schedule::seeds(self.seeds.clone());
        assert!(!seeds.is_empty(), "the range of seeds {seeds:?} is empty");
        let repeated = seeds.start..seeds.start.saturating_add(self.repeated);
        let (left, found) = (Mutex::new(seeds), Mutex::new(Vec::new()));
        let counts = Mutex::new(Counts::default());
        let next_seed = || left.lock().next().filter(|_| found.lock().is_empty());
        let work = || {
            while let Some(seed) = next_seed() {
                let run = || launcher.run(&Trial { seed, left_out: Vec::new() });
                let first = run();
                counts.lock().add(&first.reached);
                if !first.has_passed || repeated.contains(&seed) {
                    let second = run();
                    if !first.has_passed || !first.is_repeated_by(&second) {
                        found.lock().push((seed, first, second));
                    }
                }
            }
        };
        thread::scope(|scope| {
            for _ in 1..thread::available_parallelism().map_or(1, NonZero::get) {
                scope.spawn(work);
            }
            work();
        });
        counts.into_inner().print();
        found.into_inner().into_iter().min_by_key(|(seed, ..)| *seed)
    }
}

/// Leaves out each fault without which the test still fails in the same place, beginning with the last.
fn shrink(launcher: &Launcher, seed: u64, mut report: Report) -> FailedSeed {
    let (faults, mut trial) = (report.faults, Trial { seed, left_out: Vec::new() });
    for fault in (0..faults).rev() {
        trial.left_out.push(fault);
        match launcher.run(&trial) {
            smaller
                if !smaller.has_passed && smaller.place_of_panic() == report.place_of_panic() =>
            {
                report = smaller;
            }
            _ => drop(trial.left_out.pop()),
        }
    }
    let (faults_drawn, timeline) = (faults as usize, report.timeline);
    FailedSeed { seed, faults_drawn, faults_needed: faults_drawn - trial.left_out.len(), timeline }
}

impl Default for Simulation {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Display for FailedSeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, faults_drawn, faults_needed, timeline } = self;
        write!(f, "seed {seed} fails")?;
        if *faults_drawn > 0 {
            write!(f, " with {faults_needed} of its {faults_drawn} faults")?;
        }
        write!(f, ":\n\n{}\n\nTo run it again, set MOBULA_SEEDS={seed}.", timeline.trim_end())
    }
}
