//! Classifies digits with scikit-learn, in Python processes that are killed at random.
//!
//! One process trains a model and classifies all images. The others get that model, and actors in
//! Rust feed them batches of images. Then an actor in Rust evaluates the same model. All answers
//! must be equal.
//!
//! ```text
//! python3 -m venv target/venv && target/venv/bin/pip install scikit-learn
//! cargo run --release --example digits
//! ```

// An example exports nothing: `pub` marks what a module offers to the others.
#![allow(unreachable_pub)]

mod actors;
#[path = "../common/outcome.rs"]
mod outcome;
#[path = "../common/output.rs"]
mod output;

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use futures::future::try_join_all;
use mobula::machine::Rng;
use mobula::prelude::*;
use mobula::process::Program;
use rustix::process::{Pid, Signal, kill_process};

use actors::*;

/// The images that are classified at a time.
const BATCH: usize = 50;
const FEEDERS: u32 = 4;
/// The longest time between two kills.
const LULL_MS: u64 = 500;
/// How long an answer may take, restarts included.
const PATIENCE: Duration = Duration::from_secs(300);
const NEEDS_PYTHON: &str = "It needs scikit-learn: `python3 -m venv target/venv && \
    target/venv/bin/pip install scikit-learn`, or another interpreter with `--python PATH`";

/// Classifies the digits of scikit-learn in Python processes that are killed at random, and once more in
/// Rust, and compares every answer.
#[derive(Parser)]
#[command(name = "digits")]
struct Flags {
    /// A Python with scikit-learn; without it `target/venv/bin/python3` if there is one, else `python3`
    #[arg(long, value_name = "PATH")]
    python: Option<PathBuf>,
    /// Processes that classify, 1 to 64
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=64))]
    processes: u8,
    /// How often one of them is killed
    #[arg(long, value_name = "N", default_value_t = 10)]
    kills: u16,
    /// Seed of who is killed, and when
    #[arg(long, value_name = "S", default_value_t = 7)]
    seed: u64,
    /// Print the result as one JSON object on the last line
    #[arg(long)]
    json: bool,
}

#[tokio::main]
async fn main() -> ExitCode {
    let flags = Flags::parse();
    outcome::end(run(&flags).await, flags.json, |report| report.exact, "not all answers are equal")
}

async fn run(flags: &Flags) -> Result<Report, Fault> {
    let node = Node::local();
    let teacher = node.spawn(program(flags, "teacher.py").spec::<TeacherMsg, _>(())).await;
    let teacher =
        teacher.map_err(|error| format!("Python did not start: {error}\n{NEEDS_PYTHON}"))?;
    let lesson = teacher.call(TeacherMsg::Lesson).await?;
    let expected = &lesson.answers.data.0[..];
    let Flags { processes, kills, .. } = *flags;
    let (images, accuracy) = (expected.len(), lesson.accuracy);
    let mut report = Report { images, accuracy, processes, kills, ..Report::default() };

    // A tree gives us each process by name, and counts its runs.
    let names: Vec<_> = (1..=processes).map(|number| format!("classifier {number}")).collect();
    let mut spec =
        Supervisor::spec(Strategy::OneForOne).intensity(kills.into(), Duration::from_hours(24));
    for name in &names {
        let classifier = program(flags, "classifier.py");
        spec = spec.child(name, classifier.spec::<ClassifierMsg, _>(lesson.model.clone()));
    }
    let tree = node.supervise(spec).await?;
    let classifiers: Vec<_> = names.iter().filter_map(|name| tree.child(name)).collect();
    let feeders = node.supervised(Feeder::spec(classifiers.clone())).replicas(FEEDERS).await?;

    let killer = tokio::spawn(kill(classifiers.clone(), kills, Rng::new(flags.seed)));
    let mut is_last = false;
    while !is_last {
        // One more pass follows the last kill.
        is_last = killer.is_finished();
        let classify = |batch| feeders.classify(batch).timeout(PATIENCE).into_future();
        let mut answers = Vec::new();
        for answer in try_join_all(lesson.images.batches(BATCH).map(classify)).await? {
            let (digits, again) = answer?;
            answers.extend(digits.data.0);
            report.again += again;
        }
        report.wrong += differences(&answers, expected);
        report.passes += 1;
    }
    killer.await??;
    for classifier in &classifiers {
        classifier.call(ClassifierMsg::Process).timeout(PATIENCE).await?;
    }
    report.restarts = tree.children().await.iter().map(|child| child.epoch.0 - 1).sum();

    let linear = node.spawn(Linear::spec((lesson.coefficients, lesson.intercepts))).await?;
    report.wrong_in_rust = differences(&linear.classify(lesson.images).await?, expected);
    report.exact = report.wrong + report.wrong_in_rust == 0;
    node.stop().await;
    Ok(report)
}

/// Returns a script of this example, with the package `mobula` of this repository.
fn program(flags: &Flags, script: &str) -> Program {
    let own = Path::new("target/venv/bin/python3");
    let default = if own.exists() { own } else { Path::new("python3") };
    let repository = env!("CARGO_MANIFEST_DIR");
    Program::new(flags.python.as_deref().unwrap_or(default))
        .arg(format!("{repository}/examples/digits/{script}"))
        .env("PYTHONPATH", format!("{repository}/python"))
}

/// Kills one process after the other, whatever it is doing.
async fn kill(
    classifiers: Vec<ActorRef<ClassifierMsg>>,
    kills: u16,
    mut random: Rng,
) -> Result<(), Fault> {
    for _ in 0..kills {
        tokio::time::sleep(Duration::from_millis(random.next_u64() % LULL_MS)).await;
        let victim = &classifiers[random.next_u64() as usize % classifiers.len()];
        let process = victim.call(ClassifierMsg::Process).timeout(PATIENCE).await?;
        // An error means that it has just ended by itself.
        let _ = kill_process(Pid::from_raw(process).ok_or("a process has no id")?, Signal::KILL);
    }
    Ok(())
}

/// Counts the answers that are wrong, missing or surplus.
fn differences(answers: &[u8], expected: &[u8]) -> usize {
    let wrong = answers.iter().zip(expected).filter(|(answer, expected)| answer != expected);
    wrong.count() + answers.len().abs_diff(expected.len())
}

#[derive(Default, Serialize)]
struct Report {
    images: usize,
    accuracy: f64,
    processes: u8,
    kills: u16,
    restarts: u64,
    /// How often all images were classified.
    passes: u64,
    /// The batches that were lost with a process, and sent again.
    again: usize,
    wrong: usize,
    wrong_in_rust: usize,
    exact: bool,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { images, passes, processes, kills, restarts, again, .. } = self;
        writeln!(f, "{images} images, {passes} times over {processes} Python processes")?;
        writeln!(
            f,
            "  killed        {kills} times, {restarts} restarts, {again} batches sent again"
        )?;
        writeln!(f, "  accuracy      {:.1} % of unseen images", self.accuracy * 100.0)?;
        writeln!(f, "  in processes  {} answers differ from Python's alone", self.wrong)?;
        writeln!(f, "  in Rust       {} answers differ", self.wrong_in_rust)
    }
}
