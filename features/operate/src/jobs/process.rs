//! The process of a job and its working directory.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join, try_join};
use mobula_actors::Fault;
use mobula_actors::demand::{DeviceShare, Share};
use mobula_environments::{EnvError, Environment, Installed, Loan, Python};
use mobula_node::{Node, extension};
use mobula_platform::files::{PrivateFolder, private_folder};
use mobula_platform::usage;
use mobula_resources::process::ChildProcess;
use mobula_resources::process::roster::Roster;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use tokio::sync::mpsc::Sender;
use tokio::time::timeout;

use super::leftovers::Files;
use super::protocol::{INTERRUPTED, JobSpec, Stream, TRANSFER_TIMEOUT};
use super::service::Jobs;
use crate::launch::subprocess::exit_code;

const CHUNK_BYTES: usize = 16 << 10;
/// The pause after a short read, in which small writes accumulate into one chunk.
const COALESCE: Duration = Duration::from_millis(10);
/// How long a job has between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const END_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) type Output = (Stream, Vec<u8>);

/// One attempt of a job, with its files in place.
pub(super) struct Prepared {
    id: String,
    command: Vec<String>,
    dir: PrivateFolder,
    environment: Environment,
    share: Share,
    devices: Vec<DeviceShare>,
}

/// Why an attempt has no exit status.
pub(super) enum Failure {
    /// Another attempt would fail in the same way.
    Permanent(String),
    Other(Fault),
}

/// Creates a working directory with the files of the job.
pub(super) async fn prepare(spec: &JobSpec, devices: Vec<DeviceShare>) -> Result<Prepared, Fault> {
    let private = || Permissions::from_mode(0o700);
    let dir = private_folder("mobula-job-")?;
    let mut files = spec.files.clone();
    let environment = Environment::take_from(&mut files).await?;
    for (name, content) in &files {
        let file = dir.path().join(Path::new(name).file_name().unwrap_or_default());
        let bytes = content.get().timeout(TRANSFER_TIMEOUT).await?;
        let write =
            move || fs::write(&file, bytes).and_then(|()| fs::set_permissions(&file, private()));
        tokio::task::spawn_blocking(write).await??;
    }
    Ok(Prepared {
        id: spec.token.job_id(),
        command: spec.command.clone(),
        dir,
        environment,
        share: (&spec.demand).into(),
        devices,
    })
}

impl Prepared {
    /// Installs the environment, runs the program and returns its exit status. The program gets SIGTERM
    /// when `output` is closed or the node stops. Dropping the future kills it.
    pub(super) async fn run(self, node: Node, output: Sender<Output>) -> Result<u8, Failure> {
        let mut is_stopping = Jobs::of(&node).map_err(Failure::Other)?.is_stopping.subscribe();
        let mut stop = std::pin::pin!(async {
            tokio::select! {
                () = output.closed() => {}
                _ = is_stopping.wait_for(|is_stopping| *is_stopping) => {}
            }
        });
        let installed = tokio::select! {
            biased;
            () = &mut stop => return Err(Failure::Other(Fault::new(INTERRUPTED))),
            installed = self.environment.install(&node, Some(self.dir.path())) => installed,
        };
        match installed {
            Ok(it) => self.execute(&node, &it, &output, stop).await.map_err(Failure::Other),
            Err(EnvError::Invalid(why)) => Err(Failure::Permanent(why)),
            Err(other) => Err(Failure::Other(other.into())),
        }
    }

