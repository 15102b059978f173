//! Submits, reads and cancels jobs, as a member of the cluster without capacity.

use std::time::{Duration, Instant};

use mobula_actors::id::NodeId;
use mobula_actors::{Actor, CallError, Kind, Reply};
use mobula_command::learn_members;
use mobula_node::{Member, Node, Standing};

use super::connect::CONNECT_TIMEOUT;
use crate::error::{Context, OperateError, Result};
use crate::jobs::protocol::{JobMsg, JobSpec, Position, Progress, TRANSFER_TIMEOUT};
use crate::jobs::{Jobs, Submission};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Long enough for an overloaded member to say what it hosts.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct JobClient<'a> {
    node: &'a Node,
    /// The node that answered last.
    preferred: Option<NodeId>,
}

impl<'a> JobClient<'a> {
    /// Waits until it is known which nodes accept jobs.
    pub(super) async fn connect(node: &'a Node) -> Result<Self> {
        if !learn_members(node, JOIN_TIMEOUT).await {
            return Err(OperateError::new("cannot reach the cluster: check that it is running"));
        }
        if hosts(node).is_empty() {
            let remedy = "start them with `mobula node`, or build them with `.accept_jobs()`";
            return Err(OperateError::new(format!("no node accepts jobs: {remedy}")));
        }
        Ok(Self { node, preferred: None })
    }

    /// Stores a job on the oldest node, which is the least likely to be scaled away, and returns its id.
    pub(super) async fn submit(&mut self, spec: JobSpec) -> Result<String> {
        let (id, mut hosts) = (spec.token.job_id(), hosts(self.node));
        hosts.retain(Member::is_available);
        let oldest = hosts.first().map(|host| host.node).ok_or_else(|| {
            OperateError::new("all nodes that accept jobs are draining or silent: try again")
        })?;
        let submission = Submission::spec(spec).on(oldest);
        let submission =
            submission.placement_timeout(CONNECT_TIMEOUT).start_timeout(TRANSFER_TIMEOUT);
        match self.node.spawn(submission).await {
            Ok(submission) => submission.stop(),
            Err(error) => {
                // This fails if no node has the job yet.
                let _ = self.cancel(&id).await;
                return Err(error).context("cannot submit the job");
            }
        }
        Ok(id)
    }

    pub(super) async fn read(&mut self, id: &str, after: Position) -> Result<Progress> {
        let answer = self.ask(|reply| JobMsg::Read(id.into(), after, reply)).await;
        answer.context(format!("cannot read the job {id}"))
    }

    pub(super) async fn cancel(&mut self, id: &str) -> Result<()> {
        let answer = self.ask(|reply| JobMsg::Cancel(id.into(), reply)).await;
        answer.context(format!("cannot cancel the job {id}"))
    }

    /// Returns the answer of the first node that has the job. Failed calls are retried for a while.
    async fn ask<T: Send + 'static>(
        &mut self,
        request: impl Fn(Reply<Option<T>>) -> JobMsg,
    ) -> Result<T, String> {
        let (began, mut was_missing) = (Instant::now(), false);
        loop {
            match self.ask_once(&request).await {
                Ok(Some(answer)) => return Ok(answer),
                // The job may have moved to a node that had just been asked, or was not known yet.
                Ok(None) if !std::mem::replace(&mut was_missing, true) => {
                    learn_members(self.node, CONNECT_TIMEOUT).await;
                }
                Ok(None) => {
                    return Err("no node has it; `mobula top --services` lists the jobs".into());
                }
                Err(error) if began.elapsed() > CONNECT_TIMEOUT => return Err(error.to_string()),
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn ask_once<T: Send + 'static>(
        &mut self,
        request: impl Fn(Reply<Option<T>>) -> JobMsg,
    ) -> Result<Option<T>, CallError> {
        let (mut candidates, mut result) = (hosts(self.node), Ok(None));
        candidates.sort_by_key(|host| Some(host.node) != self.preferred);
        for host in candidates.into_iter().map(|host| host.node) {
            let Some(jobs) = self.node.extension_on::<Jobs>(host) else { break };
            self.preferred = Some(host);
            match jobs.call(&request).await {
                Ok(None) => {}
                Ok(answer) => return Ok(answer),
                Err(error) => result = Err(error),
            }
        }
        result
    }
}

/// Returns the nodes that accept jobs, the oldest first.
fn hosts(node: &Node) -> Vec<Member> {
    let mut hosts = node.members();
    hosts.retain(|member| {
        member.standing != Standing::Gone
            && member.kinds.iter().any(|kind| kind == Submission::NAME)
    });
    hosts.sort_by_key(|host| host.node.boot);
    hosts
}
