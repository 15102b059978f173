//! Runs one seed in a process of its own.
//!
//! The test starts its own program again, and that runs the same test up to its simulation. So no run depends on
//! what an earlier run has left in static variables, such as the counter from which tokio seeds its runtimes.

use std::io::Read;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use super::Simulation;
use super::cluster::SimulatedCluster;
use super::timeline::{Reached, Timeline};
use super::world::World;
use crate::testing::PATIENCE;

/// The variable that tells a process its trial: the seed, and then the numbers of the faults to leave out.
const TRIAL_VARIABLE: &str = "MOBULA_SIMULATION_TRIAL";
/// The lines around the timeline. The second continues with the digest and the number of faults, and is followed by a
/// line for each log statement that was counted.
const BEGIN: &str = "the simulation begins\n";
const END: &str = "the simulation ends: ";

static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

/// A seed, without some of its faults.
#[derive(Clone, Debug)]
pub(super) struct Trial {
    pub(super) seed: u64,
    pub(super) left_out: Vec<u64>,
}

/// How a trial has ended.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) has_passed: bool,
    pub(super) timeline: String,
    pub(super) digest: u64,
    /// The number of faults that the seed has, with those that were left out.
    pub(super) faults: u64,
    pub(super) reached: Reached,
}

/// Starts the processes of the test that has created it.
pub(super) struct Launcher {
    arguments: Vec<String>,
}

impl Report {
    pub(super) fn is_repeated_by(&self, other: &Self) -> bool {
        (self.has_passed, self.digest, self.panic())
            == (other.has_passed, other.digest, other.panic())
    }

    /// Returns the place in the source of the last panic, which tells one failure from another.
    pub(super) fn place_of_panic(&self) -> Option<&str> {
        let (place, message) = self.panic()?;
        // All waits panic in one place, and name their caller.
        Some(message.split_once(" has waited for ").map_or(place, |(caller, _)| caller))
    }

    /// Returns the place of the last panic, and the first line of its message.
    fn panic(&self) -> Option<(&str, &str)> {
        let mut lines = self.timeline.rsplit_once(" panicked at ")?.1.lines();
        lines.next().zip(lines.next())
    }
}

impl Launcher {
    /// The harness of tests names each thread after its test. Other programs are started as they were.
    pub(super) fn of_this_test() -> Self {
        let arguments = match thread::current().name() {
            Some("main") => std::env::args().skip(1).collect(),
            Some(test) => {
                [test, "--exact", "--nocapture", "--include-ignored"].map(String::from).into()
            }
            None => panic!("a simulation must be run by the thread of its test"),
        };
        Self { arguments }
    }

    pub(super) fn run(&self, trial: &Trial) -> Report {
        let (has_passed, output) = self
            .output_of(trial)
            .unwrap_or_else(|error| panic!("the test cannot start its own program: {error}"));
        let Some((_, output)) = output.split_once(BEGIN) else {
            panic!("the test has not reached its simulation in a new process:\n{output}");
        };
        // A process that crashes has no last line.
        let (timeline, end) = output.rsplit_once(END).unwrap_or((output, ""));
        let counted = end.lines().skip(1).filter_map(|line| line.split_once('\t'));
        let mut numbers = end.split_whitespace().map(|word| word.parse().unwrap_or(0));
        let (digest, faults) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
        Report {
            has_passed: has_passed && !end.is_empty(),
            timeline: timeline.into(),
            digest,
            faults,
            reached: counted.map(|(place, message)| (place.into(), message.into())).collect(),
        }
    }

    fn output_of(&self, trial: &Trial) -> std::io::Result<(bool, String)> {
        let numbers = [&trial.seed].into_iter().chain(&trial.left_out).map(u64::to_string);
        let (mut reader, writer) = std::io::pipe()?;
        let mut child = Command::new(std::env::current_exe()?)
            .args(&self.arguments)
            .env(TRIAL_VARIABLE, Vec::from_iter(numbers).join(" "))
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .spawn()?;
        let mut output = Vec::new();
        let read = reader.read_to_end(&mut output);
        let has_passed = child.wait()?.success();
        read.map(|_| (has_passed, String::from_utf8_lossy_owned(output)))
    }
}

