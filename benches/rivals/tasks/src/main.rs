//! Tasks in Rust beside tokio, and tasks in Python beside Ray.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use clap::{Parser, Subcommand, ValueEnum};
use mobula_node::Node;
use mobula_tasks::command::{PythonArgs, python};
use mobula_tasks::{Tasks, TasksBuilder, TasksNode, task};
use rivals_harness::{
    Outcome, Rounds, Sample, Unit, Wanted, all_unless_named, name, python_with, samples_of,
};

const BATCHES: u64 = 300;
const BATCH_TASKS: u64 = 1_000;

/// Measures tasks, and prints one JSON object for each bench and side.
#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    wanted: Wanted<Bench, Who>,
    /// A Python with ray, numpy and cloudpickle. By default they are installed.
    #[arg(long, value_name = "FILE")]
    interpreter: Option<PathBuf>,
    #[command(subcommand)]
    role: Option<Role>,
}

#[derive(Subcommand)]
enum Role {
    /// The node of the Python package, as in the command `mobula`.
    #[command(hide = true)]
    Python(PythonArgs),
}

#[derive(Clone, Copy, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Bench {
    TaskNoop,
    TaskPlaced,
    PythonTaskNoop,
    PythonActorCalls,
    #[value(name = "python_task_128MiB")]
    PythonTask128MiB,
    PythonFirstResult,
    PythonCallRoundTrip,
    PythonTaskRoundTrip,
    PythonGeneratorItems,
    PythonPutGet,
    PythonNestedTasks,
    PythonActorStart,
    PythonWaitLoop,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Who {
    Mobula,
    Tokio,
    Ray,
    /// The copy and the sum alone, in one process.
    Numpy,
    /// Two processes and a `multiprocessing.Pipe`.
    Pipe,
}

task!(NOOP = noop(u64) -> u64, "rivals.noop/1");

async fn noop(n: u64) -> u64 {
    n
}

fn main() -> Outcome<()> {
    let Cli { wanted, interpreter, role } = Cli::parse();
    if let Some(Role::Python(args)) = role {
        return python(&args).map(drop).map_err(|why| why.to_string().into());
    }
    let (benches, sides) = (all_unless_named(wanted.only), all_unless_named(wanted.who));
    let rounds = Rounds { benches, sides, ours: &[Who::Mobula], rounds: wanted.rounds.into() };
    rounds.run(|who, bench| match (bench, who) {
        (Bench::TaskNoop, Who::Mobula | Who::Tokio) | (Bench::TaskPlaced, Who::Mobula) => {
            let runtime = tokio::runtime::Runtime::new()?;
            Ok(vec![runtime.block_on(runtime.spawn(in_rust(who, bench)))??])
        }
        (Bench::TaskNoop | Bench::TaskPlaced, _) => Ok(Vec::new()),
        (_, Who::Mobula | Who::Ray)
        | (Bench::PythonTask128MiB, Who::Numpy)
        | (Bench::PythonCallRoundTrip, Who::Pipe) => in_python(interpreter.clone(), who, bench),
        _ => Ok(Vec::new()),
    })
}

async fn in_rust(who: Who, bench: Bench) -> Outcome<Sample> {
    let node = Node::builder().tasks(Tasks::new().host(NOOP)).start().await?;
    match (who, bench) {
        (Who::Tokio, _) => rate(|n| tokio::spawn(noop(n))).await,
        (_, Bench::TaskPlaced) => rate(|n| node.run(NOOP, (n,)).anywhere()).await,
        _ => rate(|n| node.run(NOOP, (n,)).here()).await,
    }
}

async fn rate<E, F: Future<Output = Result<u64, E>>>(start: impl Fn(u64) -> F) -> Outcome<Sample> {
    let began = Instant::now();
    for _ in 0..BATCHES {
        let batch: Vec<F> = (0..BATCH_TASKS).map(&start).collect();
        for (n, task) in (0..).zip(batch) {
            if task.await.ok() != Some(n) {
                return Err("a task returned a wrong result".into());
            }
        }
    }
    let tasks = (BATCHES * BATCH_TASKS) as f64;
    Ok(Sample::new(tasks / began.elapsed().as_secs_f64(), Unit::TasksPerSecond))
}

fn in_python(interpreter: Option<PathBuf>, who: Who, bench: Bench) -> Outcome<Vec<Sample>> {
    let install = || python_with("tasks", &["ray>=2,<3", "numpy", "cloudpickle"]);
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut command = Command::new(interpreter.map_or_else(install, Ok)?);
    command.arg(folder.join("task_benches.py")).args([name(who), name(bench)]);
    command.env("PYTHONPATH", folder.join("../../../python"));
    command.env("MOBULA_BINARY", std::env::current_exe()?);
    samples_of(command)
}
