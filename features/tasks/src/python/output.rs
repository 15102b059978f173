//! Forwards what C code, subprocesses and crash handlers write to the descriptors of a worker.
//!
//! The node reads this pipe, because the worker cannot do so after a crash or while C code holds
//! its interpreter lock.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::ActorRef;
use mobula_actors::id::ActorId;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::unix::pipe::Receiver;

use crate::failures::Failure;
use crate::protocol::JobMsg;

/// The worker writes this before the name of its next task; see `output.py`.
const NAME_MARKER: &str = "\0mobula task ";
/// Longer lines are split.
const LINE_BYTES_MAX: u64 = 16 << 10;
/// Output starts with the descriptor on which the driver shows it.
const STDERR: char = '2';
/// The number of lines that are kept for the report of a failure, and the bytes of each.
const KEPT_LINES_MAX: usize = 20;
const KEPT_LINE_BYTES_MAX: usize = 500;

/// The way from a worker to the terminal of its driver. Clones refer to the same terminal.
#[derive(Clone)]
pub(super) struct Terminal {
    job: ActorRef<JobMsg>,
    recent: Arc<Mutex<Recent>>,
}

struct Recent {
    task: String,
    /// The actor whose log gets the lines too.
    actor: Option<ActorId>,
    /// What was printed since the last task ended.
    lines: VecDeque<String>,
}

impl Terminal {
    pub(super) fn new(job: ActorRef<JobMsg>) -> Self {
        let recent = Recent { task: "worker".into(), actor: None, lines: VecDeque::new() };
        Self { job, recent: Arc::new(Mutex::new(recent)) }
    }

    /// Sends each line to the driver with the name of its task, until the pipe ends.
    pub(super) async fn forward(self, pipe: Receiver, pid: u32) {
        let mut pipe = BufReader::new(pipe);
        while let Some(line) = next_line(&mut pipe).await {
            let (text, next_task) = line.split_once(NAME_MARKER).unzip();
            if text != Some("") {
                let (task, text) = (self.recent.lock().task.clone(), text.unwrap_or(&line));
                self.show(format!("{STDERR}[{task} pid={pid}] {text}\n").into()).await;
            }
            if let Some(task) = next_task {
                self.recent.lock().task = task.to_owned();
            }
        }
    }

    /// Returns when the driver has the text.
    pub(super) async fn show(&self, text: Bytes) {
        self.keep(text.get(1..text.len().min(KEPT_LINE_BYTES_MAX)).unwrap_or_default());
        let actor = self.recent.lock().actor;
        if let Some(actor) = actor {
            let line = String::from_utf8_lossy(text.get(1..).unwrap_or_default());
            tracing::info!(target: "mobula::output", %actor, "{}", line.trim_end());
        }
        // A task does not fail for lost output.
        let _ = self.job.call(|shown| JobMsg::Output(text, shown)).await;
    }

    pub(super) fn log_as(&self, actor: ActorId) {
        self.recent.lock().actor = Some(actor);
    }

    pub(super) fn task_ended(&self) {
        self.recent.lock().lines.clear();
    }

    /// Describes a failure of the task that the worker has started last.
    pub(super) fn failure(&self, error: String) -> Failure {
        let Recent { task, lines, .. } = &mut *self.recent.lock();
        let output = lines.make_contiguous().join("\n");
        Failure { task: task.clone(), error, traceback: String::new(), output }
    }

    fn keep(&self, line: &[u8]) {
        let lines = &mut self.recent.lock().lines;
        if lines.len() == KEPT_LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(String::from_utf8_lossy(line).trim_end().to_owned());
    }
}

async fn next_line(pipe: &mut BufReader<Receiver>) -> Option<String> {
    let mut line = Vec::new();
    let length = pipe.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await.ok()?;
    (length > 0).then(|| String::from_utf8_lossy(&line).trim_end_matches('\n').to_owned())
}