    async fn execute(
        &self,
        node: &Node,
        installed: &Installed,
        output: &Sender<Output>,
        stop: impl Future<Output = ()>,
    ) -> Result<u8, Fault> {
        let (program, args) =
            self.command.split_first().ok_or_else(|| Fault::new("the job has no program"))?;
        let mut command = Command::new(program);
        // With these variables, a job that starts a node would take the identity of this node.
        let inherited =
            std::env::vars_os().filter(|(name, _)| !name.to_string_lossy().starts_with("MOBULA_"));
        command
            .args(args)
            .current_dir(self.dir.path())
            .env_clear()
            .envs(inherited)
            .envs(installed.path());
        installed.apply(&mut command);
        let _loan = self.offer_node(node, &mut command)?;
        let ((stdout, written), (stderr, complained)) = (io::pipe()?, io::pipe()?);
        command.stdin(Stdio::null()).stdout(written).stderr(complained);
        let before = Files::below(self.dir.path()).await;
        let started =
            ChildProcess::start(extension::engine(node), command, self.share, self.devices.clone());
        let mut child = match started.await {
            Ok(child) => child,
            Err(error) => {
                let (status, line) = not_started(program, &error);
                output.send((Stream::Stderr, line.into())).await?;
                return Ok(status);
            }
        };
        child.enlist(extension::engine(node).attached(), None);
        extension::engine(node).attached::<Roster>().note_job(child.id(), self.id.clone());
        let (stdout, stderr) =
            (forward(stdout, Stream::Stdout, output), forward(stderr, Stream::Stderr, output));
        let status = wait(&mut child, try_join(stdout, stderr), stop).await?;
        if let Some(verdict) = child.memory_verdict(status) {
            output.send((Stream::Stderr, format!("mobula: the job {verdict}\n").into())).await?;
        }
        if let Some(warning) = Files::below(self.dir.path()).await.warning_since(&before) {
            output.send((Stream::Stderr, warning.into())).await?;
        }
        Ok(exit_code(status))
    }

    /// Lets `mobula.init()` in the job use this node, and give its tasks the environment of the job.
    fn offer_node(&self, node: &Node, command: &mut Command) -> io::Result<Option<Loan>> {
        let Some(python) = node.extension::<Python>() else { return Ok(None) };
        let Some(socket) = python.socket.get() else { return Ok(None) };
        // The output of a job is a pipe, and would otherwise appear only at its end.
        command.env("MOBULA_SOCKET", socket).env("PYTHONUNBUFFERED", "1");
        let loan = (!self.environment.is_empty())
            .then(|| python.lend(self.environment.clone()))
            .transpose()?;
        command.envs(loan.iter().map(|loan| ("MOBULA_ENV_ID", &loan.id)));
        Ok(loan)
    }
}

/// Waits for the end of a job and of its output. A job that was told to `stop` has not finished, whatever its
/// status.
async fn wait(
    child: &mut ChildProcess,
    forwarded: impl Future<Output = Result<((), ()), Fault>>,
    stop: impl Future<Output = ()>,
) -> Result<ExitStatus, Fault> {
    let (forwarded, leader) = (forwarded.shared(), child.id().cast_signed());
    tokio::select! {
        biased;
        ended = try_join(async { Ok(child.wait().await?) }, forwarded.clone()) => return Ok(ended?.0),
        () = stop => {}
    }
    let processes = usage::sample().with_descendants(leader);
    child.group().terminate();
    // A shell ends at once, and collecting its status would kill the programs that it has started.
    let all_ended = async {
        let is_alive = |pid: &i32| usage::sample().private_bytes(*pid).is_some_and(|it| it > 0);
        while processes.iter().any(is_alive) {
            tokio::time::sleep(END_POLL_INTERVAL).await;
        }
    };
    drop(timeout(STOP_TIMEOUT, join(forwarded, all_ended).then(|_| child.wait())).await);
    Err(Fault::new(INTERRUPTED))
}

/// Returns the exit status that a shell would have, and a line for the output.
fn not_started(program: &str, error: &io::Error) -> (u8, String) {
    let (status, remedy) = match error.kind() {
        ErrorKind::NotFound => (127, "install it on the nodes, or send it as ./NAME"),
        _ => (126, "a script needs its interpreter, as in `python app.py`"),
    };
    (status, format!("mobula: {program}: {error}; {remedy}\n"))
}

async fn forward(
    pipe: io::PipeReader,
    stream: Stream,
    output: &Sender<Output>,
) -> Result<(), Fault> {
    let mut pipe = Receiver::from_owned_fd(pipe.into())?;
    let mut buffer = vec![0; CHUNK_BYTES];
    while let length @ 1.. = pipe.read(&mut buffer).await? {
        // This fails for a job that has been cancelled, which must still be able to write.
        let _ = output.send((stream, buffer[..length].to_vec())).await;
        if length < CHUNK_BYTES {
            tokio::time::sleep(COALESCE).await;
        }
    }
    Ok(())
}
