//! The processes that run the Python code of a stream. `python/mobula/_streams/worker.py` is the other side.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::{DEADLINE_MAX, Payload, Reply, protocol};
use mobula_durable::python::App;
use mobula_environments::{ActorProcess, IMPORT_TIMEOUT, Launch, Work};
use mobula_node::{Node, WeakNode};
use mobula_platform::files::private_folder;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::SetOnce;

use crate::error::Halt;
use crate::limits::{DEADLINE_DEFAULT, STOP_TIMEOUT};
use crate::steps::Scope;
use crate::steps::watch::{Stopwatch, missed, pause_for};
use crate::time::{Millis, within};

/// The code of a stream, whose functions and classes are known by number.
pub(super) struct Code {
    pub(super) origin: Origin,
    stream: String,
    launch: Launch,
    node: SetOnce<WeakNode>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Origin {
    /// An app, and the name under which it declares the stream.
    App(App, String),
    /// What a script has pickled.
    Script(Payload),
}

/// Dropping it ends the process.
pub(super) struct Process {
    process: ActorProcess<ProcessMsg>,
    stream: String,
    /// The process maps this file, and notes in it what it is handling.
    cursor: File,
    /// How long it may take for one event, if the stream limits that.
    deadline: Option<Duration>,
    has_hung: AtomicBool,
    /// Whether it has answered its last call.
    is_idle: AtomicBool,
}

/// What a process is handling, or was when it failed.
#[derive(PartialEq, Eq)]
pub(super) enum Doing {
    Event(usize),
    Timer(Millis, String),
    /// It reads or stores the state of this key.
    State(String),
}

#[derive(Serialize, Deserialize)]
enum ProcessMsg {
    Load {
        origin: Origin,
        cursor: PathBuf,
        reply: Reply<()>,
    },
    /// Calls a method of a function or a stage. `values` are lines of JSON, and `details` is a JSON object.
    Work {
        number: usize,
        method: String,
        values: Payload,
        details: Payload,
        reply: Reply<Answer>,
    },
}
protocol!(ProcessMsg = "mobula.streams.worker/1", cold);

#[derive(Serialize, Deserialize)]
struct Answer {
    /// The lines of the result, or why the stream is stuck.
    lines: Result<Payload, String>,
    printed: Payload,
}

impl Code {
    pub(super) fn new(interpreter: &Path, stream: &str, origin: Origin) -> Arc<Self> {
        let launch = Launch::new(interpreter, "mobula._streams.worker", Work::Stream, stream);
        Arc::new(Self { origin, stream: stream.to_owned(), launch, node: SetOnce::new() })
    }

    /// Names the node that starts the processes and finds the services.
    pub(super) fn run_on(&self, node: &Node) {
        // The first node stays.
        let _ = self.node.set(node.downgrade());
    }

    pub(super) async fn node(&self) -> Result<Node, Halt> {
        self.node.wait().await.upgrade().ok_or_else(|| Halt::Transient("the node has ended".into()))
    }

    /// Returns the process of a reader or a worker. It is never replaced, since it has their state.
    pub(super) async fn process(&self, scope: &mut Scope) -> Result<Arc<Process>, Halt> {
        if let Some(process) = scope.process.as_ref().and_then(|kept| kept.downcast_ref()) {
            return Ok(Arc::clone(process));
        }
        let mut process = self.start().await?;
        process.deadline = scope.deadline;
        let process = Arc::new(process);
        scope.process = Some(Box::new(process.clone()));
        Ok(process)
    }

    pub(super) async fn start(&self) -> Result<Process, Halt> {
        // The file needs a name only until the process has opened it.
        let folder = private_folder("mobula-cursor-").map_err(not_started)?;
        let path = folder.path().join("cursor");
        let cursor = File::create_new(&path).map_err(not_started)?;
        let process = Process {
            process: self.spawn().await?,
            stream: self.stream.clone(),
            cursor,
            deadline: None,
            has_hung: AtomicBool::new(false),
            is_idle: AtomicBool::new(false),
        };
        let origin = self.origin.clone();
        let load =
            process.process.actor().call(|reply| ProcessMsg::Load { origin, cursor: path, reply });
        match load.timeout(IMPORT_TIMEOUT).await {
            Ok(()) => {
                process.is_idle.store(true, Ordering::Relaxed);
                Ok(process)
            }
            Err(error) => {
                let why = process.process.explain(error).await;
                Err(Halt::Crashed {
                    reason: format!("Python cannot load its code: {why}"),
                    event: None,
                })
            }
        }
    }

