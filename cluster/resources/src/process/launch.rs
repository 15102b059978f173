//! Starts child processes with restricted resources.
//!
//! Every child process has its own process group. Linux kills it when the thread that started it
//! ends (PX-5), so a dedicated thread does that, and lives as long as the engine of the node. A
//! lifeline kills its whole process group when the node ends.
//!
//! The process of an actor also has one end of a socket as descriptor 3. It inherits no other
//! descriptor, cannot gain privileges, and has resource limits.

use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use mobula_actors::demand::{DeviceShare, Share};
use mobula_platform::children::{self, Lifeline, PORTABLE_FILES_MAX};
use parking_lot::Mutex;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::sync::oneshot;

use super::group::Started;
use super::program::Program;
use super::visible::{self, Naming};

/// Where a child finds its end of the socket, and the variable that says so.
const SOCKET: RawFd = 3;
pub(super) const SOCKET_VARIABLE: &str = "MOBULA_FD";
/// The same for a shared process, whose socket brings those of its actors.
pub(super) const SHARED_SOCKET_VARIABLE: &str = "MOBULA_DOOR_FD";

/// A process that runs.
pub(super) struct Launched {
    pub(super) child: Child,
    pub(super) pid: Pid,
    /// Readable once the process has ended.
    pub(super) end: AsyncFd<OwnedFd>,
    _lifeline: Lifeline,
}

/// The thread that starts processes. It begins with the first of them.
#[derive(Default)]
pub(super) struct Launcher(Mutex<Option<Sender<LaunchRequest>>>);

struct LaunchRequest {
    command: Command,
    /// The devices that the process is to see, if it is not to see all.
    devices: (Vec<DeviceShare>, Naming),
    started: oneshot::Sender<io::Result<Started>>,
}

impl Launcher {
    /// Starts a process of `program`. Returns it with its output and the socket that leads to it.
    pub(super) async fn launch(
        &self,
        program: &Program,
        devices: Vec<DeviceShare>,
        share: Share,
    ) -> io::Result<(Launched, pipe::Receiver, UnixStream)> {
        if is_unserved() {
            let text = "this process was itself started as an actor: its program must call";
            return Err(io::Error::other(format!(
                "{text} `mobula::process::serve` first in `main`"
            )));
        }
        let (near, far) = std::os::unix::net::UnixStream::pair()?;
        near.set_nonblocking(true)?;
        let near = UnixStream::from_std(near)?;
        let (output, written) = io::pipe()?;
        let output = pipe::Receiver::from_owned_fd(output.into())?;
        let mut command = program.command();
        command.stdout(written.try_clone()?).stderr(written);
        let variable =
            if program.group.is_some() { SHARED_SOCKET_VARIABLE } else { SOCKET_VARIABLE };
        command.env(variable, SOCKET.to_string());
        confine(&mut command, far.into(), limits(program));
        let share = if program.group.is_none() { share } else { Share::default() };
        let devices = if program.chooses_gpus() { Vec::new() } else { devices };
        Ok((self.start(command, (devices, Naming::Uuids), share).await?, output, near))
    }

    /// Starts any command in a process group that ends with the node.
    pub(super) async fn start(
        &self,
        mut command: Command,
        devices: (Vec<DeviceShare>, Naming),
        share: Share,
    ) -> io::Result<Launched> {
        size_thread_pools(&mut command, share);
        children::prepare(&mut command);
        let (started, starting) = oneshot::channel();
        let gone = |_| io::Error::other("the thread that starts processes has ended");
        self.requests()?.send(LaunchRequest { command, devices, started }).map_err(|_| gone(()))?;
        let started = starting.await.map_err(|_| gone(()))??;
        let pid = started.pid;
        let end = readable(children::watch_exit(pid)?)?;
        let lifeline = Lifeline::new(pid, |error| {
            tracing::debug!(target: "mobula::process", %error, "what this process starts can outlive a killed node");
        })?;
        let child = started.take().ok_or(io::ErrorKind::NotFound)?;
        Ok(Launched { child, pid, end, _lifeline: lifeline })
    }

    fn requests(&self) -> io::Result<Sender<LaunchRequest>> {
        let mut requests = self.0.lock();
        if let Some(requests) = &*requests {
            return Ok(requests.clone());
        }
        let (sender, receiver) = channel();
        thread::Builder::new().name("mobula-launcher".into()).spawn(move || serve(&receiver))?;
        Ok(requests.insert(sender).clone())
    }
}

/// A descriptor that is waited for.
#[allow(unsafe_code)]
fn readable(descriptor: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an `OwnedFd` stays open, and refers to the same file, until it is dropped.
    Ok(unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) }?)
}

