//! Supervises an actor in a child process from its first frame to its end, and reports the exit.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::id::ActorId;
use mobula_actors::{Exit, Fault};
use rustix::process::Signal;
use tokio::net::UnixStream;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::activity::{Activity, BEAT};
use super::frames::{PING, ProtocolError};
use super::link::Link;
use super::program::Program;
use super::reader::Reader;
use super::worker::{LEFTOVERS, Worker};

/// Intervals that a process has to end after its last report, or after a signal.
const BEATS_TO_END: u32 = 3;

/// How far a child has come.
#[derive(Clone, Debug)]
pub(super) enum Stage {
    Connecting,
    Greeted,
    Ready,
    /// The process is gone, or the actor has left it.
    Over(Exit),
}

/// Hands a state over: its number, the state, and what to do when it is held.
pub(super) type Keep = Box<dyn Fn(u64, Bytes, Box<dyn FnOnce() + Send>) + Send + Sync>;

pub(super) struct Watchdog {
    pub(super) actor: ActorId,
    pub(super) program: Arc<Program>,
    pub(super) link: Arc<Link>,
    pub(super) worker: Arc<Worker>,
    pub(super) stage: watch::Sender<Stage>,
    pub(super) keep: Keep,
    /// Ends the run.
    pub(super) end: Box<dyn Fn(Exit) + Send + Sync>,
    /// Resolves when the run has ended on the node.
    pub(super) run: oneshot::Receiver<!>,
}

/// The reported exit of an actor, or a protocol violation.
type LastReport = Result<Option<Exit>, ProtocolError>;

impl Watchdog {
    /// Returns when the actor has left its process, which has also ended if no other actor remains
    /// (PX-1).
    pub(super) async fn run(mut self, socket: UnixStream) {
        let socket = Arc::new(socket);
        let (link, writing) = (self.link.clone(), socket.clone());
        let writing = tokio::spawn(async move { link.out.write(&writing).await });
        let reader = Reader::new(
            self.actor,
            self.link.clone(),
            self.stage.clone(),
            self.keep,
            &self.program,
        );
        let mut reading = tokio::spawn(reader.read_frames(socket.clone()));

        let mut liveness = LivenessCheck {
            actor: self.actor,
            worker: &self.worker,
            link: &self.link,
            program: &self.program,
            stage: &self.stage,
            heard: 0,
            activity: Activity::default(),
            cause: None,
        };
        let mut word = liveness.watch(&mut reading, &mut self.run, &socket).await;
        // The node has killed the process of a run that had ended.
        let was_dismissed = self.run.is_terminated();
        if word.is_none() {
            word = rest(&mut reading).await;
        }
        writing.abort();
        // It is over once its end of the socket is closed.
        let _ = writing.await;
        drop(socket);
        let said = liveness.cause.take().or_else(|| word.and_then(reported_exit));
        let exit = said.unwrap_or_else(|| liveness.process_exit());
        tracing::debug!(target: "mobula::process", actor = %self.actor, %exit, "the actor has left its process");
        // The crash report of the actor is not among the lines of its owner.
        if let (
            Some(owner),
            Exit::Signalled(_) | Exit::Exited(_) | Exit::Hung(_) | Exit::OutOfMemory,
        ) = (self.program.owner(), &exit)
            && !was_dismissed
        {
            tracing::warn!(target: "mobula::process", actor = %self.actor, owner, "a worker has failed: {exit}");
        }
        self.link.end();
        self.stage.send_replace(Stage::Over(exit.clone()));
        (self.end)(exit);
    }
}

/// The likely mistake if a shared process does not respond.
const UNSERVED: &str = "a shared program must call `mobula::process::serve` first in `main`";
/// The likely mistake if a process ends successfully without connecting.
const SILENT: &str =
    "it did not connect to its node: call `mobula::process::serve` first in `main`";

/// A program that ends before it connects has usually printed the reason.
fn why_not_started(exit: Exit, why: Option<&str>, last_line: &str) -> Exit {
    let last_line = Some(last_line).filter(|line| !line.is_empty());
    let why: Vec<_> = why.into_iter().chain(last_line).collect();
    match exit {
        Exit::Exited(_) if !why.is_empty() => {
            Exit::Failed(Fault::new(format!("{exit}: {}", why.join(": "))))
        }
        exit => exit,
    }
}

/// Reads what the child sent before it ended.
async fn rest(reading: &mut JoinHandle<LastReport>) -> Option<LastReport> {
    if let Ok(said) = timeout(LEFTOVERS, &mut *reading).await {
        return said.ok();
    }
    // A process that left the group holds the socket.
    reading.abort();
    reading.await.ok()
}

/// Checks that an actor in a running process responds.
struct LivenessCheck<'a> {
    actor: ActorId,
    worker: &'a Worker,
    link: &'a Link,
    program: &'a Program,
    stage: &'a watch::Sender<Stage>,
    heard: u64,
    activity: Activity,
    /// Why its process was ended.
    cause: Option<Exit>,
}

