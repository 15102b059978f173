//! The life cycle of child processes, and the actors that run in them: one, or several in a
//! [shared](Program::shared) process.

use std::collections::HashMap;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::demand::{DeviceKind, DeviceShare, Share};
use mobula_actors::id::ActorId;
use mobula_actors::{Engine, Exit, Fault};
use parking_lot::{Mutex, MutexGuard};
use rustix::net::Shutdown;
use rustix::process::Signal;
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::activity;
use super::frames::JOIN;
use super::group::Group;
use super::launch::{Launched, Launcher};
use super::output::{Printed, log_lines};
use super::program::Program;
use super::running::ChildProcess;
use super::socket::Outbox;

/// How long what a process left on its socket and its output is waited for.
pub(super) const LEFTOVERS: Duration = Duration::from_secs(1);

/// The processes that more than one actor may enter.
#[derive(Default)]
pub(super) struct Workers {
    /// Locked while one starts, so that only one is started.
    shared: tokio::sync::Mutex<HashMap<Key, Arc<Worker>>>,
}

/// Actors for which this is the same share a process (PX-8).
type Key = (Arc<Program>, Vec<(DeviceKind, u32)>);

impl Workers {
    /// A process of `program` for an actor, and the socket that leads to it there.
    pub(super) async fn join(
        &self,
        engine: &Engine,
        program: &Arc<Program>,
        actor: ActorId,
        devices: Vec<DeviceShare>,
        share: Share,
    ) -> io::Result<(Arc<Worker>, UnixStream)> {
        let launcher = engine.attached::<Launcher>();
        if program.group.is_none() {
            let (launched, output, socket) = launcher.launch(program, devices, share).await?;
            let worker = Worker::new(engine, program, launched, output, Some(actor), None);
            worker.members().insert(actor, share.memory_bytes);
            return Ok((worker, socket));
        }
        let key = (program.clone(), devices.iter().map(|it| (it.kind, it.ordinal)).collect());
        let mut shared = self.shared.lock().await;
        if let Some(worker) = shared.get(&key) {
            let members = worker.members();
            if !members.is_closed {
                let socket = worker.admit(members, program, actor, share)?;
                return Ok((worker.clone(), socket));
            }
        }
        let (launched, output, member_sockets) = launcher.launch(program, devices, share).await?;
        let worker = Worker::new(engine, program, launched, output, None, Some(member_sockets));
        // If it has already ended, the actor reports its exit.
        let socket = worker.admit(worker.members(), program, actor, share).inspect_err(|_| {
            worker.signal(Signal::KILL);
        })?;
        shared.retain(|_, worker| !worker.members().is_closed);
        shared.insert(key, worker.clone());
        Ok((worker, socket))
    }
}

/// A child process.
pub(super) struct Worker {
    pub(super) pid: u32,
    group: Arc<Group>,
    members: Mutex<Members>,
    /// How a shared process gets the sockets of its members.
    member_sockets: Outbox,
    /// Its exit status and output, once it has ended.
    finished: watch::Receiver<Option<Finished>>,
}

#[derive(Default)]
struct Members {
    /// How much main memory each demands, 0 for no bound.
    memory: HashMap<ActorId, u64>,
    /// The most that they have demanded together.
    memory_most: u64,
    /// Nobody enters any more: the process ends.
    is_closed: bool,
    /// Why it was ended.
    cause: Option<Exit>,
}

/// How a process ended, and what it printed.
struct Finished {
    status: io::Result<ExitStatus>,
    printed: Printed,
}

impl Worker {
    /// A process of one actor, or a shared one with the socket that brings it the others.
    fn new(
        engine: &Engine,
        program: &Program,
        launched: Launched,
        output: pipe::Receiver,
        actor: Option<ActorId>,
        member_sockets: Option<UnixStream>,
    ) -> Arc<Self> {
        let (gone, finished) = watch::channel(None);
        let output = tokio::spawn(log_lines(output, actor, program.owner(), launched.pid));
        let mut process = ChildProcess::new(launched);
        process.enlist(engine.attached(), program.purpose.clone());
        let (pid, group, members) = (process.id(), process.group().0, Mutex::default());
        let worker =
            Arc::new(Self { pid, group, members, member_sockets: Outbox::default(), finished });
        tokio::spawn(worker.clone().run(process, output, member_sockets, gone));
        worker
    }

    /// Waits for the end of the process, and sees to it that nothing of it is left.
    async fn run(
        self: Arc<Self>,
        mut process: ChildProcess,
        output: JoinHandle<Printed>,
        member_sockets: Option<UnixStream>,
        gone: watch::Sender<Option<Finished>>,
    ) {
        let group = process.group();
        let ending = async {
            tokio::select! {
                () = process.ended() => {}
                () = group.exceeds(|| self.members().memory_most) => {
                    self.terminate(&Exit::OutOfMemory, Some(Signal::KILL));
                }
            }
            self.close(&mut self.members());
        };
        tokio::join!(ending, self.send_sockets(member_sockets));
        let status = process.wait().await;
        if let Some(verdict) =
            status.as_ref().ok().and_then(|status| process.memory_verdict(*status))
        {
            self.terminate(&Exit::Failed(Fault::new(format!("its process {verdict}"))), None);
        }
        let printed = timeout(LEFTOVERS, output).await.ok().and_then(Result::ok);
        gone.send_replace(Some(Finished { status, printed: printed.unwrap_or_default() }));
    }