/// Starts one process after the other until the engine is gone.
fn serve(requests: &Receiver<LaunchRequest>) {
    for LaunchRequest { mut command, devices: (devices, naming), started } in requests {
        keep_statuses();
        command.envs(visible::variables(&devices, naming));
        let child = command.spawn().map(Started::new);
        // It has the child's ends of the socket and the pipe.
        drop(command);
        // The process ends here if nobody waits for it any more.
        drop(started.send(child));
    }
}

/// Makes the system keep exit statuses until they are read. It discards them if this program ignores
/// `SIGCHLD`, which a program inherits from its parent.
#[allow(unsafe_code)]
fn keep_statuses() {
    // SAFETY: zeros are a valid `sigaction`, the pointers are valid or null, and no handler is replaced,
    // since an ignored signal has none.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGCHLD, std::ptr::null(), &raw mut action);
        if action.sa_sigaction == libc::SIG_IGN {
            action.sa_sigaction = libc::SIG_DFL;
            libc::sigaction(libc::SIGCHLD, &raw const action, std::ptr::null_mut());
        }
    }
}

/// Sizes the thread pools of OpenMP and BLAS by the demand; by default they have a thread for each core of the host.
fn size_thread_pools(command: &mut Command, share: Share) {
    const THREADS: &str = "OMP_NUM_THREADS";
    if share.cpu_milli > 0 && command.get_envs().all(|(name, _)| name != THREADS) {
        command.env(THREADS, share.cpu_milli.div_ceil(1_000).to_string());
    }
}

/// Returns the resource limits of a process. A shared process gets its limit for descriptors with its actors.
fn limits(program: &Program) -> Vec<(Resource, Rlimit)> {
    // What the node itself may not have it cannot give.
    let allowed = |resource, limit: u64| {
        getrlimit(resource).maximum.map_or(limit, |maximum| maximum.min(limit))
    };
    let no_core_dumps = (Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
    let files = match program.group {
        None => program.files,
        // There, the limit of a running process cannot be raised.
        Some(_) if mobula_platform::is_portable() => PORTABLE_FILES_MAX.max(program.files),
        Some(_) => return vec![no_core_dumps],
    };
    // Libraries that need more descriptors raise the limit themselves.
    let files = Rlimit {
        current: Some(allowed(Resource::Nofile, files)),
        maximum: getrlimit(Resource::Nofile).maximum,
    };
    vec![no_core_dumps, (Resource::Nofile, files)]
}

/// Has the new process give up what it is not to have, before it becomes another program.
#[allow(unsafe_code)]
fn confine(command: &mut Command, socket: OwnedFd, limits: Vec<(Resource, Rlimit)>) {
    children::confine(command, SOCKET + 1);
    let confine = move || {
        for &(resource, limit) in &limits {
            setrlimit(resource, limit)?;
        }
        if socket.as_raw_fd() != SOCKET {
            // SAFETY: whatever has this number here belongs to the node's side of a process that is
            // about to become another program: nothing in it is used any more.
            let mut third = ManuallyDrop::new(unsafe { OwnedFd::from_raw_fd(SOCKET) });
            rustix::io::dup2(&socket, &mut third)?;
        }
        rustix::io::fcntl_setfd(keep(SOCKET), rustix::io::FdFlags::empty())?;
        Ok(())
    };
    // SAFETY: the closure runs between `fork` and `exec`. It makes system calls and nothing else: it
    // takes no lock, and what it owns was allocated before and is not freed.
    unsafe { command.pre_exec(confine) };
}

/// A descriptor that is open for the rest of this process's life.
#[allow(unsafe_code)]
fn keep(descriptor: RawFd) -> std::os::fd::BorrowedFd<'static> {
    // SAFETY: its callers have just opened it or inherited it, and it is never closed.
    unsafe { std::os::fd::BorrowedFd::borrow_raw(descriptor) }
}

/// Whether this process was started as an actor but did not call `serve`: a child of it would do
/// the same.
fn is_unserved() -> bool {
    [SOCKET_VARIABLE, SHARED_SOCKET_VARIABLE].into_iter().filter_map(named).any(|number| {
        let flags = rustix::io::fcntl_getfd(keep(number));
        flags.is_ok_and(|flags| !flags.contains(rustix::io::FdFlags::CLOEXEC))
    })
}

/// The number of the socket that a variable names. It may have come from a parent that was a child
/// process itself: then there is none.
fn named(variable: &str) -> Option<RawFd> {
    let number = std::env::var(variable).ok()?.parse().ok()?;
    rustix::net::sockopt::socket_type(keep(number)).ok().map(|_| number)
}

/// This process's own end of the socket that `variable` names, if it was started with one.
#[allow(unsafe_code)]
pub(super) fn inherited(variable: &str) -> Option<std::os::unix::net::UnixStream> {
    let number = named(variable)?;
    // SAFETY: the variable says that the descriptor was opened for this program, and it is a socket.
    let socket = unsafe { OwnedFd::from_raw_fd(number) };
    // Else the programs that it starts would keep its node from seeing its end. They are few.
    let _ = rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC);
    Some(socket.into())
}