impl LivenessCheck<'_> {
    /// Pings the child, and returns when the process has ended, or the actor has left a process in
    /// which others remain.
    async fn watch(
        &mut self,
        reading: &mut JoinHandle<LastReport>,
        run: &mut oneshot::Receiver<!>,
        socket: &UnixStream,
    ) -> Option<LastReport> {
        let mut word = None;
        let mut left = None;
        let mut is_dismissed = false;
        let mut beat = interval(BEAT);
        // A paused node could not receive responses either.
        beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.worker.gone() => return word,
                said = &mut *reading, if word.is_none() => {
                    let said = said.unwrap_or(Ok(None));
                    if self.others_remain(&said) {
                        return Some(said);
                    }
                    left = Some(BEATS_TO_END);
                    word = Some(said);
                }
                _ = &mut *run, if !is_dismissed => {
                    is_dismissed = true;
                    self.worker.stop_member(self.actor, socket);
                    left = Some(BEATS_TO_END);
                }
                _ = beat.tick() => match &mut left {
                    Some(0) if is_dismissed => self.end_process(hung(BEAT * BEATS_TO_END), Signal::KILL),
                    Some(0) => self.worker.signal(Signal::KILL),
                    Some(left) => *left -= 1,
                    None => {
                        self.beat();
                        if self.cause.is_some() {
                            left = Some(BEATS_TO_END);
                        }
                    }
                }
            }
        }
    }

    /// Whether the process continues after the last report of this actor.
    fn others_remain(&self, said: &LastReport) -> bool {
        match said {
            // The actors of a shared process use the same GPU context.
            Ok(Some(exit @ Exit::DeviceLost(_))) => self.worker.terminate(exit, None),
            Ok(Some(_)) => return self.worker.leave(self.actor),
            // A shared process that cannot accept another actor closes its socket at once.
            Ok(None) if matches!(*self.stage.borrow(), Stage::Connecting) => {
                return self.worker.leave(self.actor);
            }
            // The process has ended, or has to.
            Ok(None) => {}
            Err(violation) => self.worker.terminate(&broken(violation), Some(Signal::KILL)),
        }
        false
    }

    /// Pings a silent child, or ends it. Before the actor is ready, only the start timeout applies.
    fn beat(&mut self) {
        if self.link.out.is_overrun() {
            self.end_process(failed(&ProtocolError::NotReading), Signal::TERM);
        }
        let heard = self.link.heard.load(Ordering::Relaxed);
        let has_said = std::mem::replace(&mut self.heard, heard) != heard;
        if has_said || !matches!(*self.stage.borrow(), Stage::Ready) {
            return self.activity.responded();
        }
        self.link.out.push(PING, 0, &[]);
        // The processor time of a shared process cannot be attributed to one actor.
        let ticks = if self.program.group.is_none() { self.worker.ticks() } else { 0 };
        if let Some(silence) = self.activity.missed_beat(ticks, self.program) {
            self.end_process(hung(silence), Signal::TERM);
        }
    }

    fn end_process(&mut self, exit: Exit, signal: Signal) {
        self.worker.terminate(&exit, Some(signal));
        self.cause = Some(exit);
    }

    /// The exit of its process, used if the actor reported none.
    fn process_exit(&self) -> Exit {
        let (exit, last_line) = self.worker.exit();
        let why = match *self.stage.borrow() {
            Stage::Ready => return exit,
            Stage::Connecting if self.program.group.is_some() => Some(UNSERVED),
            Stage::Connecting if exit == Exit::Exited(0) => Some(SILENT),
            _ => None,
        };
        why_not_started(exit, why, &last_line)
    }
}

/// The exit that an actor reported, if any.
fn reported_exit(word: LastReport) -> Option<Exit> {
    word.unwrap_or_else(|violation| Some(broken(&violation)))
}

fn broken(violation: &ProtocolError) -> Exit {
    match violation {
        ProtocolError::Busy(ms) => Exit::Hung(*ms),
        violation => failed(violation),
    }
}

fn hung(silence: Duration) -> Exit {
    Exit::Hung(u64::try_from(silence.as_millis()).unwrap_or(u64::MAX))
}

fn failed(violation: &ProtocolError) -> Exit {
    Exit::Failed(Fault::new(format!("its process violated the protocol: {violation}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// PX-1.
    #[test]
    fn a_last_word_is_an_exit_and_so_is_a_broken_protocol() {
        assert_eq!(reported_exit(Ok(Some(Exit::Shutdown))), Some(Exit::Shutdown));
        assert_eq!(reported_exit(Ok(None)), None);
        assert_eq!(reported_exit(Err(ProtocolError::Busy(7))), Some(Exit::Hung(7)));
        assert!(
            reported_exit(Err(ProtocolError::Credit)).unwrap().to_string().contains("protocol")
        );
    }

    #[test]
    fn a_program_that_never_spoke_has_failed_with_what_it_printed() {
        let said = |why, line| why_not_started(Exit::Exited(3), why, line).to_string();
        assert!(said(None, "no numpy").ends_with("code 3: no numpy"));
        assert!(said(Some(UNSERVED), "").ends_with("first in `main`"));
        assert_eq!(why_not_started(Exit::Exited(3), None, ""), Exit::Exited(3));
        assert_eq!(why_not_started(Exit::Signalled(9), None, "so"), Exit::Signalled(9));
    }
}
