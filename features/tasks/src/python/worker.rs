//! A Python process that runs the tasks of one job.

use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::id::ActorId;
use mobula_actors::{ActorRef, SpawnBoxed};
use mobula_environments::{Worker as Process, WorkerHandle};
use mobula_node::topics::internals::Publication;
use tokio::net::unix::pipe;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use super::client::Client;
use super::frames::{Frame, Kind, Reader};
use super::outbox::Outbox;
use super::output::Terminal;
use super::socket::{Sender, receiver};
use crate::background::Background;
use crate::error::TaskError;
use crate::failures::{Failure, Failures};
use crate::host::Grant;
use crate::limits::EXIT_GRACE;
use crate::owner::Owner;
use crate::owner::caller::Farewell;
use crate::protocol::{AttemptId, Change, JobMsg, exit_of};
use crate::value::{Data, Value};

/// How long the end of a process and the end of its socket wait for each other.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Dropping it closes the socket of the process, which then has [`EXIT_GRACE`] to exit.
pub(crate) struct Worker {
    pub(crate) process: WorkerHandle,
    pub(crate) outbox: Arc<Outbox>,
    pub(super) terminal: Terminal,
    /// The name of the task that it has begun last.
    pub(crate) task: Option<Arc<str>>,
    pub(crate) events: mpsc::UnboundedReceiver<Event>,
    /// Its sender is dropped when the process has exited.
    runs: watch::Receiver<()>,
}

pub(crate) enum Event {
    /// This attempt and the following ones are tasks of this name.
    Began(AttemptId, Arc<str>),
    Finished(AttemptId, Result<Value, TaskError>, Duration),
    Returned(AttemptId),
    /// The attempt was the offer of a channel, and lasts as long as that.
    Accepted(AttemptId),
    /// So many calls with this name were answered on a channel within this time.
    Ran(Arc<str>, u64, Range<Instant>),
    Waiting(AttemptId),
    /// The actor no longer waits.
    Working,
    /// The state of the actor, unless that is unchanged, and the attempt and the messages that wait until it is stored.
    State(Option<Result<Value, TaskError>>, Option<AttemptId>, Vec<Publication>),
    KeyState(AttemptId, Result<Change, TaskError>),
    Left,
    /// The process has ended; the text continues a sentence about it.
    Ended(String),
    /// The same for a process that is told to exit.
    Dismissed(&'static str),
}

struct Connection {
    reader: Reader,
    client: Client,
    terminal: Terminal,
    failures: Arc<Failures>,
    events: mpsc::UnboundedSender<Event>,
    has_greeted: bool,
}

/// The node's ends of the socket of a worker, and of the pipe for its output.
pub(crate) struct Streams(pipe::Receiver, Sender, pipe::Receiver);

impl Streams {
    /// Also returns the ends for the process.
    pub(crate) fn new() -> io::Result<(Self, [OwnedFd; 2])> {
        let ((ours, theirs), (output, written)) = (UnixStream::pair()?, io::pipe()?);
        let output = pipe::Receiver::from_owned_fd(output.into())?;
        let ours = Self(receiver(&ours)?, Sender(ours), output);
        Ok((ours, [theirs.into(), written.into()]))
    }
}

impl Worker {
    /// Serves a new process. `needs` is kept until it has ended.
    pub(super) fn new(
        owner: Arc<Owner>,
        grant: &Grant,
        job: ActorRef<JobMsg>,
        (child, Streams(read, write, output)): (Process, Streams),
        needs: impl Send + 'static,
    ) -> Self {
        let process = child.handle();
        let mut all = owner.workers.subscribe();
        let (reader, outbox) = (Reader::new(read, owner.store.clone()), Outbox::new(owner));
        let (client, terminal) =
            (Client::new(outbox.clone(), job.clone()), Terminal::new(job.clone()));
        let ((sender, events), failures) = (mpsc::unbounded_channel(), grant.failures.clone());
        let connection = Connection {
            reader,
            client,
            terminal: terminal.clone(),
            failures,
            events: sender.clone(),
            has_greeted: false,
        };
        let writer = Background::spawn(outbox.clone().write_to(write));
        let output = Background::spawn(terminal.clone().forward(output, process.pid()));
        let ((is_running, runs), own) = (watch::channel(()), outbox.clone());
        Handle::current().spawn_boxed(async move {
            let unwanted = async {
                tokio::select! {
                    _ = exit_of(&job) => "ended with its driver",
                    _ = all.wait_for(|should_end| *should_end) => "ended with its node",
                    () = sender.closed() => {
                        if own.actor.get().is_none() {
                            own.farewell.get_or_init(|| Farewell::Retired);
                        }
                        "is no longer needed"
                    }
                }
            };
            connection.run(child, [writer, output], unwanted).await;
            drop((needs, is_running));
        });
        Self { process, outbox, terminal, task: None, events, runs }
    }

    /// Also writes what it prints into the log of this actor.
    pub(crate) fn log_output_as(&self, actor: ActorId) {
        self.terminal.log_as(actor);
    }

