//! The service that stores jobs on a replica.
//!
//! It keeps at most `JOBS_MAX` jobs. To make room it forgets the oldest finished ones, and never one that
//! is unfinished.
//!
//! - **JB-1** An update is accepted only with the whole token of its job. The id, which is public, allows
//!   no more than reading and cancelling, and each of those needs a right.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use mobula_actors::Fault;
use mobula_actors::id::NodeId;
use mobula_net::Verb;
use mobula_node::{Extension, Node, StatusTable, StatusValue};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::job::{Job, State, describe};
use super::protocol::{JobMsg, JobSpec, Token, Update};

const CANCELLED: &str = "the job was cancelled";
const JOBS_MAX: usize = 1_000;
/// The output of all jobs beyond which finished ones are forgotten.
const STORED_BYTES_MAX: usize = 256 << 20;

#[derive(Default)]
pub(crate) struct Jobs {
    /// The oldest first.
    entries: Mutex<VecDeque<Arc<StoredJob>>>,
    /// The supervisors of unfinished jobs, and the processes that run here.
    tasks: Mutex<JoinSet<()>>,
}

pub(super) struct StoredJob {
    pub(super) id: String,
    token: Token,
    program: String,
    submitted: SystemTime,
    pub(super) ended: OnceLock<Instant>,
    pub(super) job: watch::Sender<Job>,
}

impl Jobs {
    /// Whether this node stores or runs a job that has not finished.
    pub(crate) fn has_work(&self) -> bool {
        let mut tasks = self.tasks.lock();
        remove_ended(&mut tasks);
        !tasks.is_empty()
    }

    pub(super) fn of(node: &Node) -> Result<Arc<Self>, Fault> {
        node.extension().ok_or_else(|| Fault::new("this node does not accept jobs"))
    }

    /// Runs a task that ends with the node at the latest.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        remove_ended(&mut tasks);
        tasks.spawn(task);
    }

    pub(super) fn insert(&self, spec: &JobSpec) -> Result<Arc<StoredJob>, Fault> {
        let mut entries = self.entries.lock();
        evict(&mut entries);
        if entries.len() >= JOBS_MAX {
            return Err(Fault::new(format!(
                "{JOBS_MAX} jobs are unfinished: wait, or cancel some"
            )));
        }
        let entry = Arc::new(StoredJob {
            id: spec.token.job_id(),
            token: spec.token,
            program: spec.command.first().cloned().unwrap_or_default(),
            submitted: SystemTime::UNIX_EPOCH + Duration::from_micros(spec.submitted_us),
            ended: OnceLock::new(),
            job: watch::Sender::new(Job::new(spec.retries)),
        });
        entries.push_back(entry.clone());
        Ok(entry)
    }

    fn find(&self, id: &str) -> Option<Arc<StoredJob>> {
        self.entries.lock().iter().find(|entry| entry.id == id).cloned()
    }

    /// Returns whether the update was accepted (JB-1).
    fn update(&self, token: Token, update: Update) -> bool {
        let entry = self.find(&token.job_id());
        // The id is only the start of the digest, so another token can have the same id.
        entry.is_some_and(|entry| entry.token.digest() == token.digest() && entry.apply(update))
    }
}

impl Extension for Jobs {
    type Msg = JobMsg;
    type Status = ();

    fn right(_: &JobMsg) -> Option<Verb> {
        None
    }

    async fn handle(&self, _: NodeId, message: JobMsg) {
        match message {
            JobMsg::Read(id, after, reply) => {
                reply.send(self.find(&id).map(|entry| entry.job.borrow().read(after)));
            }
            JobMsg::Cancel(id, reply) => reply.send(self.find(&id).map(|entry| entry.cancel())),
            JobMsg::Update(token, update, reply) => reply.send(self.update(token, update)),
        }
    }

    async fn status(&self) {}

    async fn tables(&self) -> Vec<StatusTable> {
        let mut table =
            StatusTable::new("Jobs", ["Submitted", "Job", "Program", "State", "Runs on"]);
        self.entries.lock().iter().rev().for_each(|entry| table.push(entry.row()));
        vec![table]
    }

    async fn details(&self, id: &str) -> Vec<StatusTable> {
        let mut table = StatusTable::new("Output of the job", ["Last lines"]);
        table.rows.extend(
            self.find(id).map(|entry| vec![StatusValue::Detail(entry.job.borrow().tail())]),
        );
        vec![table]
    }

    async fn stop(&self) {
        // The tasks are taken out, since the lock cannot be held while they end.
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
    }
}

impl StoredJob {
    pub(super) fn apply(&self, update: Update) -> bool {
        self.job.send_if_modified(|job| job.apply(update))
    }

    fn cancel(&self) {
        self.apply(Update::Finished(Err(CANCELLED.into())));
    }

    fn row(&self) -> [StatusValue; 5] {
        let (state, node) = match &self.job.borrow().state {
            State::Waiting(_) => ("waiting for a node".into(), "".into()),
            State::Running(attempt) => ("running".into(), StatusValue::Node(attempt.node)),
            State::Finished(Ok(0)) => ("succeeded".into(), "".into()),
            // The user has asked for this end, so it is not shown as a failure.
            State::Finished(failure) if *failure == Err(CANCELLED.into()) => {
                (describe(failure).into(), "".into())
            }
            State::Finished(failure) => {
                let hint = format!("`mobula submit --attach {}` prints its output", self.id);
                let age = self.ended.get().map_or(Duration::ZERO, Instant::elapsed);
                (StatusValue::failure(format!("{}; {hint}", describe(failure)), age), "".into())
            }
        };
        let submitted = StatusValue::Time(self.submitted);
        [submitted, self.id.as_str().into(), self.program.as_str().into(), state, node]
    }
}

/// A `JoinSet` counts a task that has ended until it is joined.
fn remove_ended(tasks: &mut JoinSet<()>) {
    while tasks.try_join_next().is_some() {}
}

/// Forgets the oldest finished jobs until there is room for another.
fn evict(entries: &mut VecDeque<Arc<StoredJob>>) {
    let bytes = |entry: &Arc<StoredJob>| entry.job.borrow().output_bytes;
    while (entries.len() >= JOBS_MAX || entries.iter().map(bytes).sum::<usize>() > STORED_BYTES_MAX)
        && let Some(oldest) = entries.iter().position(|entry| entry.job.borrow().is_finished())
    {
        entries.remove(oldest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// JB-1.
    #[test]
    fn only_the_token_of_a_job_sets_its_result() {
        let jobs = Jobs::default();
        let token = Token([1; 32]);
        let other = Token([2; 32]);
        // Ids are short, so another token with the same id can be found.
        let id = other.job_id();
        let submitted = SystemTime::now();
        let entry = |id| StoredJob {
            id,
            token,
            program: String::new(),
            submitted,
            ended: OnceLock::new(),
            job: watch::Sender::default(),
        };
        jobs.entries.lock().extend([id, token.job_id()].map(entry).map(Arc::new));
        assert!(!jobs.update(other, Update::Finished(Ok(0))));
        assert!(jobs.update(token, Update::Finished(Ok(0))));
    }
}