    /// Sends the sockets of new members to a shared process until it accepts no more. The process
    /// ends when this socket is closed.
    async fn send_sockets(&self, member_sockets: Option<UnixStream>) {
        if let Some(member_sockets) = member_sockets {
            // An error says that it has ended.
            let _ = self.member_sockets.write(&member_sockets).await;
        }
    }

    /// Takes an actor in, with what it and its program demand for it, and gives back the socket that
    /// leads to it.
    fn admit(
        &self,
        mut members: MutexGuard<'_, Members>,
        program: &Program,
        actor: ActorId,
        share: Share,
    ) -> io::Result<UnixStream> {
        let (near, far) = std::os::unix::net::UnixStream::pair()?;
        near.set_nonblocking(true)?;
        let near = UnixStream::from_std(near)?;
        members.insert(actor, share.memory_bytes);
        let files = program.files.saturating_mul(members.memory.len() as u64);
        if let Err(error) = self.group.allow_files(files) {
            members.memory.remove(&actor);
            return Err(error);
        }
        self.member_sockets.push_with(JOIN, 0, &[], Arc::new(far.into()));
        Ok(near)
    }

    /// Lets an actor go that has ended, and says whether others stay. If not, the process ends.
    pub(super) fn leave(&self, actor: ActorId) -> bool {
        let mut members = self.members();
        members.memory.remove(&actor);
        if members.memory.is_empty() {
            self.close(&mut members);
        }
        !members.is_closed
    }

    /// Ends an actor in the process after its run has ended, and kills the process if no other
    /// actor remains.
    pub(super) fn stop_member(&self, actor: ActorId, socket: &UnixStream) {
        if self.leave(actor) {
            // The other side sees that nothing more comes. An error says that it has gone by itself.
            let _ = rustix::net::shutdown(socket, Shutdown::Write);
        } else {
            self.signal(Signal::KILL);
        }
    }

    /// Ends the process. `exit` applies to all of its actors, except those that have an exit of
    /// their own.
    pub(super) fn terminate(&self, exit: &Exit, signal: Option<Signal>) {
        let mut members = self.members();
        members.cause.get_or_insert_with(|| exit.clone());
        self.close(&mut members);
        drop(members);
        if let Some(signal) = signal {
            self.signal(signal);
        }
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.group.signal(signal);
    }

    /// The processor time that it has used, in hundredths of a second.
    pub(super) fn ticks(&self) -> u64 {
        self.group.leader().map_or_default(activity::ticks)
    }

    /// Returns when it is gone.
    pub(super) async fn gone(&self) {
        // An error means that the node is stopping.
        drop(self.finished.clone().wait_for(Option::is_some).await);
    }

    /// How it ended for an actor that has not said how, and the last line that it printed.
    pub(super) fn exit(&self) -> (Exit, String) {
        let cause = self.members().cause.clone();
        match &*self.finished.borrow() {
            None => {
                let refused =
                    || Exit::Failed(Fault::new("its process could not accept another actor"));
                (cause.unwrap_or_else(refused), String::new())
            }
            Some(finished) => {
                let exit = cause.unwrap_or_else(|| finished.exit());
                (exit, finished.printed.last_line.clone())
            }
        }
    }

    fn close(&self, members: &mut Members) {
        members.is_closed = true;
        self.member_sockets.close();
    }

    fn members(&self) -> MutexGuard<'_, Members> {
        self.members.lock()
    }
}

impl Members {
    fn insert(&mut self, actor: ActorId, memory_bytes: u64) {
        self.memory.insert(actor, memory_bytes);
        self.memory_most = self.memory_most.max(self.memory_bytes());
    }

    /// What they demand together; one without a demand has no bound, and so have all.
    fn memory_bytes(&self) -> u64 {
        let bound = |bytes: &u64| if *bytes == 0 { u64::MAX } else { *bytes };
        self.memory.values().map(bound).fold(0, u64::saturating_add)
    }
}

impl Finished {
    fn exit(&self) -> Exit {
        match &self.status {
            Ok(status) if self.printed.no_memory && !status.success() => Exit::OutOfMemory,
            Ok(status) => match (status.signal(), status.code()) {
                (Some(signal), _) => Exit::Signalled(signal),
                (None, code) => Exit::Exited(code.unwrap_or_default()),
            },
            Err(error) => {
                Exit::Failed(Fault::new(format!("cannot determine how its process ended: {error}")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_ran_out_of_memory_says_so_as_it_dies() {
        let ended = |status, no_memory| {
            let status = Ok(ExitStatus::from_raw(status));
            Finished { status, printed: Printed { no_memory, ..Printed::default() } }.exit()
        };
        assert_eq!(ended(6, true), Exit::OutOfMemory);
        assert_eq!(ended(6, false), Exit::Signalled(6));
        assert_eq!(ended(0, true), Exit::Exited(0));
    }

    #[test]
    fn members_have_the_memory_that_they_demand_together_and_no_bound_if_one_has_none() {
        let mut members = Members::default();
        let mut with = |number, bytes| {
            members.memory.insert(ActorId { origin: 1, number }, bytes);
            members.memory_bytes()
        };
        assert_eq!((with(1, 10), with(2, 20), with(3, 0)), (10, 30, u64::MAX));
    }
}
