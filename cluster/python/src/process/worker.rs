//! The process of a worker for tasks and actors, which the node has either started or adopted from a template.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;

use mobula_actors::demand::{DeviceShare, Share};
use mobula_node::{Node, extension};
use mobula_resources::process::roster::{Listing, Purpose, Roster, Work};
use mobula_resources::process::{ChildProcess, ProcessGroup};
use parking_lot::Mutex;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, kill_process_group, waitid, waitpgid, waitpid,
};
use tokio::net::unix::pipe;
use tokio::runtime::Handle;

use super::launch::Launch;

/// The process of a worker. Dropping it kills the process and the processes that it has started.
#[derive(Debug)]
pub struct Worker {
    process: Process,
    handle: WorkerHandle,
}

/// Refers to a [`Worker`] without keeping it alive.
#[derive(Clone, Debug)]
pub struct WorkerHandle {
    pid: u32,
    group: Group,
    listing: Arc<Mutex<Option<Listing>>>,
}

#[derive(Debug)]
enum Process {
    Started(ChildProcess),
    Forked(Forked),
}

#[derive(Clone, Debug)]
enum Group {
    Started(ProcessGroup),
    Forked(Leader),
}

/// `None` once the process is collected, after which its id may be reused.
type Leader = Arc<Mutex<Option<Pid>>>;

#[derive(Debug)]
pub(super) struct Forked {
    pid: Pid,
    leader: Leader,
    /// It is readable once the process has ended.
    end: pipe::Receiver,
    /// The kernel kills the group when these are closed, and so also when the node is killed.
    _lifeline: (UnixStream, UnixStream),
}

impl Worker {
    /// Starts a process whose standard output is the first of the `streams`, and whose standard error is
    /// the second.
    ///
    /// # Errors
    /// Returns the error of the operating system, for example if the interpreter does not exist.
    pub async fn start(
        node: &Node,
        launch: &Launch,
        share: Share,
        devices: Vec<DeviceShare>,
        streams: [OwnedFd; 2],
    ) -> io::Result<Self> {
        let [socket, output] = streams;
        let mut command = launch.command();
        command.stdin(Stdio::null()).stdout(socket).stderr(output);
        let child = ChildProcess::start(extension::engine(node), command, share, devices).await?;
        let (pid, group) = (child.id(), Group::Started(child.group()));
        Ok(Self::listed(node, launch, pid, group, Process::Started(child)))
    }

    /// Returns a handle with which other tasks can watch and kill it.
    #[must_use]
    pub fn handle(&self) -> WorkerHandle {
        self.handle.clone()
    }

    /// Waits until the process has ended, and returns the rest of a sentence that says how. Returns `None` if
    /// the system cannot tell.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn explain_end(&mut self) -> Option<String> {
        let status = match &mut self.process {
            Process::Started(child) => child.wait().await.ok()?,
            Process::Forked(forked) => forked.wait().await.ok()?,
        };
        let mut listing = self.handle.listing.lock().take();
        listing.iter_mut().for_each(|listing| listing.note_end(status));
        let verdict = listing.and_then(|listing| listing.memory_verdict(status));
        Some(verdict.unwrap_or_else(|| format!("ended with {status}")))
    }

    pub(super) fn adopt(node: &Node, launch: &Launch, forked: Forked) -> Self {
        let pid = forked.pid.as_raw_nonzero().get().unsigned_abs();
        let group = Group::Forked(forked.leader.clone());
        Self::listed(node, launch, pid, group, Process::Forked(forked))
    }

    fn listed(node: &Node, launch: &Launch, pid: u32, group: Group, process: Process) -> Self {
        let roster = extension::engine(node).attached::<Roster>();
        let killed = group.clone();
        let listing = roster.list(pid, Some(launch.purpose()), Box::new(move || killed.kill()));
        let listing = Arc::new(Mutex::new(Some(listing)));
        Self { process, handle: WorkerHandle { pid, group, listing } }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.handle.listing.lock().take();
    }
}

impl WorkerHandle {
    /// Returns the id of the process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Kills the process and the processes that it has started.
    pub fn kill(&self) {
        self.group.kill();
    }

    /// Records what the process does from now on, and for whom.
    pub fn set_purpose(&self, work: Work, owner: &str) {
        if let Some(listing) = &*self.listing.lock() {
            listing.set_purpose(Purpose { work, owner: owner.to_owned() });
        }
    }

    /// Returns its group if that can be held to a limit of memory. A fork shares pages with its template, so
    /// it gets no task with such a limit.
    #[must_use]
    pub fn measured(&self) -> Option<&ProcessGroup> {
        match &self.group {
            Group::Started(group) => Some(group),
            Group::Forked(_) => None,
        }
    }
}

impl Group {
    fn kill(&self) {
        match self {
            Self::Started(group) => group.kill(),
            Self::Forked(leader) => leader.lock().iter().copied().for_each(kill),
        }
    }
}

impl Forked {
    /// Fails unless `pid` is a child of this process.
    pub(super) fn new(pid: Pid, _lifeline: (UnixStream, UnixStream)) -> io::Result<Self> {
        let end = mobula_platform::children::watch_exit(pid)?;
        let only_look = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(pid), only_look)?;
        let end = pipe::Receiver::from_owned_fd_unchecked(end)?;
        Ok(Self { pid, leader: Arc::new(Mutex::new(Some(pid))), end, _lifeline })
    }

    async fn wait(&self) -> io::Result<ExitStatus> {
        self.end.readable().await?;
        let pid = self.leader.lock().take().ok_or(io::ErrorKind::NotFound)?;
        kill(pid);
        let ended = waitpid(Some(pid), WaitOptions::empty());
        collect(pid);
        Ok(ExitStatus::from_raw(ended?.ok_or(io::ErrorKind::NotFound)?.1.as_raw()))
    }
}

impl Drop for Forked {
    fn drop(&mut self) {
        if let Some(pid) = self.leader.lock().take() {
            kill(pid);
            collect(pid);
        }
    }
}

fn kill(group: Pid) {
    // An error means that no process is left.
    let _ = kill_process_group(group, Signal::KILL);
}

/// Collects the children of this process in a killed group, which would otherwise stay as zombies.
fn collect(group: Pid) {
    if let (Ok(_), Ok(runtime)) = (waitpgid(group, WaitOptions::NOHANG), Handle::try_current()) {
        runtime.spawn_blocking(move || while waitpgid(group, WaitOptions::empty()).is_ok() {});
    }
}
