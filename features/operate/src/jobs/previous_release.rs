//! Jobs as release 0.4.0 keeps them. This serves its `mobula submit`, and clusters that still have one of its nodes.
//!
//! Such a job names up to three *replicas*, which never change. Each of them has a role of its own that no other node
//! may hold. The first living replica places the runners, and these report to all of them.
//!
//! Invariant **JB-1**: an update is accepted only with the whole token of its job. The id, which is public, allows no
//! more than reading and cancelling, and each of those needs a right.

use std::time::Duration;

use futures::future::join_all;
use mobula_actors::id::NodeId;
use mobula_actors::{Actor, Context, Fault, kind};
use mobula_node::{Member, Node, WeakNode, extension};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::duty::{JobRole, interrupt, place};
use super::job::{Job, State};
use super::process::{Failure, Output, Prepared};
use super::protocol::{Attempt, Chunk, JobMsg, JobSpec, NoMessage, Token, Update};
use super::runner::{launch, update_for};
use super::service::Jobs;

const NAME_PREFIX: &str = "replica:";
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How often a job without output checks whether it has been cancelled.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node may be unknown before it counts as gone. It may have joined just now.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a job may wait in all. This also ends a job whose submission was interrupted.
const WAITING_TIMEOUT: Duration = Duration::from_mins(30);

/// Runs one attempt of such a job.
pub(super) struct ReportingRunner;
kind!(ReportingRunner = "mobula.code.job-run");

impl Actor for ReportingRunner {
    /// The job, and the number of the attempt.
    type Args = (JobSpec, u32);
    type Msg = NoMessage;
    const IS_BOXED: bool = true;

    async fn start((spec, number): Self::Args, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let mut replicas = Replicas::new(Node::of(ctx)?, &spec);
        let run = async move |attempt, prepared| {
            let ended = replicas.follow(attempt, prepared).await;
            replicas.announce(update_for(attempt, ended)).await;
        };
        launch(ctx, &spec, number, run).await.map(|()| Self)
    }

    async fn handle(&mut self, _: NoMessage, _: &mut Context<Self>) -> Result<(), Fault> {
        Ok(())
    }
}

/// Returns the replicas for a new job, given the members that accept jobs with the oldest first. There are none unless
/// one of these is of 0.4.0.
#[cfg(feature = "cli")]
pub(crate) fn replicas_among(hosts: &[Member]) -> Vec<NodeId> {
    let count = if hosts.iter().all(super::duty::runs_jobs) { 0 } else { 3 };
    hosts.iter().take(count).map(|host| host.node).collect()
}

/// Returns the name of the role in which a replica keeps the job with this id.
pub(super) fn replica_name(id: &str) -> String {
    format!("{NAME_PREFIX}{id}")
}

pub(super) fn is_replica(role: &str) -> bool {
    role.starts_with(NAME_PREFIX)
}

/// Applies the update of a runner or of another replica, and returns whether it was accepted (JB-1).
pub(super) fn accept(job: &mut Job, token: Token, update: Update) -> bool {
    // The id is only the start of the digest, so another token can have the same id.
    job.spec.token.digest() == token.digest() && job.apply(update)
}

/// Sees a job through on one of its replicas.
pub(super) async fn supervise(node: WeakNode, role: JobRole) {
    while let Some((node, (spec, state))) =
        node.upgrade().zip(role.read(|job| (job.spec.clone(), job.state.clone())))
    {
        let has_changed = role.until(|job| job.state != state);
        match state {
            State::Waiting(number) => {
                let earlier =
                    spec.replicas.iter().take_while(|replica| Some(**replica) != node.id());
                let are_gone = join_all(earlier.map(|replica| until_gone(&node, *replica)));
                tokio::select! {
                    biased;
                    () = has_changed => {}
                    _ = are_gone => place(&node, &role, ReportingRunner::spec((spec, number)), number).await,
                    () = sleep(WAITING_TIMEOUT) => {
                        let late = Update::Finished(Err("the job was not started in time".into()));
                        drop(role.change(|job| job.apply(late)));
                    }
                }
            }
            State::Running(attempt) => tokio::select! {
                () = has_changed => {}
                () = until_gone(&node, attempt.node) => interrupt(&role, attempt),
            },
            State::Finished(ref outcome) => {
                Jobs::forget_oldest(&node);
                return Replicas::new(node, &spec)
                    .announce(Update::Finished(outcome.clone()))
                    .await;
            }
        }
    }
}

