//! Runs other programs, such as `ssh` and `kubectl`.

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::error::{Context, OperateError, Result};

/// Runs a command line with further arguments and the given input, and returns its output. Dropping
/// the future kills the process.
pub(crate) async fn output(command: &[String], more: &[&str], input: &[u8]) -> Result<String> {
    let (program, args) =
        command.split_first().ok_or_else(|| OperateError::new("the command is empty"))?;
    let mut command = Command::new(program);
    command.args(args).args(more).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().context(format!("cannot run {program}"))?;
    let stdin = child.stdin.take();
    // A program need not read its input. Only its exit status counts.
    let feed = async { stdin?.write_all(input).await.ok() };
    let (_, output) = tokio::join!(feed, child.wait_with_output());
    let output = output.context(program)?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(stderr.trim()).context(format!("{program} failed ({})", output.status));
    }
    Ok(String::from_utf8_lossy_owned(output.stdout))
}

pub(crate) fn strings(words: impl IntoIterator<Item = impl Into<String>>) -> Vec<String> {
    words.into_iter().map(Into::into).collect()
}

/// Returns an exit status as a shell reports it: 128 plus the number of the signal, if there was one.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    status.code().or_else(|| Some(128 + status.signal()?)).unwrap_or(1) as u8
}
