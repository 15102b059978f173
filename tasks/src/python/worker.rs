//! A Python process that runs the tasks of one job.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdStream;
use std::pin::pin;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::ActorRef;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::client::Client;
use super::frames::{Frame, Kind, Reader};
use super::outbox::Outbox;
use super::output;
use crate::background::Background;
use crate::error::TaskError;
use crate::owner::Owner;
use crate::protocol::{AttemptId, JobMsg, exit_of};
use crate::value::Value;

/// How long the end of a process and the end of its socket wait for each other.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Dropping it kills the process and those that it started.
pub(super) struct Worker {
    pub(super) pid: u32,
    pub(super) outbox: Arc<Outbox>,
    pub(super) events: mpsc::UnboundedReceiver<Event>,
    _tasks: [Background; 2],
}

pub(super) enum Event {
    Finished(AttemptId, Result<Value, TaskError>, Duration),
    Returned(AttemptId),
    Waiting(AttemptId),
    /// The process has ended; the text continues a sentence about it.
    Ended(String),
}

struct Connection {
    reader: Reader,
    client: Client,
    job: ActorRef<JobMsg>,
    events: mpsc::UnboundedSender<Event>,
    has_greeted: bool,
}

/// Kills a process group when it is dropped.
struct Group(Option<Pid>);

impl Worker {
    /// The socket is the standard output of the process. Its standard input is a pipe that is never
    /// written: the process has the kernel kill its group when that closes.
    pub(super) fn start(
        mut command: Command,
        owner: Arc<Owner>,
        job: ActorRef<JobMsg>,
    ) -> io::Result<Self> {
        let (ours, theirs) = StdStream::pair()?;
        ours.set_nonblocking(true)?;
        let (read, write) = UnixStream::from_std(ours)?.into_split();
        command.stdin(Stdio::piped()).stdout(OwnedFd::from(theirs)).stderr(Stdio::piped());
        let child = command.process_group(0).kill_on_drop(true).spawn()?;
        let pid = child.id().unwrap_or_default();
        let (reader, outbox) = (Reader::new(read, owner.store.clone()), Outbox::new(owner));
        let client = Client::new(outbox.clone(), job.clone());
        let (sender, events) = mpsc::unbounded_channel();
        let connection = Connection { reader, client, job, events: sender, has_greeted: false };
        let _tasks = [
            Background::spawn(connection.run(child, Group(Pid::from_raw(pid as i32)))),
            Background::spawn(outbox.clone().write_to(write)),
        ];
        Ok(Self { pid, outbox, events, _tasks })
    }

    /// The resident memory without shared pages, such as objects and libraries.
    pub(super) fn memory_bytes(&self) -> Option<u64> {
        let text = std::fs::read_to_string(format!("/proc/{}/statm", self.pid)).ok()?;
        let mut pages = text.split(' ').skip(1).map_while(|pages| pages.parse::<u64>().ok());
        Some(pages.next()?.saturating_sub(pages.next()?) * rustix::param::page_size() as u64)
    }
}

impl Connection {
    async fn run(mut self, mut child: Child, group: Group) {
        let (_lifeline, job) = (child.stdin.take(), self.job.clone());
        let pipe = child.stderr.take().zip(child.id());
        let output =
            pipe.map(|(pipe, pid)| Background::spawn(output::forward(pipe, pid, job.clone())));
        let mut why = tokio::select! {
            why = self.until_exit(&mut child, group) => why,
            _ = exit_of(&job) => "ended with its driver".into(),
        };
        if !self.has_greeted {
            why += " at its start (can the node's interpreter import `mobula` and `cloudpickle`?)";
        }
        if let Some(output) = output {
            // The last lines explain a crash, but a daemon that a task started may keep the pipe open.
            let _ = timeout(EXIT_TIMEOUT, output).await;
        }
        self.report(Event::Ended(why));
    }

    async fn until_exit(&mut self, child: &mut Child, group: Group) -> String {
        let mut reading = pin!(self.read());
        let status = tokio::select! {
            Err(why) = &mut reading => {
                if why.kind() == io::ErrorKind::InvalidData {
                    return format!("was killed: {why}");
                }
                timeout(EXIT_TIMEOUT, child.wait()).await.ok().and_then(Result::ok)
            }
            status = child.wait() => {
                drop(group);
                // Results that were written before the end still count.
                let _ = timeout(EXIT_TIMEOUT, reading).await;
                status.ok()
            }
        };
        status.map_or_else(|| "closed its socket".into(), |status| format!("ended with {status}"))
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
            Kind::Result => self.report(Event::Finished(id, self.client.value(&frame), took)),
            Kind::Raised => {
                let error = frame.inline().cloned().map_or_else(|why| why, TaskError::Raised);
                self.report(Event::Finished(id, Err(error), took));
            }
            Kind::Returned => self.report(Event::Returned(id)),
            Kind::Waiting => self.report(Event::Waiting(id)),
            Kind::Output => {
                let text = frame.inline().cloned().unwrap_or_default();
                // Waiting keeps output ahead of the result.
                output::show(&self.job, text).await;
            }
            _ => self.client.handle(frame),
        }
    }

    fn report(&self, event: Event) {
        // Without a receiver, this connection is about to be aborted.
        let _ = self.events.send(event);
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // It fails if no process is left.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}