    async fn spawn(&self) -> Result<ActorProcess<ProcessMsg>, Halt> {
        let node = self.node().await?;
        let program = self.launch.clone().with_socket_of(&node).await.program();
        ActorProcess::start(&node, program, ()).await.map_err(not_started)
    }
}

impl Process {
    /// Returns the lines of the answer. The end of the process is a crash without an event.
    pub(super) async fn call(
        &self,
        number: usize,
        method: &str,
        values: Vec<u8>,
        details: &impl Serialize,
    ) -> Result<Vec<Bytes>, Halt> {
        let (values, details) = (Payload(values.into()), Payload(encode(details)));
        let work =
            |reply| ProcessMsg::Work { number, method: method.into(), values, details, reply };
        self.is_idle.store(false, Ordering::Relaxed);
        let Answer { lines, printed } = match self
            .within_deadline(self.process.actor().call(work).timeout(DEADLINE_MAX).into_future())
            .await?
        {
            Ok(answer) => answer,
            Err(error) => {
                let reason = format!("Python has crashed: {}", self.process.explain(error).await);
                return Err(Halt::Crashed { reason, event: None });
            }
        };
        self.is_idle.store(true, Ordering::Relaxed);
        self.show(&printed.0);
        // Events outlive the call, and the process has few segments of shared memory.
        let all = Bytes::copy_from_slice(&lines.map_err(Halt::stuck)?.0);
        let lines = str::from_utf8(&all).map_err(malformed)?.split_terminator('\n');
        Ok(lines.map(|line| all.slice_ref(line.as_bytes())).collect())
    }

    pub(super) fn has_hung(&self) -> bool {
        self.has_hung.load(Ordering::Relaxed)
    }

    /// `python/mobula/_streams/cursor.py` describes the file.
    pub(super) fn doing(&self) -> Option<Doing> {
        let mut bytes = [0; 16 + 256];
        self.cursor.read_exact_at(&mut bytes, 0).ok()?;
        let (event, rest) = bytes.split_first_chunk()?;
        let (time, key) = rest.split_first_chunk()?;
        let key = String::from_utf8_lossy(key.split(|byte| *byte == 0).next()?);
        match i64::from_ne_bytes(*event) {
            -3 => Some(Doing::State(key.into())),
            -2 => Some(Doing::Timer(Millis::from_ne_bytes(*time), key.into())),
            index => index.try_into().ok().map(Doing::Event),
        }
    }

    /// Gives a call up when the process has been doing the same for too long.
    async fn within_deadline<T>(&self, call: impl Future<Output = T>) -> Result<T, Halt> {
        let (mut call, mut stopwatch) = (pin!(call), Stopwatch::new());
        let deadline = self.deadline.unwrap_or(DEADLINE_DEFAULT);
        // A view always has a limit, since readers must not be able to hold the stream up for good.
        let is_limited =
            |doing: &Doing| self.deadline.is_some() || matches!(doing, Doing::State(_));
        while stopwatch.elapsed() < deadline {
            if let Some(answer) = within(pause_for(deadline), &mut call).await {
                return Ok(answer);
            }
            stopwatch.look(self.doing().filter(is_limited), pause_for(deadline));
        }
        self.has_hung.store(true, Ordering::Relaxed);
        self.process.actor().kill();
        Err(Halt::stuck(missed(deadline)))
    }

    fn show(&self, printed: &[u8]) {
        // A closed terminal must not stop the stream.
        let _ = std::io::stdout().write_all(printed);
        for line in String::from_utf8_lossy(printed).lines() {
            tracing::info!(target: "mobula::output", owner = self.stream, "{line}");
        }
    }
}

impl Drop for Process {
    /// An idle process may end by itself, since killing it would count as its failure.
    fn drop(&mut self) {
        let process = self.process.clone();
        let runtime = Handle::try_current().ok().filter(|_| *self.is_idle.get_mut());
        let Some(runtime) = runtime else { return process.actor().kill() };
        process.actor().stop();
        runtime.spawn(async move {
            if within(STOP_TIMEOUT, process.ended()).await.is_none() {
                process.actor().kill();
            }
        });
    }
}

/// Puts each JSON value on a line of its own.
pub(super) fn as_lines<'a>(values: impl IntoIterator<Item = &'a Bytes>) -> Vec<u8> {
    let mut lines = Vec::new();
    for value in values {
        lines.extend_from_slice(value);
        lines.push(b'\n');
    }
    lines
}

pub(super) fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("texts, numbers and their lists are JSON").into()
}

pub(super) fn decode<'a, T: Deserialize<'a>>(line: &'a [u8]) -> Result<T, Halt> {
    serde_json::from_slice(line).map_err(malformed)
}

pub(super) fn malformed(why: impl ToString) -> Halt {
    let why = why.to_string();
    Halt::stuck(format!(
        "Python's answer cannot be read: {why}: use the same version of the package and of `mobula`"
    ))
}

fn not_started(why: impl ToString) -> Halt {
    Halt::Transient(format!("its Python process has not started: {}", why.to_string()))
}
