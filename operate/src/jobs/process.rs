//! The process of a job and its working directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use mobula_actors::Fault;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Command;
use tokio::sync::mpsc::Sender;

use super::protocol::{JobSpec, Stream, TRANSFER_TIMEOUT};
use crate::launch::subprocess::exit_code;

const CHUNK_BYTES: usize = 16 << 10;
/// The pause after a short read, in which small writes accumulate into one chunk.
const COALESCE: Duration = Duration::from_millis(10);

/// Runs its arguments, and kills their process group when its standard input is closed. That also
/// happens if the node is killed, so no process of a job is left behind.
const WRAPPER: &str =
    r#"exec 3<&0; ({ read -r _ <&3; kill -KILL 0; } >/dev/null 2>&1 &); exec "$@" </dev/null 3<&-"#;

pub(super) type Output = (Stream, Vec<u8>);

/// Creates a working directory with the files of the job.
pub(super) async fn prepare(spec: &JobSpec) -> Result<TempDir, Fault> {
    let private = || Permissions::from_mode(0o700);
    let dir = tempfile::Builder::new().prefix("mobula-job-").permissions(private()).tempdir()?;
    for (name, content) in &spec.files {
        let file = dir.path().join(Path::new(name).file_name().unwrap_or_default());
        let bytes = content.get().within(TRANSFER_TIMEOUT).await?;
        let write =
            move || fs::write(&file, bytes).and_then(|()| fs::set_permissions(&file, private()));
        tokio::task::spawn_blocking(write).await??;
    }
    Ok(dir)
}

/// Runs the program and returns its exit status. Dropping the future kills it.
pub(super) async fn run(spec: &JobSpec, dir: TempDir, output: Sender<Output>) -> Result<u8, Fault> {
    let mut child = command(spec).current_dir(dir.path()).spawn()?;
    let stdout = forward(child.stdout.take(), Stream::Stdout, &output);
    let stderr = forward(child.stderr.take(), Stream::Stderr, &output);
    let exited = async {
        let _lifeline = child.stdin.take();
        Ok(child.wait().await?)
    };
    let (status, (), ()) = tokio::try_join!(exited, stdout, stderr)?;
    Ok(exit_code(status))
}

fn command(spec: &JobSpec) -> Command {
    // With these variables, a job that starts a node would take the identity of this one.
    let env =
        std::env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("MOBULA_"));
    let mut command = Command::new("sh");
    command.args(["-c", WRAPPER, "mobula"]).args(&spec.command).env_clear().envs(env);
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

async fn forward(
    pipe: Option<impl AsyncRead + Unpin>,
    stream: Stream,
    output: &Sender<Output>,
) -> Result<(), Fault> {
    let Some(mut pipe) = pipe else { return Ok(()) };
    let mut buffer = vec![0; CHUNK_BYTES];
    while let length @ 1.. = pipe.read(&mut buffer).await? {
        output.send((stream, buffer[..length].to_vec())).await?;
        if length < CHUNK_BYTES {
            tokio::time::sleep(COALESCE).await;
        }
    }
    Ok(())
}