struct Replicas {
    node: Node,
    token: Token,
    living: Vec<NodeId>,
}

impl Replicas {
    fn new(node: Node, spec: &JobSpec) -> Self {
        Self { node, token: spec.token, living: spec.replicas.clone() }
    }

    /// Runs an attempt for as long as the replicas accept its updates.
    async fn follow(&mut self, attempt: Attempt, prepared: Prepared) -> Result<u8, Failure> {
        self.report(Update::Running(attempt)).await?;
        let (sender, output) = mpsc::channel(1);
        let (status, ()) = tokio::try_join!(
            prepared.run(self.node.clone(), sender),
            self.forward(attempt, output)
        )?;
        Ok(status)
    }

    async fn forward(
        &mut self,
        attempt: Attempt,
        mut output: mpsc::Receiver<Output>,
    ) -> Result<(), Failure> {
        for sequence in 1.. {
            let position = (attempt.number, sequence);
            let update = match timeout(HEARTBEAT_INTERVAL, output.recv()).await {
                Ok(Some((stream, bytes))) => {
                    Update::Output(attempt, Chunk { position, stream, bytes })
                }
                Ok(None) => break,
                Err(_) => Update::Running(attempt),
            };
            self.report(update).await?;
        }
        Ok(())
    }

    /// Fails unless all living replicas accept the update, and there is at least one. They are asked in order, so that
    /// the first decides between two runners.
    async fn report(&mut self, update: Update) -> Result<(), Failure> {
        let refused = || {
            Failure::Other(Fault::new("the job was cancelled, or has lost the nodes that store it"))
        };
        for replica in self.living.clone() {
            match self.send(replica, &update).await {
                Some(true) => {}
                Some(false) => return Err(refused()),
                None => self.living.retain(|other| *other != replica),
            }
        }
        if self.living.is_empty() { Err(refused()) } else { Ok(()) }
    }

    /// Sends the update to all living replicas, whatever they answer.
    async fn announce(&self, update: Update) {
        for replica in &self.living {
            self.send(*replica, &update).await;
        }
    }

    /// Repeats the update until it is answered, or returns `None` when the replica is gone.
    async fn send(&self, replica: NodeId, update: &Update) -> Option<bool> {
        let jobs = self.node.extension_on::<Jobs>(replica)?;
        let answered = async {
            loop {
                match jobs.call(|reply| JobMsg::Update(self.token, update.clone(), reply)).await {
                    Ok(accepted) => return accepted,
                    Err(_) => sleep(RETRY_INTERVAL).await,
                }
            }
        };
        tokio::select! {
            accepted = answered => Some(accepted),
            () = until_gone(&self.node, replica) => None,
        }
    }
}

async fn until_gone(node: &Node, other: NodeId) {
    let is_known = |member: &Member| member.node.key == other.key && member.node.boot >= other.boot;
    node.until(DISCOVERY_TIMEOUT, |members| members.iter().any(is_known)).await;
    extension::gone(node, other).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::job::tests::job_with_one_retry;

    /// JB-1.
    #[test]
    fn only_the_token_of_a_job_sets_its_result() {
        let (token, other) = (Token([1; 32]), Token([2; 32]));
        let mut job = job_with_one_retry(token);
        assert!(!accept(&mut job, other, Update::Finished(Ok(0))));
        assert!(accept(&mut job, token, Update::Finished(Ok(0))));
    }
}
