//! Forwards what C code, subprocesses and crash handlers write to the descriptors of a worker.
//!
//! The node reads this pipe, because the worker cannot do so after a crash or while C code holds
//! its interpreter lock.

use bytes::Bytes;
use mobula_actors::ActorRef;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::ChildStderr;

use crate::protocol::JobMsg;

/// The worker writes this before the name of its next task; see `output.py`.
const NAME_MARKER: &str = "\0mobula task ";
/// Longer lines are split.
const LINE_BYTES_MAX: u64 = 16 << 10;
/// Output starts with the descriptor on which the driver shows it.
const STDERR: char = '2';

/// Sends each line to the driver with the name of its task, until the pipe ends.
pub(super) async fn forward(pipe: ChildStderr, pid: u32, job: ActorRef<JobMsg>) {
    let (mut pipe, mut task) = (BufReader::new(pipe), "worker".to_owned());
    while let Some(line) = next_line(&mut pipe).await {
        let (text, next_task) = line.split_once(NAME_MARKER).unzip();
        if text != Some("") {
            let text = text.unwrap_or(&line);
            show(&job, format!("{STDERR}[{task} pid={pid}] {text}\n").into()).await;
        }
        task = next_task.map_or(task, str::to_owned);
    }
}

/// Returns when the driver has the text.
pub(super) async fn show(job: &ActorRef<JobMsg>, text: Bytes) {
    // A task does not fail for lost output.
    let _ = job.call(|shown| JobMsg::Output(text, shown)).await;
}

async fn next_line(pipe: &mut BufReader<ChildStderr>) -> Option<String> {
    let mut line = Vec::new();
    let length = pipe.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await.ok()?;
    (length > 0).then(|| String::from_utf8_lossy(&line).trim_end_matches('\n').to_owned())
}
