//! A child process and the processes that it starts, which end together. Processes that leave its
//! process group are on their own.

use std::io;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use mobula_actors::SpawnBoxed;
use mobula_platform::children;
use parking_lot::Mutex;
use rustix::process::{
    Pid, Resource, Rlimit, Signal, WaitOptions, getrlimit, kill_process_group, waitpgid,
};
use tokio::runtime::Handle;
use tokio::time::interval;

/// How often killed processes are looked for that take a while to end.
const COLLECT_INTERVAL: Duration = Duration::from_millis(20);
/// How many times, about a minute in all.
const COLLECTIONS_MAX: usize = 3_000;

/// A process and the processes that it started, unless they left its group.
pub(super) struct Group(Mutex<Option<Pid>>);

impl Group {
    pub(super) fn new(leader: Pid) -> Self {
        Self(Mutex::new(Some(leader)))
    }

    pub(super) fn signal(&self, signal: Signal) {
        // The lock keeps the process ID from being reused meanwhile.
        if let Some(leader) = *self.0.lock() {
            // An error means that no process is left.
            let _ = kill_process_group(leader, signal);
        }
    }

    /// Lets the leader open so many files, or what the node itself may if that is less.
    pub(super) fn allow_files(&self, amount: u64) -> io::Result<()> {
        let Some(leader) = self.leader() else { return Ok(()) };
        let maximum = getrlimit(Resource::Nofile).maximum;
        let current = maximum.map_or(amount, |maximum| maximum.min(amount));
        children::limit_files(leader, Rlimit { current: Some(current), maximum })
    }

    /// Kills the remaining processes of the group, and collects the exit status of the leader,
    /// which has ended. Until then its process ID is not reused, and afterwards it is no longer
    /// used here, except for processes that still have it as their group.
    pub(super) fn reap(&self, leader: &mut Child) -> io::Result<ExitStatus> {
        self.signal(Signal::KILL);
        let group = self.0.lock().take();
        let status = leader.wait();
        if let Some(group) = group.filter(|group| !collect_ended(*group)) {
            Handle::current().spawn_boxed(collect(group));
        }
        status
    }

    /// Returns a copy, so that no caller can take another lock while it holds this one.
    pub(super) fn leader(&self) -> Option<Pid> {
        *self.0.lock()
    }
}

/// A process that has just started. It is killed with its group unless somebody [takes](Self::take) it.
pub(super) struct Started {
    pub(super) pid: Pid,
    child: Option<Child>,
}

impl Started {
    pub(super) fn new(child: Child) -> Self {
        Self { pid: Pid::from_child(&child), child: Some(child) }
    }

    /// The process, which the caller takes care of from here on.
    pub(super) fn take(mut self) -> Option<Child> {
        self.child.take()
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        // Errors mean that it has ended.
        let _ = kill_process_group(self.pid, Signal::KILL);
        let _ = child.wait();
        while waitpgid(self.pid, WaitOptions::empty()).is_ok() {}
    }
}

/// Collects the processes of a killed group that have become children of this process. That happens if
/// it is process 1 of a container: nobody else would do it, and they would count as processes for ever.
async fn collect(group: Pid) {
    let mut again = interval(COLLECT_INTERVAL);
    for _ in 0..COLLECTIONS_MAX {
        again.tick().await;
        if collect_ended(group) {
            return;
        }
    }
}

/// Collects the processes that have ended, and says whether these were all.
fn collect_ended(group: Pid) -> bool {
    loop {
        match waitpgid(group, WaitOptions::NOHANG) {
            Ok(Some(_)) => {}
            Ok(None) => return false,
            // This process has no child in the group.
            Err(_) => return true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::running::ProcessGroup;

    /// The limit of a shared process is behind a lock whose holders lock the group.
    #[tokio::test]
    async fn the_group_is_not_locked_while_its_memory_limit_is_read() {
        let group = std::sync::Arc::new(Group::new(rustix::process::getpid()));
        let (watched, (sender, mut was_locked)) =
            (ProcessGroup(group.clone()), tokio::sync::mpsc::unbounded_channel());
        let limit = || {
            sender.send(group.0.is_locked()).unwrap();
            u64::MAX
        };
        tokio::select! {
            () = watched.exceeds(limit) => panic!("there is no limit"),
            was_locked = was_locked.recv() => assert_eq!(was_locked, Some(false)),
        }
    }
}
