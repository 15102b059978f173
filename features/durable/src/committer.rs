//! Group commit: everything that is submitted during one transaction shares the next one.
//!
//! A failed request is repeated until the database works again, so callers only see a delay. Each
//! active actor has at most one request under way, which bounds the queue. Only a request whose data
//! the database refuses is given up: its commit counts as fenced, and its statements return no rows.
//!
//! With SQLite, one blocking thread owns the queue for as long as requests follow each other closely. It
//! answers the callers itself, so a commit passes no third task and wakes no further thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mobula_actors::SpawnBoxed;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use crate::error::{JournalError, Result};
use crate::limits::{GROUP_BYTES, GROUP_COMMITS_MAX};
use crate::store::{Batch, Commit, Row, Statement, Store, Written};

const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long the thread of an embedded database waits for the next request before it sleeps. On a slow
/// virtual machine, a caller needs about half of this to wake up and send one.
const LINGER: Duration = Duration::from_micros(300);

pub(crate) struct Committer {
    store: Arc<dyn Store>,
    jobs: mpsc::UnboundedSender<Job>,
    pub(crate) health: Arc<Health>,
}

#[derive(Default)]
pub(crate) struct Health {
    pub(crate) commits: AtomicU64,
    /// The number of reads and transactions.
    pub(crate) requests: AtomicU64,
    /// How long the last transaction took, and when the current one began.
    timing: Mutex<(Duration, Option<Instant>)>,
    read_error: Mutex<Option<String>>,
    write_error: Mutex<Option<String>>,
}

impl Health {
    /// Returns the duration of the last transaction, or of the current one if that is longer.
    pub(crate) fn latency(&self) -> Duration {
        let (last, began) = *self.timing.lock();
        began.map_or(last, |began| last.max(began.elapsed()))
    }

    /// Returns the error that currently holds up requests.
    pub(crate) fn problem(&self) -> Option<String> {
        self.write_error.lock().clone().or_else(|| self.read_error.lock().clone())
    }

    fn begin_writing(&self) -> Instant {
        *self.timing.lock().1.insert(Instant::now())
    }

    fn end_writing(&self, began: Instant) {
        *self.timing.lock() = (began.elapsed(), None);
    }

    fn record_success(&self, batch: &Batch) {
        note(&self.write_error, Ok(()));
        self.commits.fetch_add(batch.commits.len() as u64, Ordering::Relaxed);
    }
}

enum Job {
    Commit(Commit, oneshot::Sender<bool>),
    Execute(Vec<Statement>, oneshot::Sender<Vec<Row>>),
}

impl Committer {
    pub(crate) fn start(store: Arc<dyn Store>, node: &str) -> Self {
        let (jobs, queue) = mpsc::unbounded_channel();
        let health = Arc::<Health>::default();
        Handle::current().spawn_boxed(write_groups(Writer {
            store: store.clone(),
            node: node.to_owned(),
            queue,
            health: health.clone(),
            last_answer: Instant::now(),
        }));
        Self { store, jobs, health }
    }

    /// Returns whether the commit is stored; otherwise its run is fenced.
    pub(crate) async fn commit(&self, commit: Commit) -> bool {
        self.submit(|done| Job::Commit(commit, done)).await
    }

    /// Runs idempotent statements together, and returns the rows of the last.
    pub(crate) async fn execute(&self, statements: Vec<Statement>) -> Vec<Row> {
        self.submit(|done| Job::Execute(statements, done)).await
    }

