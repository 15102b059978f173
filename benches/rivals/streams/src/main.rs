//! Streams beside a plain loop, Flink, Bytewax and Quix Streams. `../README.md` describes the method.

mod job;
mod keys;
mod load;
mod ours;
mod sides;
mod topic;

use std::path::{Path, PathBuf};

use clap::{Parser, Subcommand, ValueEnum};
use rivals_harness::{Outcome, Rounds, Sample, Unit, Wanted, all_unless_named};
use tokio::runtime::Runtime;

use crate::job::Run;
use crate::load::Load;

/// Measures streams. Set TMPDIR to a folder on the disk to be measured.
///
/// Flink needs a JDK of version 17 or later. The benches in Python build the program `mobula`, unless
/// MOBULA_BINARY names one.
#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    wanted: Wanted<Bench, Who>,
    /// Multiplies the numbers of events and keys, and the rate of live events (0.001 to 2).
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0)]
    scale: f64,
    #[command(subcommand)]
    child: Option<Child>,
}

#[derive(Subcommand)]
enum Child {
    /// Runs the stream over a file, in a process whose memory holds nothing else.
    #[command(hide = true)]
    File { input: PathBuf, disorder_ms: u64, folder: PathBuf },
    /// Joins a cluster until standard input is closed.
    #[command(hide = true)]
    Member { address: String, servers: String, disorder_ms: u64, key: PathBuf },
    /// Runs a side in Python beside the test broker.
    #[command(hide = true)]
    Topic { size: f64, folder: PathBuf, program: Vec<PathBuf> },
}

