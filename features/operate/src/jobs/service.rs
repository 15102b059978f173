//! The part of a node that answers questions about its jobs, and runs their processes.
//!
//! A node holds at most `JOBS_MAX` jobs. To make room it forgets the oldest finished jobs, and never one that is
//! unfinished.

use std::cmp::Reverse;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use mobula_actors::id::NodeId;
use mobula_actors::{Fault, Reply, SpawnBoxed};
use mobula_net::Verb;
use mobula_node::roles::Roles;
use mobula_node::{Extension, Node, StatusTable, StatusValue, WeakNode};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::duty::{JobDuty, JobRole};
use super::job::{Job, State, describe};
use super::protocol::{JobMsg, JobSpec, Position, Progress, Update};
use crate::report::now_us;

const CANCELLED: &str = "the job was cancelled";
const JOBS_MAX: usize = 1_000;
/// The output of the jobs that a node holds beyond which finished jobs are forgotten.
const STORED_BYTES_MAX: usize = 256 << 20;

#[derive(Default)]
pub(crate) struct Jobs {
    /// Whether the programs are to end. It has a receiver for each of them.
    pub(super) is_stopping: watch::Sender<bool>,
    roles: OnceLock<Arc<Roles<JobDuty>>>,
    /// The placements that this node has begun, and the attempts that run here.
    tasks: Mutex<JoinSet<()>>,
}

impl Jobs {
    /// Whether this node holds or runs a job that has not finished.
    pub(crate) fn has_work(&self) -> bool {
        let mut tasks = self.tasks.lock();
        remove_ended(&mut tasks);
        !tasks.is_empty() || self.count_unfinished() > 0
    }

    pub(super) fn of(node: &Node) -> Result<Arc<Self>, Fault> {
        node.extension().ok_or_else(no_jobs)
    }

    /// Runs a task that ends with the node at the latest.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        remove_ended(&mut tasks);
        tasks.spawn(task);
    }

    /// Makes a node the holder of a new job, and waits until its standbys have that.
    pub(super) async fn add(node: &Node, spec: JobSpec) -> Result<(), Fault> {
        if Self::of(node)?.count_unfinished() >= JOBS_MAX {
            return Err(Fault::new(format!(
                "{JOBS_MAX} jobs are unfinished: wait, or cancel some"
            )));
        }
        let role = roles_of(node)?.found(&spec.token.job_id(), Job::new(spec)).await?;
        if let Err(error) = role.replicated().await {
            role.change(|job| job.apply(Update::Finished(Err(error.to_string()))))?;
            return Err(error.into());
        }
        Ok(())
    }

    /// Ends the oldest finished jobs that a node holds, until the others are within the limits.
    pub(super) fn forget_oldest(node: &Node) {
        let Ok(jobs) = Self::of(node) else { return };
        let size = |job: &Job| (job.finished_us, job.output.lock().bytes);
        let mut held =
            Vec::from_iter(jobs.held().filter_map(|role| Some((role.read(size)?, role))));
        // The unfinished jobs come first, and then the latest.
        held.sort_by_key(|((finished_us, _), _)| finished_us.map(Reverse));
        let mut stored_bytes = 0;
        for (count, ((finished_us, bytes), role)) in held.into_iter().enumerate() {
            stored_bytes += bytes;
            if finished_us.is_some() && (count >= JOBS_MAX || stored_bytes > STORED_BYTES_MAX) {
                role.end();
            }
        }
    }

    fn all(&self) -> Vec<JobRole> {
        self.roles.get().map_or_default(|roles| roles.all())
    }

    fn held(&self) -> impl Iterator<Item = JobRole> {
        self.all().into_iter().filter(JobRole::is_held)
    }

    fn count_unfinished(&self) -> usize {
        self.held().filter(|role| role.read(Job::is_finished) == Some(false)).count()
    }

    fn find(&self, id: &str) -> Option<JobRole> {
        self.roles.get()?.get(id)
    }

    /// An outcome is told only once the standbys have it, since they would otherwise repeat the attempt.
    fn read(&self, id: &str, after: Position) -> Option<Progress> {
        let role = self.find(id)?;
        let mut progress = role.read(|job| job.read(after))?;
        progress.outcome.take_if(|_| role.has_unconfirmed_change());
        Some(progress)
    }

    /// Only the holder answers. A standby drops the reply, so that the client goes on looking for that.
    fn cancel(&self, id: &str, reply: Reply<Option<()>>) {
        let Some(role) = self.find(id) else { return reply.send(None) };
        if role.change(|job| job.apply(Update::Finished(Err(CANCELLED.into())))).is_ok() {
            let (roles, id) = (self.roles.get().cloned(), id.to_owned());
            Handle::current().spawn_boxed(async move {
                // The job is cancelled even if a standby refuses the record.
                let _ = role.replicated().await;
                // The lock is free once the process has ended (JD-1), so a successor does not run beside it.
                if let Some(roles) = roles {
                    drop(roles.lock(&id).await);
                }
                reply.send(Some(()));
            });
        }
    }
}

