//! Classes in Python as actors, called from Rust.

use std::time::{Duration, Instant};

use mobula::actors::Payload;
use mobula::prelude::*;
use mobula::process::Program;
use rivals_harness::{Outcome, Sample, Unit, median, python_with};
use rustix::process::{Pid, Signal, kill_process};
use tokio::task::JoinSet;

use super::Bench;

const IN_FLIGHT: u32 = 256;
const BATCHES_IN_FLIGHT: u32 = 4;
const BATCH_BYTES: usize = 1 << 20;
/// Longer than any restart takes.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
enum EchoMsg {
    Echo(String, Reply<String>),
    Turn(Array, Reply<Array>),
    Process(Reply<i32>),
}
mobula::protocol!(EchoMsg = "rivals.echo/1");

/// An array of numpy.
#[derive(Clone, Serialize, Deserialize)]
struct Array {
    dtype: String,
    shape: Vec<usize>,
    data: Payload,
}

struct Scale {
    calls: u32,
    calls_in_turn: u32,
    batches: u32,
    restarts: u32,
}

const FULL: Scale = Scale { calls: 256_000, calls_in_turn: 20_000, batches: 4_000, restarts: 9 };
const TINY: Scale = Scale { calls: 2_560, calls_in_turn: 100, batches: 40, restarts: 1 };

/// Measures our side in this process.
pub(super) async fn measure(bench: Bench, is_tiny: bool) -> Outcome<Sample> {
    let scale = if is_tiny { TINY } else { FULL };
    let node = Node::local();
    let program = Program::new(python_with("heavy", &["numpy"])?)
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/src/heavy/echo.py"))
        .env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../../python"));
    let spec = Supervisor::spec(Strategy::OneForOne).intensity(scale.restarts, PATIENCE);
    let tree = node.supervise(spec.child("echo", program.spec::<EchoMsg, _>(()))).await?;
    let echo = tree.child::<EchoMsg>("echo").ok_or("no such child")?;
    let sample = match bench {
        Bench::PythonCall => calls(&echo, IN_FLIGHT, scale.calls).await?,
        Bench::PythonCallSync => calls(&echo, 1, scale.calls_in_turn).await?,
        Bench::PythonBatch => batches(&echo, scale.batches).await?,
        _ => restart(&echo, scale.restarts).await?,
    };
    node.stop().await;
    Ok(sample)
}

/// So many callers, each with one call after the other, after a tenth of it to warm up.
async fn calls(echo: &ActorRef<EchoMsg>, callers: u32, count: u32) -> Outcome<Sample> {
    let round = |count| {
        in_flight(callers, count, echo, |echo| async move {
            let text = "x".repeat(64);
            let answer = echo.call(|reply| EchoMsg::Echo(text, reply)).timeout(PATIENCE).await?;
            if answer.len() == 64 { Ok(()) } else { Err("another text came back".into()) }
        })
    };
    round(count / 10).await?;
    let time = round(count).await?;
    Ok(Sample::new(f64::from(count) / time.as_secs_f64(), Unit::CallsPerSecond))
}

/// Arrays of 1 MiB there and back; each counts once.
async fn batches(echo: &ActorRef<EchoMsg>, count: u32) -> Outcome<Sample> {
    let data = Payload(vec![7; BATCH_BYTES].into());
    let batch = Array { dtype: "|u1".into(), shape: vec![BATCH_BYTES], data };
    let round = |count| {
        let batch = batch.clone();
        in_flight(BATCHES_IN_FLIGHT, count, echo, move |echo| {
            let batch = batch.clone();
            async move {
                let answer =
                    echo.call(|reply| EchoMsg::Turn(batch, reply)).timeout(PATIENCE).await?;
                let is_it = answer.data.0.len() == BATCH_BYTES && answer.data.0.last() == Some(&7);
                if is_it { Ok(()) } else { Err("another batch came back".into()) }
            }
        })
    };
    round(count / 10).await?;
    let time = round(count).await?;
    let bytes = BATCH_BYTES as f64 * f64::from(count);
    Ok(Sample::new(bytes / 1e9 / time.as_secs_f64(), Unit::GigabytesPerSecond))
}

/// Has `callers` tasks make `count` calls between them, and says how long they took.
async fn in_flight<F>(
    callers: u32,
    count: u32,
    echo: &ActorRef<EchoMsg>,
    call: impl Fn(ActorRef<EchoMsg>) -> F + Clone + Send + 'static,
) -> Outcome<Duration>
where
    F: Future<Output = Outcome<()>> + Send,
{
    let clock = Instant::now();
    let mut tasks = JoinSet::new();
    for _ in 0..callers {
        let (echo, call) = (echo.clone(), call.clone());
        tasks.spawn(async move {
            for _ in 0..count / callers {
                call(echo.clone()).await?;
            }
            Outcome::Ok(())
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(clock.elapsed())
}

/// From the kill to the next answer.
async fn restart(echo: &ActorRef<EchoMsg>, restarts: u32) -> Outcome<Sample> {
    let mut times = Vec::new();
    let mut process = echo.call(EchoMsg::Process).timeout(PATIENCE).await?;
    for _ in 0..restarts {
        let clock = Instant::now();
        kill_process(Pid::from_raw(process).ok_or("no process")?, Signal::KILL)?;
        process = loop {
            match echo.call(EchoMsg::Process).timeout(PATIENCE).await {
                Ok(next) if next != process => break next,
                Err(CallError::Rejected(Why::Stopped)) => return Err("it stays away".into()),
                // It had not ended yet, or took this call along.
                Ok(_) | Err(_) => {}
            }
        };
        times.push(clock.elapsed().as_secs_f64() * 1e3);
    }
    Ok(Sample::new(median(&mut times), Unit::Milliseconds))
}
