//! Tasks in Rust beside tokio, and tasks and actors in Python beside Ray and others.

use std::path::PathBuf;
use std::time::Instant;

use clap::{Parser, ValueEnum};
use mobula_node::Node;
use mobula_tasks::{Tasks, TasksBuilder, TasksNode, task};
use rivals_harness::{Outcome, Rounds, Sample, Unit, Wanted, all_unless_named, name};
use rivals_harness::{isolated, mobula, python_with, samples_of};

const BATCHES: u64 = 300;
const BATCH_TASKS: u64 = 1_000;
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/task_benches.py");

/// Measures tasks, and prints one JSON object for each bench and side.
///
/// The benches in Python build the program `mobula`, unless MOBULA_BINARY names one.
#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    wanted: Wanted<Bench, Who>,
    /// A Python with cloudpickle, numpy, pandas, uvloop and the rivals. By default they are installed.
    #[arg(long, value_name = "FILE")]
    interpreter: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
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
    PythonAwaitedCall,
    #[value(name = "python_awaited_1MiB")]
    PythonAwaited1MiB,
    PythonGeneratorItems,
    PythonPutGet,
    PythonNestedTasks,
    PythonActorStart,
    PythonActorStartPandas,
    PythonActorRestart,
    PythonWaitLoop,
    PythonClusterTasks,
    PythonClusterCalls,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Who {
    Mobula,
    Tokio,
    Ray,
    Monarch,
    Xoscar,
    Dask,
    /// The `ProcessPoolExecutor` of Python's standard library.
    Executor,
    /// The copy and the sum alone, in one process.
    Numpy,
    /// Two processes and a `multiprocessing.Pipe`.
    Pipe,
}

impl Bench {
    fn is_in_rust(self) -> bool {
        matches!(self, Self::TaskNoop | Self::TaskPlaced)
    }
}

impl Who {
    fn runs(self, bench: Bench) -> bool {
        match self {
            Self::Mobula => true,
            Self::Tokio => bench == Bench::TaskNoop,
            Self::Ray => !bench.is_in_rust(),
            Self::Monarch | Self::Xoscar => {
                matches!(bench, Bench::PythonAwaitedCall | Bench::PythonAwaited1MiB)
            }
            Self::Dask => matches!(
                bench,
                Bench::PythonTaskNoop | Bench::PythonTaskRoundTrip | Bench::PythonFirstResult
            ),
            // For many short calls, its manual advises chunks, each of which is only one task.
            Self::Executor => {
                matches!(bench, Bench::PythonTaskRoundTrip | Bench::PythonFirstResult)
            }
            Self::Numpy => bench == Bench::PythonTask128MiB,
            Self::Pipe => bench == Bench::PythonCallRoundTrip,
        }
    }

    /// Rivals do not share packages, because some import what they find and then start more slowly.
    fn python(self) -> Outcome<PathBuf> {
        const UVLOOP: &str = "uvloop==0.24.0";
        match self {
            Self::Monarch => python_with("monarch", &["torchmonarch==0.7.0", UVLOOP]),
            Self::Xoscar => python_with("xoscar", &["xoscar==0.13.2", UVLOOP]),
            Self::Dask => python_with("dask", &["distributed"]),
            _ => python_with("tasks", &["ray==2.61.*", "cloudpickle", "numpy", "pandas", UVLOOP]),
        }
    }
}

task!(NOOP = noop(u64) -> u64, "rivals.noop/1");

async fn noop(n: u64) -> u64 {
    n
}

fn main() -> Outcome<()> {
    let Cli { wanted, interpreter } = Cli::parse();
    let (benches, sides) = (all_unless_named(wanted.only), all_unless_named(wanted.who));
    let rounds = Rounds { benches, sides, ours: &[Who::Mobula], rounds: wanted.rounds.into() };
    rounds.run(|who, bench| {
        if !who.runs(bench) {
            return Ok(Vec::new());
        }
        if !bench.is_in_rust() {
            return in_python(interpreter.clone(), who, bench);
        }
        let runtime = tokio::runtime::Runtime::new()?;
        Ok(vec![runtime.block_on(runtime.spawn(in_rust(who, bench)))??])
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
    let mut command = isolated(interpreter.map_or_else(|| who.python(), Ok)?);
    command.arg(SCRIPT).args([name(who), name(bench)]);
    if who == Who::Mobula {
        command.env("MOBULA_BINARY", mobula()?);
    }
    samples_of(command)
}