#[expect(clippy::print_stderr, reason = "the process of the test reads this")]
impl Trial {
    /// Returns the trial for which this process was started.
    pub(super) fn of_this_process() -> Option<Self> {
        let text = std::env::var(TRIAL_VARIABLE).ok()?;
        let mut numbers = text.split(' ').filter_map(|word| word.parse().ok());
        Some(Self { seed: numbers.next()?, left_out: numbers.collect() })
    }

    /// Runs the test on a new thread, reports, and ends the process.
    pub(super) fn run_here(
        self,
        test: impl AsyncFnOnce(&SimulatedCluster) + Send,
        settings: &Simulation,
    ) -> ! {
        eprint!("{BEGIN}");
        let elapsed_ms = Arc::<AtomicU64>::default();
        thread::scope(|scope| {
            let simulation = scope.spawn(|| self.simulate(test, settings, elapsed_ms.clone()));
            // The thread ends the process, unless it cannot even begin or is stuck.
            let (mut seen_ms, mut seen_at) = (0, std::time::Instant::now());
            while !simulation.is_finished() && seen_at.elapsed() < PATIENCE {
                thread::sleep(Duration::from_millis(100));
                if std::mem::replace(&mut seen_ms, elapsed_ms.load(Ordering::Relaxed)) != seen_ms {
                    seen_at = std::time::Instant::now();
                }
            }
            if !simulation.is_finished() {
                eprintln!(
                    "time stands still: a task never waits for a timer, or blocking work waits for a task"
                );
            }
            std::process::exit(1)
        })
    }

    fn simulate(
        self,
        test: impl AsyncFnOnce(&SimulatedCluster),
        settings: &Simulation,
        elapsed_ms: Arc<AtomicU64>,
    ) {
        let world = World::begin(self.seed, elapsed_ms);
        let timeline = Arc::new(Timeline::new(world.clone()));
        let _logs = tracing::subscriber::set_default(timeline.clone());
        let cluster = SimulatedCluster::new(world.clone(), timeline.clone(), self);
        if !settings.tolerates_panics {
            note_panics();
        }
        let (limit, has_panicked) = (settings.time_limit, || HAS_PANICKED.load(Ordering::Relaxed));
        let may_go_on = || world.elapsed() < limit && !has_panicked();
        let ended = catch_unwind(AssertUnwindSafe(|| world.run(test(&cluster), may_go_on)));
        if world.elapsed() >= limit {
            eprintln!("the test has not ended within {limit:?}: see `Simulation::time_limit`");
        }
        eprintln!("{END}{} {}", timeline.digest(), cluster.faults_drawn.get());
        for (place, message) in timeline.reached() {
            eprintln!("{place}\t{}", message.lines().next().unwrap_or_default());
        }
        std::process::exit(i32::from(!matches!(ended, Ok(true)) || has_panicked()))
    }
}

/// Actors and tokio's tasks catch their panics, so only a hook sees all of them.
fn note_panics() {
    let hook = PanicHook(std::panic::take_hook());
    std::panic::set_hook(Box::new(move |panic| hook.note(panic)));
}

/// Owns the previous hook. It is dropped only if the test replaces it without calling it.
struct PanicHook(Box<dyn Fn(&PanicHookInfo<'_>) + Send + Sync>);

impl PanicHook {
    fn note(&self, panic: &PanicHookInfo<'_>) {
        HAS_PANICKED.store(true, Ordering::Relaxed);
        self.0(panic);
    }
}

impl Drop for PanicHook {
    #[expect(clippy::print_stderr, reason = "the process of the test reads this")]
    fn drop(&mut self) {
        eprintln!("a new panic hook would hide panics: let it call the one from `take_hook`");
        HAS_PANICKED.store(true, Ordering::Relaxed);
    }
}