impl Extension for Jobs {
    type Msg = JobMsg;
    type Status = ();

    fn right(_: &JobMsg) -> Option<Verb> {
        None
    }

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        let roles = roles_of(&node.upgrade().ok_or_else(no_jobs)?)?;
        self.roles.get_or_init(|| roles);
        Ok(())
    }

    async fn handle(&self, _: NodeId, message: JobMsg) {
        match message {
            JobMsg::Read(id, after, reply) => {
                reply.send(self.read(&id, after));
            }
            JobMsg::Cancel(id, reply) => self.cancel(&id, reply),
        }
    }

    async fn status(&self) {}

    async fn tables(&self) -> Vec<StatusTable> {
        let mut table =
            StatusTable::new("Jobs", ["Submitted", "Job", "Program", "State", "Runs on"]);
        let dated_row = |job: &Job| (job.spec.submitted_us, row(job));
        let mut rows = Vec::from_iter(self.all().iter().filter_map(|role| role.read(dated_row)));
        rows.sort_by_key(|(submitted_us, _)| Reverse(*submitted_us));
        rows.into_iter().for_each(|(_, row)| table.push(row));
        vec![table]
    }

    async fn details(&self, id: &str) -> Vec<StatusTable> {
        let mut table = StatusTable::new("Output of the job", ["Last lines"]);
        let tail = self.find(id).and_then(|role| role.read(|job| job.output.lock().tail()));
        table.rows.extend(tail.map(|tail| vec![StatusValue::Detail(tail)]));
        vec![table]
    }

    async fn stop(&self) {
        // The tasks are taken out, since the lock cannot be held while they end.
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        self.is_stopping.send_replace(true);
        self.is_stopping.closed().await;
        tasks.shutdown().await;
    }
}

pub(super) fn roles_of(node: &Node) -> Result<Arc<Roles<JobDuty>>, Fault> {
    node.extension().ok_or_else(no_jobs)
}

fn no_jobs() -> Fault {
    Fault::new("this node does not accept jobs")
}

fn row(job: &Job) -> [StatusValue; 5] {
    let id = job.spec.token.job_id();
    let (state, node) = match &job.state {
        State::Waiting(_) => ("waiting for a node".into(), "".into()),
        State::Running(attempt) => ("running".into(), StatusValue::Node(attempt.node)),
        State::Finished(Ok(0)) => ("succeeded".into(), "".into()),
        // The user has asked for this end, so it is not shown as a failure.
        State::Finished(failure) if *failure == Err(CANCELLED.into()) => {
            (describe(failure).into(), "".into())
        }
        State::Finished(failure) => {
            let hint = format!("`mobula submit --attach {id}` prints its output");
            let age_us =
                job.finished_us.map_or(0, |finished_us| now_us().saturating_sub(finished_us));
            let age = Duration::from_micros(age_us);
            (StatusValue::failure(format!("{}; {hint}", describe(failure)), age), "".into())
        }
    };
    let submitted = SystemTime::UNIX_EPOCH + Duration::from_micros(job.spec.submitted_us);
    let program = job.spec.command.first().map_or("", String::as_str);
    [StatusValue::Time(submitted), id.as_str().into(), program.into(), state, node]
}

/// A `JoinSet` counts a task that has ended until it is joined.
fn remove_ended(tasks: &mut JoinSet<()>) {
    while tasks.try_join_next().is_some() {}
}
