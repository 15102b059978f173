//! Passes reads to the workers that have their keys, or to a copy of the checkpoint while those cannot answer.

use std::collections::HashMap;
use std::sync::Arc;

use mobula_node::WeakNode;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::sites::Sites;
use super::store::Store;
use crate::declared::Reach;
use crate::declared::shape::Shape;
use crate::error::{Halt, StreamError};
use crate::format::shard_of;
use crate::graph::Graph;
use crate::limits::HANDOVER_READS_MAX;
use crate::protocol::{Answer, CURRENT_WINDOW, Found};
use crate::site::Post;
use crate::site::letters::{Letter, Notice, WorkerMsg};
use crate::steps::{Form, owner};
use crate::time::{Millis, NEVER};

/// The number of reads that may wait in each queue. Beyond that, their callers ask again.
pub(super) const READS_MAX: usize = 4_096;

pub(crate) struct Read {
    pub(crate) kind: String,
    pub(crate) key: String,
    pub(crate) form: Form,
    pub(crate) reply: Answer<Found>,
}

/// The reads that a worker has yet to answer.
#[derive(Default)]
pub(super) struct Reads {
    by_id: HashMap<u64, Read>,
    sent: u64,
}

/// Workers that have a checkpoint, and only answer reads. Dropping this ends them.
pub(crate) struct Standby {
    /// The number of the round of the checkpoint.
    pub(super) checkpoint: u64,
    queue: mpsc::Sender<Read>,
}

impl Reads {
    /// The windows of a view move on to `now`, if that is later than the stage.
    pub(super) fn send(&mut self, post: &Post, read: Read, now: Millis) {
        let of_window = read.kind.strip_suffix(CURRENT_WINDOW).map(|kind| (kind, Form::Window));
        let (kind, form) = of_window.unwrap_or((&read.kind, read.form));
        let Some(stage) = post.graph.stage_of(kind) else {
            let kinds = post.graph.kinds();
            let why = format!("the stream has no stage {kind:?}, but only {kinds:?}");
            return read.reply.send(Err(StreamError::Invalid(why)));
        };
        // A top list has windows of one millisecond.
        let has_windows = matches!(
            post.graph.stages[stage].declaration().map(|it| it.reach),
            Some(Reach::Window(Shape::Hopping { length: 2.., .. } | Shape::Days(_)))
        );
        if of_window.is_some() && !has_windows {
            let why = format!("{kind} is no `aggregate` of tumbling or hopping windows or of days");
            return read.reply.send(Err(StreamError::Invalid(why)));
        }
        let (id, key) = (self.sent, read.key.clone());
        let worker = owner(shard_of(&key), post.plan.workers.len());
        self.sent += 1;
        self.by_id.insert(id, read);
        post.send(Letter::Worker(worker, WorkerMsg::Read { id, stage, key, form, now }));
    }

    pub(super) fn answer(&mut self, id: u64, answer: Result<Found, StreamError>) {
        if let Some(read) = self.by_id.remove(&id) {
            read.reply.send(answer);
        }
    }

    pub(super) fn take_back(&mut self) -> impl Iterator<Item = Read> {
        self.by_id.drain().map(|(_, read)| read)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn has_room(&self) -> bool {
        self.by_id.len() < READS_MAX
    }
}

impl Standby {
    /// Keeps the workers of an attempt that has ended with a checkpoint. If they fail, the callers ask again.
    pub(super) fn of(sites: Sites, mut open: Reads, checkpoint: u64) -> Self {
        let (queue, mut reads) = mpsc::channel(READS_MAX);
        sites.close_connections();
        tokio::spawn(async move {
            let _ = timeout(HANDOVER_READS_MAX, serve(Ok(sites), &mut reads, &mut open)).await;
        });
        Self { checkpoint, queue }
    }

    /// Loads the checkpoint into workers on this node.
    pub(super) async fn start(
        name: &str,
        graph: &Arc<Graph>,
        node: WeakNode,
        store: &Store,
    ) -> Self {
        let (queue, mut reads) = mpsc::channel(READS_MAX);
        let sites = Sites::start_for_reads(name, graph, node, store).await;
        tokio::spawn(async move {
            let mut open = Reads::default();
            let Err(halt) = serve(sites, &mut reads, &mut open).await else { return };
            let failure = || Err(StreamError::Stuck(halt.reason().to_owned()));
            open.take_back().for_each(|read| read.reply.send(failure()));
            // After a passing failure, the closed queue makes the next read load the checkpoint again.
            while !matches!(halt, Halt::Transient(_))
                && let Some(read) = reads.recv().await
            {
                read.reply.send(failure());
            }
        });
        Self { checkpoint: store.history.checkpoint.tick.number, queue }
    }

    pub(crate) fn read(&self, read: Read) {
        // If too many wait, the caller asks again.
        let _ = self.queue.try_send(read);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.queue.is_closed()
    }
}

async fn serve(
    sites: Result<Sites, Halt>,
    reads: &mut mpsc::Receiver<Read>,
    open: &mut Reads,
) -> Result<(), Halt> {
    let mut sites = sites?;
    loop {
        tokio::select! {
            read = reads.recv(), if open.has_room() => match read {
                Some(read) => open.send(&sites.post, read, NEVER),
                None => return Ok(()),
            },
            Some(notice) = sites.notices.recv() => match notice {
                Notice::Read { id, answer } => open.answer(id, answer),
                Notice::Halt(halt) => return Err(halt),
                _ => {}
            },
        }
    }
}
