//! `mobula crash-test`, which runs a crash test for the Python process that has started it.
//!
//! That process describes the test, and then answers each frame on standard output with one on standard
//! input. A frame is MessagePack behind its length. `python/mobula/_durable/crash_test.py` is the other side.
//! Before an answer, it sends an empty frame for each crash point of its own, and learns whether it lives on.

use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use mobula_actors::Fault;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::codec::{Name, decode, decode_sent, encode_unbounded};
use crate::crash_test::plan::{CrashRun, Plan};
use crate::crash_test::script::{Action, Process};
use crate::crash_test::store::Crashing;
use crate::entity::input::{EntityError, Request};
use crate::host::Host;
use crate::service::Durable;
use crate::time::Millis;
use crate::workflow::format::{Amounts, Command, Signal};
use crate::workflow::protocol::WorkflowError;
use crate::workflow::python::entities::{ForeignEntity, ForeignMsg};
use crate::workflow::python::{Declared, Invocation, Source, Tester, add_hosts};

/// The attempts that begin together are spread over this many virtual milliseconds.
const SPREAD_MS: u8 = 8;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Test {
    declared: Vec<Declared>,
    kind: String,
    input: ByteBuf,
    budget: Amounts,
    script: Vec<(Millis, Scripted)>,
    seed: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
enum Scripted {
    Signal { name: String, value: ByteBuf },
    Cancel,
    Send { kind: String, key: String, invocation: Invocation },
    Wait,
}

/// What the test's process is sent besides the messages to a worker.
#[derive(Serialize)]
enum Report {
    Execution {
        output: Option<ByteBuf>,
        error: Option<String>,
        is_cancelled: bool,
        crash: Option<usize>,
        steps: Vec<String>,
        used: Amounts,
        states: Vec<(Name, ByteBuf)>,
    },
    Passed {
        points: usize,
    },
    Failed {
        why: String,
    },
}

/// The test's process, as one simulated process of a node sees it.
struct Parent {
    hosts: OnceLock<Vec<Weak<dyn Host>>>,
    /// Counts on through all executions, so that each has another order.
    draws: Arc<AtomicU64>,
    store: Arc<Crashing>,
}

/// Runs the test that standard input describes.
///
/// # Errors
/// Fails if that description cannot be read.
pub fn crash_test() -> Result<(), Fault> {
    let Test { declared, kind, input, budget, script, seed } = decode_sent(&receive()?)?;
    let mut plan = Plan::new(&kind, input);
    plan.budget = budget;
    for (at, scripted) in script {
        plan.script.push((at, scripted.action(&plan)?));
    }
    let draws = Arc::new(AtomicU64::new(seed.rotate_left(32)));
    plan.setups.push(Box::new(move |durable, store| host(durable, &declared, &draws, store)));
    let ended = plan.run(|run| tell(&Report::of(run)));
    tell(&ended.map_or_else(|why| Report::Failed { why }, |points| Report::Passed { points }))
}

impl Scripted {
    fn action(self, plan: &Plan) -> Result<Action, Fault> {
        Ok(match self {
            Self::Signal { name, value } => {
                plan.command(&Command::Signal(Signal::new(&name, value, None)))
            }
            Self::Cancel => plan.command(&Command::Cancel),
            Self::Send { kind, key, invocation } => {
                let message = encode_unbounded(&ForeignMsg::Tell(invocation))?;
                Action::Store(Name::checked(&kind, &key)?, message)
            }
            Self::Wait => Action::Wait,
        })
    }
}

impl Report {
    fn of(CrashRun { result, crash, steps, used, states, .. }: CrashRun<ByteBuf>) -> Self {
        let state = |(name, stored): (Name, Vec<u8>)| {
            Some((name, decode::<ForeignEntity>(&stored).ok()?.state?))
        };
        Self::Execution {
            error: result.as_ref().err().map(WorkflowError::to_string),
            is_cancelled: result == Err(WorkflowError::Cancelled),
            output: result.ok(),
            crash,
            steps,
            used,
            states: states.into_iter().filter_map(state).collect(),
        }
    }
}

impl Tester for Parent {
    fn exchange(&self, mut message: Vec<u8>) -> ByteBuf {
        loop {
            // The test's process closes the pipes when a check has failed, and nothing is left to do then.
            let answer = exchange(&message).unwrap_or_else(|_| std::process::exit(0));
            if !answer.is_empty() {
                return answer.into();
            }
            // These bytes are the numbers 0 and 1 in MessagePack.
            message = vec![self.store.pass_point().is_ok().into()];
        }
    }

    fn delay(&self) -> Duration {
        let draw = self.draws.fetch_add(1, Ordering::Relaxed);
        Duration::from_millis((blake3::hash(&draw.to_le_bytes()).as_bytes()[0] % SPREAD_MS).into())
    }

    fn ask<'a>(
        &'a self,
        entity: &'a Name,
        request: &'a Request,
    ) -> BoxFuture<'a, Result<ByteBuf, EntityError>> {
        Box::pin(async move {
            let hosts =
                Vec::from_iter(self.hosts.get().into_iter().flatten().flat_map(Weak::upgrade));
            // A crash drops this future.
            let process = Process { hosts: &hosts, has_crashed: &|| false };
            match process.call(entity, request).await {
                Ok(Some(answer)) => answer,
                Ok(None) => std::future::pending().await,
                Err(fault) => Err(EntityError::Invalid(fault.to_string())),
            }
        })
    }
}

fn host(
    durable: Durable,
    declared: &[Declared],
    draws: &Arc<AtomicU64>,
    store: &Arc<Crashing>,
) -> Durable {
    let parent =
        Arc::new(Parent { hosts: OnceLock::new(), draws: draws.clone(), store: store.clone() });
    let durable = add_hosts(durable, declared, Source::Tester(parent.clone()));
    parent.hosts.get_or_init(|| durable.hosts.iter().map(Arc::downgrade).collect());
    durable
}

fn tell(report: &Report) -> Result<(), Fault> {
    exchange(&encode_unbounded(report)?)?;
    Ok(())
}

fn exchange(message: &[u8]) -> io::Result<Vec<u8>> {
    let mut output = io::stdout().lock();
    output.write_all(&(message.len() as u32).to_le_bytes())?;
    output.write_all(message)?;
    output.flush()?;
    receive()
}

fn receive() -> io::Result<Vec<u8>> {
    let (mut input, mut length) = (io::stdin().lock(), [0; 4]);
    input.read_exact(&mut length)?;
    let mut frame = vec![0; u32::from_le_bytes(length) as usize];
    input.read_exact(&mut frame)?;
    Ok(frame)
}