    pub(crate) async fn read(&self, query: Statement) -> Vec<Row> {
        loop {
            self.health.requests.fetch_add(1, Ordering::Relaxed);
            if let Some(rows) = note(&self.health.read_error, self.store.read(query.clone()).await)
            {
                return rows;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn submit<T>(&self, job: impl FnOnce(oneshot::Sender<T>) -> Job) -> T {
        let (done, answer) = oneshot::channel();
        // Both fail only while the runtime shuts down, which ends the caller too.
        let _ = self.jobs.send(job(done));
        match answer.await {
            Ok(answer) => answer,
            Err(_) => std::future::pending().await,
        }
    }
}

/// The receiving end of the queue.
struct Writer {
    store: Arc<dyn Store>,
    node: String,
    queue: mpsc::UnboundedReceiver<Job>,
    health: Arc<Health>,
    /// When the thread of an embedded database has last finished a group.
    last_answer: Instant,
}

type Group = (Arc<Batch>, Waiters);

impl Writer {
    fn group_with(&mut self, first: Job) -> Group {
        let waiting = std::iter::from_fn(|| self.queue.try_recv().ok());
        gather(&self.node, std::iter::once(first).chain(waiting))
    }

    /// Writes groups on this thread until the queue stays empty. Returns a group that has failed, which is
    /// then repeated like any other.
    fn write_run(&mut self, mut group: Group) -> Option<Group> {
        loop {
            // Waiting keeps a core busy, which is of no use after a request that came alone. The factor
            // allows for waking this thread.
            let is_in_series = self.last_answer.elapsed() < 2 * LINGER;
            let (health, (batch, waiters)) = (&self.health, group);
            if !waiters.are_gone() {
                let began = health.begin_writing();
                health.requests.fetch_add(1, Ordering::Relaxed);
                let write =
                    AssertUnwindSafe(|| self.store.embedded().map(|it| it.write_here(&batch)));
                let Ok(Some(Ok(written))) = catch_unwind(write) else {
                    return Some((batch, waiters));
                };
                health.record_success(&batch);
                health.end_writing(began);
                waiters.answer(written);
            }
            self.last_answer = Instant::now();
            let next = self.next_within(if is_in_series { LINGER } else { Duration::ZERO })?;
            group = self.group_with(next);
        }
    }

    fn next_within(&mut self, time: Duration) -> Option<Job> {
        while self.queue.is_empty() && self.last_answer.elapsed() < time {
            std::thread::yield_now();
        }
        self.queue.try_recv().ok()
    }
}

async fn write_groups(mut writer: Writer) {
    while let Some(first) = writer.queue.recv().await {
        let mut group = writer.group_with(first);
        if writer.store.embedded().is_some() {
            let run = tokio::task::spawn_blocking(move || (writer.write_run(group), writer));
            // It fails only while the runtime shuts down.
            let Ok((failed, returned)) = run.await else { return };
            writer = returned;
            let Some(failed) = failed else { continue };
            group = failed;
        }
        let (Writer { store, health, .. }, mut groups) = (&writer, vec![group]);
        let began = health.begin_writing();
        while let Some((batch, waiters)) = groups.pop() {
            match write(&**store, &batch, &waiters, health).await {
                Ok(written) => waiters.answer(written),
                Err(_) if waiters.count() > 1 => groups.extend(split(&batch, waiters)),
                Err(error) => {
                    tracing::error!(target: "mobula::durable", %error, "the database refuses the data of one actor");
                    waiters.answer(Written { stored: vec![false], rows: Vec::new() });
                }
            }
        }
        health.end_writing(began);
    }
}

/// Repeats a transaction until it succeeds, unless the database refuses its data.
async fn write(
    store: &dyn Store,
    batch: &Arc<Batch>,
    waiters: &Waiters,
    health: &Health,
) -> Result<Written> {
    while !waiters.are_gone() {
        health.requests.fetch_add(1, Ordering::Relaxed);
        match store.write(batch.clone()).await {
            Ok(written) => {
                health.record_success(batch);
                return Ok(written);
            }
            refused @ Err(JournalError::Invalid(_)) => return refused,
            failed => drop(note(&health.write_error, failed)),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Ok(Written { stored: Vec::new(), rows: Vec::new() })
}

/// Makes a group of each job, the last one first.
fn split(batch: &Batch, waiters: Waiters) -> impl Iterator<Item = Group> {
    let (mut statements, mut jobs) = (batch.statements.iter().cloned(), Vec::new());
    let commits = batch.commits.iter().cloned().zip(waiters.commits);
    jobs.extend(commits.map(|(commit, done)| Job::Commit(commit, done)));
    for (count, done) in waiters.statements {
        jobs.push(Job::Execute(statements.by_ref().take(count).collect(), done));
    }
    jobs.into_iter().rev().map(|job| gather(&batch.node, [job]))
}

fn gather(node: &str, jobs: impl IntoIterator<Item = Job>) -> Group {
    let mut batch = Batch { node: node.to_owned(), ..Batch::default() };
    let (mut waiters, mut bytes) = (Waiters::default(), 0);
    for job in jobs.into_iter().take(GROUP_COMMITS_MAX) {
        match job {
            Job::Commit(commit, done) => {
                bytes +=
                    commit.body.len() + commit.effects.iter().map(Statement::bytes).sum::<usize>();
                batch.commits.push(commit);
                waiters.commits.push(done);
            }
            Job::Execute(statements, done) => {
                waiters.statements.push((statements.len(), done));
                batch.statements.extend(statements);
            }
        }
        if bytes >= GROUP_BYTES {
            break;
        }
    }
    (Arc::new(batch), waiters)
}

#[derive(Default)]
struct Waiters {
    commits: Vec<oneshot::Sender<bool>>,
    /// Each with the number of its statements.
    statements: Vec<(usize, oneshot::Sender<Vec<Row>>)>,
}

impl Waiters {
    fn count(&self) -> usize {
        self.commits.len() + self.statements.len()
    }

    fn are_gone(&self) -> bool {
        self.commits.iter().all(oneshot::Sender::is_closed)
            && self.statements.iter().all(|(_, done)| done.is_closed())
    }

    /// Sending fails for actors that have ended with their node.
    fn answer(self, written: Written) {
        for (done, stored) in self.commits.into_iter().zip(written.stored) {
            let _ = done.send(stored);
        }
        let mut rows = written.rows.into_iter();
        for (count, done) in self.statements {
            let _ = done.send(rows.by_ref().take(count).last().unwrap_or_default());
        }
    }
}

/// Remembers the outcome of a request, and logs when it differs from the previous one.
fn note<T>(last_error: &Mutex<Option<String>>, result: Result<T>) -> Option<T> {
    let error = result.as_ref().err().map(ToString::to_string);
    if std::mem::replace(&mut *last_error.lock(), error.clone()) != error {
        match error {
            Some(error) => {
                tracing::error!(target: "mobula::durable", error, "entities and workflows wait for the journal")
            }
            None => tracing::info!(target: "mobula::durable", "the journal works again"),
        }
    }
    result.ok()
}