    pub(crate) fn exited(&self) -> impl Future<Output = ()> + use<> {
        let mut runs = self.runs.clone();
        async move { runs.changed().await.unwrap_or(()) }
    }
}

/// Ends all Python processes of a node, and returns when they have exited.
pub(crate) async fn end_workers(owner: &Owner) {
    owner.workers.send_replace(true);
    owner.workers.closed().await;
}

impl Connection {
    async fn run(
        mut self,
        mut child: Process,
        [writer, mut output]: [Background; 2],
        unwanted: impl Future<Output = &'static str>,
    ) {
        let events = self.events.clone();
        let mut why = {
            // Reading goes on after a dismissal, since the last frames report on the channels.
            let mut exit = pin!(self.until_exit(&mut child));
            tokio::select! {
                why = &mut exit => why,
                why = unwanted => {
                    // At the end of its socket, the process exits as any Python program does.
                    drop(writer);
                    // Without a receiver, nobody waits for the process.
                    let _ = events.send(Event::Dismissed(why));
                    let both = async { tokio::join!(exit, &mut output) };
                    return drop(timeout(EXIT_GRACE, both).await);
                }
            }
        };
        drop(child);
        if !self.has_greeted {
            why += " at its start (can the node's interpreter import `mobula` and `cloudpickle`?)";
        }
        // The last lines explain a crash, but a daemon that a task started may keep the pipe open.
        let _ = timeout(EXIT_TIMEOUT, output).await;
        self.report(Event::Ended(why));
    }

    async fn until_exit(&mut self, child: &mut Process) -> String {
        let mut reading = pin!(self.read());
        let end = tokio::select! {
            Err(why) = &mut reading => {
                if why.kind() == io::ErrorKind::InvalidData {
                    return format!("was killed: {why}");
                }
                timeout(EXIT_TIMEOUT, child.explain_end()).await.ok().flatten()
            }
            end = child.explain_end() => {
                // Results that were written before the end still count.
                let _ = timeout(EXIT_TIMEOUT, reading).await;
                end
            }
        };
        end.unwrap_or_else(|| "closed its socket".into())
    }

    async fn read(&mut self) -> io::Result<()> {
        self.reader.hello().await?;
        self.has_greeted = true;
        loop {
            let frame = self.reader.next().await?;
            self.handle(frame).await;
        }
    }

    async fn handle(&mut self, frame: Frame) {
        let (id, took) = (frame.id, Duration::from_micros(frame.argument));
        match frame.kind {
            Kind::Result => {
                self.terminal.task_ended();
                self.report(Event::Finished(id, self.client.value(&frame), took));
            }
            Kind::Began => self.report(Event::Began(id, name_in(&frame))),
            Kind::Accepted => self.report(Event::Accepted(id)),
            Kind::Ran => {
                let &[first, last] = frame.inputs.as_slice() else { return };
                let now = Instant::now();
                let ago = |micros| now.checked_sub(Duration::from_micros(micros)).unwrap_or(now);
                self.report(Event::Ran(name_in(&frame), id, ago(first)..ago(last)));
            }
            Kind::Failure => self.record_failure(&frame),
            Kind::Raised => {
                self.terminal.task_ended();
                let error = exception_in(frame).await.map_or_else(|why| why, TaskError::Raised);
                self.report(Event::Finished(id, Err(error), took));
            }
            Kind::Returned => self.report(Event::Returned(id)),
            Kind::Waiting if frame.argument == 1 => self.report(Event::Working),
            Kind::Waiting => self.report(Event::Waiting(id)),
            Kind::State => {
                let state = (frame.argument == 0).then(|| frame.data.map(Value::from));
                // The next call may publish before the executor gets to this event.
                let publications = self.client.outbox.take_publications(0);
                self.report(Event::State(state, (id != 0).then_some(id), publications));
            }
            Kind::KeyState => {
                let (expiry_ms, is_stored) = (frame.argument >> 1, frame.argument & 1 == 1);
                let expiry = (expiry_ms > 0).then(|| Duration::from_millis(expiry_ms));
                let change = |data: Data| Change {
                    state: data.into(),
                    is_stored,
                    expiry,
                    publications: Vec::new(),
                };
                self.report(Event::KeyState(id, frame.data.map(change)));
            }
            Kind::Left => self.report(Event::Left),
            Kind::Exit => {
                self.client.outbox.farewell.get_or_init(|| Farewell::Orderly);
                self.report(Event::Dismissed("has called `exit_actor`"));
            }
            Kind::Output => {
                let text = frame.inline().cloned().unwrap_or_default();
                // Waiting keeps output ahead of the result.
                self.terminal.show(text).await;
            }
            _ => self.client.handle(frame),
        }
    }

    fn record_failure(&self, frame: &Frame) {
        let text = frame.inline().map_or_default(|text| String::from_utf8_lossy(text));
        let mut parts = text.splitn(3, '\0').map(str::to_owned);
        let [task, error, traceback] = [(); 3].map(|()| parts.next().unwrap_or_default());
        self.failures.record(Failure { task, traceback, ..self.terminal.failure(error) });
    }

    fn report(&self, event: Event) {
        // Without a receiver, this process is about to end.
        let _ = self.events.send(event);
    }
}

fn name_in(frame: &Frame) -> Arc<str> {
    frame.inline().map_or_default(|name| String::from_utf8_lossy(name)).into()
}

/// An exception travels within messages, and must not keep a part of the store in use.
async fn exception_in(frame: Frame) -> Result<Bytes, TaskError> {
    Ok(Bytes::copy_from_slice(&Value::from(frame.data?).read().await?))
}
