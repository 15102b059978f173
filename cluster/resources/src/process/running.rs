//! A running child process, whatever it does: the process of an actor, a Python worker or a job.

use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use mobula_actors::demand::{DeviceShare, Share};
use mobula_actors::{Actor, Context, Engine, SpawnBoxed};
use rustix::process::Signal;
use tokio::net::unix::pipe;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::group::Group;
use super::launch::{Launched, Launcher};
use super::memory;
use super::output::{Printed, log_lines};
use super::program::Program;
use super::roster::{Listing, Purpose, Roster};
use super::visible::Naming;

/// How long the output of a process that has ended may stay open, because of the processes that left its
/// group.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// A child process that knows no protocol, together with the processes that it starts.
///
/// They have a process group of their own. All of them are killed when the first process ends, when this
/// is dropped, and when the node ends, even by SIGKILL.
///
/// # Examples
/// ```
/// use std::process::Command;
///
/// use mobula::prelude::*;
/// use mobula::process::ChildProcess;
///
/// async fn compile<A: Actor>(ctx: &Context<A>) -> std::io::Result<bool> {
///     let make = Command::new("make");
///     let mut child = ChildProcess::start(ctx.engine(), make, ctx.share(), ctx.devices()).await?;
///     Ok(child.wait().await?.success())
/// }
/// ```
pub struct ChildProcess {
    id: u32,
    group: ProcessGroup,
    /// `None` once its exit status has been collected.
    launched: Option<Launched>,
    /// The task that logs its output, if there is one.
    output: Option<JoinHandle<Printed>>,
    listing: Option<Listing>,
}

/// Refers to the processes of a [`ChildProcess`] without keeping them alive.
#[derive(Clone)]
pub struct ProcessGroup(pub(super) Arc<Group>);

impl ChildProcess {
    /// Starts `command` with the variables and the standard streams that it has.
    ///
    /// The processor time of `share` sets `OMP_NUM_THREADS` unless the command sets it. If
    /// `devices` has GPUs, the process sees only these GPUs. To limit memory, see
    /// [`ProcessGroup::exceeds`].
    ///
    /// # Errors
    /// Returns the error of the operating system, for example if the program does not exist.
    pub async fn start(
        engine: &Engine,
        command: Command,
        share: Share,
        devices: impl IntoIterator<Item = DeviceShare>,
    ) -> io::Result<Self> {
        let devices = (devices.into_iter().collect(), Naming::Numbers);
        engine.attached::<Launcher>().start(command, devices, share).await.map(Self::new)
    }

    /// Starts `program` with the cores and GPUs of an actor, and writes its output into the log of that
    /// actor. Only the arguments, the variables and the folder of the program apply.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub async fn for_actor<A: Actor>(program: &Program, ctx: &mut Context<A>) -> io::Result<Self> {
        let (output, written) = io::pipe()?;
        let output = pipe::Receiver::from_owned_fd(output.into())?;
        let mut command = program.command();
        command.stdout(written.try_clone()?).stderr(written);
        let devices = if program.chooses_gpus() { Vec::new() } else { ctx.devices() };
        let (engine, actor, share) = (ctx.engine().clone(), ctx.id(), ctx.share());
        let mut child = Self::start(&engine, command, share, devices).await?;
        child.enlist(engine.attached(), program.purpose.clone());
        let log = |launched: &Launched| {
            tokio::spawn(log_lines(output, Some(actor), program.owner(), launched.pid))
        };
        child.output = child.launched.as_ref().map(log);
        Ok(child)
    }

    /// Returns the last line that a process of [`for_actor`](Self::for_actor) has printed. Call it once,
    /// after the process has ended.
    pub async fn last_line(&mut self) -> Option<String> {
        let printed = tokio::time::timeout(OUTPUT_TIMEOUT, self.output.take()?).await.ok()?.ok()?;
        Some(printed.last_line).filter(|line| !line.is_empty())
    }

    /// Counts the process for its node from now on.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    pub fn enlist(&mut self, roster: Arc<Roster>, purpose: Option<Purpose>) {
        let group = self.group();
        self.listing = Some(roster.list(self.id, purpose, Box::new(move || group.kill())));
    }

    /// As [`Listing::memory_verdict`].
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    pub fn memory_verdict(&self, status: ExitStatus) -> Option<String> {
        self.listing.as_ref()?.memory_verdict(status)
    }

    /// Returns the process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.id
    }

    /// Returns a handle with which other tasks can watch and kill the processes.
    #[must_use]
    pub fn group(&self) -> ProcessGroup {
        self.group.clone()
    }

    /// Waits until the process has ended, kills the processes that it has left behind, and returns its
    /// status.
    ///
    /// # Errors
    /// Fails if the status has been returned before.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.ended().await;
        let mut launched = self.launched.take().ok_or(io::ErrorKind::NotFound)?;
        let status = self.group.0.reap(&mut launched.child)?;
        self.listing.iter_mut().for_each(|listing| listing.note_end(status));
        Ok(status)
    }

    pub(super) fn new(launched: Launched) -> Self {
        let group = ProcessGroup(Arc::new(Group::new(launched.pid)));
        Self {
            id: launched.child.id(),
            group,
            launched: Some(launched),
            output: None,
            listing: None,
        }
    }

    /// Also returns if the end cannot be detected, after which the process is killed.
    pub(super) async fn ended(&self) {
        if let Some(launched) = &self.launched {
            drop(launched.end.readable().await);
        }
    }
}

impl ProcessGroup {
    /// Kills all processes at once.
    pub fn kill(&self) {
        self.0.signal(Signal::KILL);
    }

    /// Asks all processes to end, with SIGTERM.
    pub fn terminate(&self) {
        self.0.signal(Signal::TERM);
    }

    /// Returns the private memory of the first process and all its descendants, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        self.0.leader().map_or(0, memory::resident_bytes)
    }

    /// Returns when the processes together use more private memory than `limit_bytes` says, which is
    /// asked before each sample. The limit 0 skips a sample, and `u64::MAX` ends the sampling.
    pub async fn exceeds(&self, limit_bytes: impl Fn() -> u64) {
        let mut headroom = Some(0);
        loop {
            tokio::time::sleep(memory::sample_interval(headroom.unwrap_or(0))).await;
            let (leader, limit) = (self.0.leader(), limit_bytes());
            let Some(leader) = leader.filter(|_| limit < u64::MAX) else {
                return std::future::pending().await;
            };
            let sample = tokio::task::spawn_blocking(move || memory::headroom(leader, limit));
            // Between `vfork` and `exec` memory is counted twice, so one sample is no proof.
            let before = std::mem::replace(&mut headroom, sample.await.unwrap_or(Some(0)));
            if limit > 0 && before.is_none() && headroom.is_none() {
                return;
            }
        }
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        let Some(mut launched) = self.launched.take() else { return };
        self.group.kill();
        let (Ok(runtime), group) = (Handle::try_current(), self.group()) else { return };
        // Otherwise the process stays as a zombie.
        runtime.spawn_boxed(async move {
            drop(launched.end.readable().await);
            drop(group.0.reap(&mut launched.child));
        });
    }
}

impl fmt::Debug for ChildProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ChildProcess").field(&self.id).finish()
    }
}

impl fmt::Debug for ProcessGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ProcessGroup").field(&self.0.leader()).finish()
    }
}
