//! Child processes: what they inherit, how their exit is noticed, and how they end with their parent.
#![allow(unsafe_code)]

use std::io::{self, Write};
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use rustix::io::retry_on_intr;
use rustix::process::{Pid, Rlimit, WaitId, WaitIdOptions, waitid};

use crate::FORCE_VARIABLE;

/// The limit for open files that all versions of macOS accept.
pub const PORTABLE_FILES_MAX: u64 = 10_240;
/// How often a stopped child is checked, on systems that report it although only exits were asked for.
const STOPPED_INTERVAL: Duration = Duration::from_millis(50);

/// Kills a process group when this is dropped, which it also is when this process is killed.
///
/// The group is not known by its number then, so no other group can have taken its place.
#[derive(Debug)]
pub struct Lifeline {
    _ends: Vec<OwnedFd>,
}

impl Lifeline {
    /// On the portable side, this adds a shell to the group, which is a child of this process too. The
    /// caller collects its status with the statuses of the other processes in the group.
    ///
    /// If the system refuses to watch the group, `refused` gets the error, and the lifeline does nothing.
    ///
    /// # Errors
    /// Fails if no descriptor is free.
    pub fn new(group: Pid, refused: impl FnOnce(io::Error)) -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        if !crate::is_portable() {
            // Each socket watches the other, so it does not matter which one the kernel closes first.
            let (one, other) = std::os::unix::net::UnixStream::pair()?;
            let _ends = vec![one.into(), other.into()];
            _ends
                .iter()
                .try_for_each(|socket| kill_on_close(socket, group))
                .unwrap_or_else(refused);
            return Ok(Self { _ends });
        }
        let (watched, held) = io::pipe()?;
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", "read -r line; kill -s KILL 0", "mobula-lifeline"]).env_clear();
        shell.stdin(watched).stdout(Stdio::null()).stderr(Stdio::null());
        ignore_requests_to_end(&mut shell);
        shell.process_group(group.as_raw_nonzero().get()).spawn().map_or_else(refused, drop);
        Ok(Self { _ends: vec![held.into()] })
    }
}

/// Makes the child the leader of a new process group, on the same side of this crate as its parent.
///
/// Linux also kills it when the thread that starts it ends, which covers the time until it has a
/// [`Lifeline`].
pub fn prepare(command: &mut Command) {
    command.process_group(0);
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};

        let parent = getpid();
        let watch = move || {
            set_parent_process_death_signal(Some(Signal::KILL))?;
            if getppid() == Some(parent) { Ok(()) } else { Err(io::ErrorKind::NotConnected.into()) }
        };
        // SAFETY: the closure runs between `fork` and `exec`, and only makes system calls.
        unsafe { command.pre_exec(watch) };
        return;
    }
    command.envs(std::env::var_os(FORCE_VARIABLE).map(|value| (FORCE_VARIABLE, value)));
}

/// Keeps the child from inheriting descriptors from `first` on, and on Linux from gaining privileges.
pub fn confine(command: &mut Command, first: RawFd) {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        let confine = move || {
            let (last, flags) = (libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC);
            // SAFETY: the call takes only numbers. Linux before 5.11 does not know it, and leaves the
            // descriptors that were opened to be inherited.
            unsafe { libc::syscall(libc::SYS_close_range, first, last, flags) };
            Ok(rustix::thread::set_no_new_privs(true)?)
        };
        // SAFETY: the closure runs between `fork` and `exec`, and only makes system calls.
        unsafe { command.pre_exec(confine) };
        return;
    }
    let open = fs::read_dir("/dev/fd").into_iter().flatten().flatten();
    let last = open.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).max();
    let confine = move || {
        for number in first..=last.unwrap_or(first) {
            // SAFETY: the call takes only numbers, and fails for a descriptor that is not open.
            unsafe { libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC) };
        }
        Ok(())
    };
    // SAFETY: as above.
    unsafe { command.pre_exec(confine) };
}

/// Returns a descriptor that becomes readable when the child has exited. Its status is not collected.
///
/// The portable side needs a thread for each child.
pub fn watch_exit(child: Pid) -> io::Result<OwnedFd> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        return Ok(rustix::process::pidfd_open(child, rustix::process::PidfdFlags::empty())?);
    }
    let (exited, mut notice) = io::pipe()?;
    let wait = move || waitid(WaitId::Pid(child), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
    thread::Builder::new().name("mobula-waiter".into()).spawn(move || {
        while matches!(retry_on_intr(wait), Ok(Some(status)) if status.stopped()) {
            thread::sleep(STOPPED_INTERVAL);
        }
        notice.write_all(&[0])
    })?;
    Ok(exited.into())
}

/// Changes the limit for open files of a running child. The portable side cannot, and does nothing.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn limit_files(child: Pid, limit: Rlimit) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        rustix::process::prlimit(Some(child), rustix::process::Resource::Nofile, limit)?;
    }
    Ok(())
}

/// Makes the descendants that lose their parent during `work` children of this process.
///
/// # Errors
/// The portable side cannot adopt processes.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn adopt_during(work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        use rustix::process::{child_subreaper, getpid, set_child_subreaper};

        static ADOPTING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
        let _only_one = ADOPTING.lock();
        let before = child_subreaper()?;
        set_child_subreaper(Some(getpid()))?;
        let done = work();
        set_child_subreaper(before)?;
        return done;
    }
    Err(io::ErrorKind::Unsupported.into())
}

/// Has the kernel kill `group` when the other end of `socket` is closed.
#[cfg(target_os = "linux")]
fn kill_on_close(socket: &OwnedFd, group: Pid) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

    const F_SETSIG: libc::c_int = 10;
    let owner = -group.as_raw_nonzero().get();
    for (command, value) in [(F_SETSIG, libc::SIGKILL), (libc::F_SETOWN, owner)] {
        // SAFETY: both commands take a number, and the descriptor is open.
        if unsafe { libc::fcntl(socket.as_raw_fd(), command, value) } == -1 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(fcntl_setfl(socket, fcntl_getfl(socket)? | OFlags::from_bits_retain(libc::O_ASYNC as _))?)
}

/// The shell must outlast signals that ask its group to end, which the others in the group may ignore.
fn ignore_requests_to_end(shell: &mut Command) {
    let ignore = || {
        for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGTERM] {
            // SAFETY: this installs no handler.
            unsafe { libc::signal(signal, libc::SIG_IGN) };
        }
        Ok(())
    };
    // SAFETY: the closure runs between `fork` and `exec`, and only makes system calls.
    unsafe { shell.pre_exec(ignore) };
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::process::ExitStatusExt;

    use rustix::process::{Signal, kill_process_group};

    use super::*;

    #[test]
    fn a_group_that_ignores_sigterm_ends_with_its_lifeline() {
        let mut command = Command::new("sh");
        command.args(["-c", "trap '' TERM; (echo; sleep 30; echo survived) & wait"]);
        prepare(command.stdout(Stdio::piped()));
        let mut child = command.spawn().unwrap();
        let lifeline = Lifeline::new(Pid::from_child(&child), |why| panic!("{why}")).unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        kill_process_group(Pid::from_child(&child), Signal::TERM).unwrap();
        drop(lifeline);
        let ended = child.wait_with_output().unwrap();
        assert_eq!((ended.status.signal(), ended.stdout), (Some(libc::SIGKILL), Vec::new()));
    }
}
