//! The role of a job: how a node copies its record, and what its holder does while no attempt runs.
//!
//! Invariant **JD-1**: a process runs only while its node has locked the role, and starts only when the standbys know
//! of the attempt. So a holder that finds an attempt in an unlocked record knows that it was interrupted.

use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_actors::{Actor, Fault, Kind};
use mobula_node::roles::{Duty, Role};
use mobula_node::{Member, Node, WeakNode};
use tokio::sync::oneshot;

use super::job::{Job, State};
use super::protocol::{Attempt, INTERRUPTED, JobMsg, JobSpec, TRANSFER_TIMEOUT, Update};
use super::runner::{Runner, until_down};
use super::service::Jobs;

const PLACEMENT_TIMEOUT: Duration = Duration::from_mins(10);

pub(crate) struct JobDuty;

pub(super) type JobRole = Role<JobDuty>;

impl Duty for JobDuty {
    type Record = Job;
    const PROTOCOL: &'static str = "mobula.code.jobs/1";
    const STANDBYS: usize = 2;

    fn may_hold(_: &str, member: &Member) -> bool {
        member.kinds.iter().any(|kind| kind == Runner::NAME)
    }

    async fn receive(
        node: Node,
        from: NodeId,
        mut job: Job,
        own: Option<Job>,
    ) -> Result<Job, Fault> {
        match own {
            Some(own) => {
                job.output = own.output;
                job.spec.files = if job.is_finished() { Vec::new() } else { own.spec.files };
            }
            None => copy_files(&node, &mut job.spec).await?,
        }
        fetch_output(&node, from, &job).await?;
        Ok(job)
    }

    async fn serve(node: WeakNode, role: JobRole) {
        while let Some((node, (spec, state))) =
            node.upgrade().zip(role.read(|job| (job.spec.clone(), job.state.clone())))
        {
            match state {
                State::Waiting(number) => place(&node, &role, spec, number).await,
                State::Running(attempt) => interrupt(&role, attempt),
                State::Finished(_) => return Jobs::forget_oldest(&node),
            }
            if !role.is_held() {
                return;
            }
        }
    }
}

/// An object ends with its owner, so each node that keeps a job makes copies of its own.
pub(super) async fn copy_files(node: &Node, spec: &mut JobSpec) -> Result<(), Fault> {
    for (_, content) in &mut spec.files {
        let bytes = content.get().timeout(TRANSFER_TIMEOUT).await?;
        *content = node.put(bytes.to_vec()).await?;
    }
    Ok(())
}

/// Starts the runner of an attempt, and returns when the job no longer waits for it.
async fn place(node: &Node, role: &JobRole, spec: JobSpec, number: u32) {
    let Some((demand, jobs)) = role.read(Job::demand).zip(Jobs::of(node).ok()) else {
        return;
    };
    let runner = Runner::spec((spec, number)).needs(demand).anywhere();
    let runner = runner.placement_timeout(PLACEMENT_TIMEOUT).start_timeout(TRANSFER_TIMEOUT);
    // A runner can take the role before its start is confirmed, and abandoning the start would then end it.
    let (report, started) = oneshot::channel();
    let (node, job) = (node.clone(), role.clone());
    jobs.spawn(async move {
        tokio::select! {
            started = node.spawn(runner) => drop(report.send(started)),
            () = job.until(Job::is_finished) => {}
        }
    });
    let failure = async {
        match started.await {
            Ok(Ok(runner)) => until_down(&runner).await,
            Ok(Err(error)) => return error.to_string(),
            // The job has finished, or this node is stopping.
            Err(_) => std::future::pending().await,
        }
        "the job was interrupted as it started".to_owned()
    };
    let is_waiting = |job: &Job| job.state == State::Waiting(number);
    let failure = tokio::select! {
        () = role.until(|job| !is_waiting(job)) => return,
        failure = failure => failure,
    };
    // If the role has passed on meanwhile, the next holder places the attempt again.
    let _ = role.change(|job| is_waiting(job).then(|| job.end_attempt(number, Err(failure))));
}

/// Ends an attempt whose runner is gone.
fn interrupt(role: &JobRole, attempt: Attempt) {
    // If the role has passed on meanwhile, the next holder does this.
    let _ = role.change(|job| job.apply(Update::Exited(attempt, Err(INTERRUPTED.into()))));
}

async fn fetch_output(node: &Node, holder: NodeId, job: &Job) -> Result<(), Fault> {
    let jobs =
        node.extension_on::<Jobs>(holder).ok_or_else(|| Fault::new("the node has stopped"))?;
    loop {
        let end = job.output.lock().end();
        if end >= job.output_end {
            return Ok(());
        }
        let read = jobs.call(|reply| JobMsg::Read(job.spec.token.job_id(), end, reply));
        let progress =
            read.timeout(TRANSFER_TIMEOUT).await?.filter(|progress| !progress.chunks.is_empty());
        job.output
            .lock()
            .extend(progress.ok_or_else(|| Fault::new("the holder no longer has the output"))?);
    }
}