#[derive(Clone, Copy, ValueEnum)]
enum Bench {
    /// Five million events from a file, through sliding windows of 100,000 cards and 5,000 merchants.
    #[value(name = "stream_file")]
    File,
    /// The same from six partitions of the test broker.
    #[value(name = "stream_kafka")]
    Kafka,
    /// The same on three nodes, each in a process.
    #[value(name = "stream_kafka_3_nodes")]
    KafkaOnThreeNodes,
    /// A tenth of `stream_file`, in Python.
    #[value(name = "stream_python")]
    Python,
    /// 200,000 sorted events from one partition of the test broker, in Python.
    #[value(name = "stream_python_kafka")]
    PythonKafka,
    /// A declared window of a day for each of two million cards, from Python: the rate, and the peak memory
    /// for each card.
    #[value(name = "stream_keys")]
    Keys,
    /// From the producer to the sink at 50,000 events/s: the median (us) and the 99th percentile (ms).
    #[value(name = "stream_latency")]
    Latency,
    /// From `kill -9` of one of three nodes to the result of a later event, at that rate.
    #[value(name = "stream_recovery")]
    Recovery,
    /// The time and peak memory of `stream_file`; `alone` has a tenth of its keys and events.
    #[value(name = "stream_growth")]
    Growth,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Who {
    Mobula,
    Loop,
    Flink,
    Bytewax,
    Quix,
}

struct Loads {
    full: Load,
    tenth: Load,
    /// The events of `tenth`, in the order of their time.
    sorted: Load,
    /// Fewer sorted events, for the sides that read a topic in Python.
    topic: Load,
    live: Load,
}

fn main() -> Outcome<()> {
    let Flags { wanted, scale, child } = Flags::parse();
    match child {
        Some(Child::File { input, disorder_ms, folder }) => {
            let run = block_on(ours::file(&input, disorder_ms, &folder))?;
            println!("{}", serde_json::to_string(&run)?);
            Ok(())
        }
        Some(Child::Member { address, servers, disorder_ms, key }) => {
            block_on(ours::member(&address, &servers, disorder_ms, &key))
        }
        Some(Child::Topic { size, folder, program }) => {
            sides::beside_topic(size, &folder, &program)
        }
        None if (0.001..=2.0).contains(&scale) => measure(wanted, scale),
        None => Err("--scale must be between 0.001 and 2".into()),
    }
}

fn measure(Wanted { only, who, rounds }: Wanted<Bench, Who>, scale: f64) -> Outcome<()> {
    let (benches, sides) = (all_unless_named(only), all_unless_named(who));
    let loads = Loads {
        full: Load::shuffled(scale),
        tenth: Load::shuffled(scale / 10.0),
        sorted: Load::sorted(scale / 10.0),
        topic: Load::sorted(scale / 25.0),
        live: Load::live(scale),
    };
    Rounds { benches, sides, ours: &[Who::Mobula], rounds: rounds.into() }
        .run(|who, bench| turn(who, bench, &loads, tempfile::tempdir()?.path()))
}

fn turn(who: Who, bench: Bench, loads: &Loads, folder: &Path) -> Outcome<Vec<Sample>> {
    let Loads { full, tenth, sorted, topic, live } = loads;
    match (who, bench) {
        (Who::Mobula, Bench::File) => rate(full, noted("mobula", sides::mobula(full, folder)?)),
        (Who::Loop, Bench::File) => rate(full, job::plain_loop(full.file()?, full.disorder_ms)?),
        (Who::Flink, Bench::File) => rate(full, noted("flink", sides::flink(full, tenth, folder)?)),
        (Who::Mobula, Bench::Kafka) => rate(full, block_on(ours::kafka(full, 1, folder))?),
        (Who::Mobula, Bench::KafkaOnThreeNodes) => {
            rate(full, block_on(ours::kafka(full, 3, folder))?)
        }
        (Who::Mobula, Bench::Python) => rate(tenth, sides::mobula_in_python(tenth, folder)?),
        (Who::Bytewax, Bench::Python) => rate(tenth, sides::bytewax(sorted, folder)?),
        (Who::Mobula, Bench::PythonKafka) => rate(topic, sides::mobula_from_topic(topic, folder)?),
        (Who::Quix, Bench::PythonKafka) => rate(topic, sides::quix(topic, folder)?),
        (Who::Mobula, Bench::Keys) => keys::measure(sides::mobula_with_keys()?, full.scale, folder),
        (Who::Flink, Bench::Keys) => {
            keys::measure(sides::flink_with_keys(folder)?, full.scale, folder)
        }
        (Who::Mobula, Bench::Latency) => block_on(ours::latency(live, folder)),
        (Who::Mobula, Bench::Recovery) => block_on(ours::recovery(live, folder)),
        (Who::Mobula, Bench::Growth) => growth(tenth, full),
        _ => Ok(Vec::new()),
    }
}

fn rate(load: &Load, run: Run) -> Outcome<Vec<Sample>> {
    load.check(run.output)?;
    Ok(vec![Sample::new(load.events as f64 / run.seconds, Unit::EventsPerSecond)])
}

/// Tells how many checkpoints a side has taken, so that a reader sees whether all have done the same.
fn noted(side: &str, run: Run) -> Run {
    if let Some(checkpoints) = run.checkpoints {
        eprintln!("{side}: {checkpoints} checkpoints in {:.1} s", run.seconds);
    }
    run
}

fn growth(small: &Load, large: &Load) -> Outcome<Vec<Sample>> {
    let checked_run = |load: &Load| {
        let run = sides::mobula(load, tempfile::tempdir()?.path())?;
        load.check(run.output).map(|()| run)
    };
    let (small, large) = (checked_run(small)?, checked_run(large)?);
    let beside = |small, large, unit| Sample { alone: Some(small), ..Sample::new(large, unit) };
    let (least, most) = small.peak_bytes.zip(large.peak_bytes).ok_or("this bench needs Linux")?;
    Ok(vec![
        beside(small.seconds * 1e3, large.seconds * 1e3, Unit::Milliseconds),
        beside(least, most, Unit::Bytes),
    ])
}

fn block_on<T>(work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    Runtime::new()?.block_on(work)
}
