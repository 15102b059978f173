//! Runs the attempts of the jobs that nodes of 0.5.0 have accepted from, or together with, release 0.4.0.
//!
//! Such a job names up to three *replicas*, which never change and are never of this release. The first living one
//! places the runners, and these report to all of them.

use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_actors::{Actor, Context, Fault, kind};
use mobula_node::{Member, Node, extension};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::process::{Failure, Output, Prepared};
use super::protocol::{Attempt, Chunk, JobMsg, JobSpec, NoMessage, Token, Update};
use super::runner::{launch, update_for};
use super::service::Jobs;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How often a job without output checks whether it has been cancelled.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node may be unknown before it counts as gone. It may have joined just now.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs one attempt of such a job.
pub(super) struct ReportingRunner;
kind!(ReportingRunner = "mobula.code.job-run");

impl Actor for ReportingRunner {
    /// The job, and the number of the attempt.
    type Args = (JobSpec, u32);
    type Msg = NoMessage;
    const IS_BOXED: bool = true;

    async fn start((spec, number): Self::Args, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        let (node, living) = (Node::of(ctx)?, spec.replicas.clone());
        let mut replicas = Replicas { node, token: spec.token, living };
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

struct Replicas {
    node: Node,
    token: Token,
    living: Vec<NodeId>,
}

impl Replicas {
    /// Runs an attempt for as long as the replicas accept its updates.
    async fn follow(&mut self, attempt: Attempt, prepared: Prepared) -> Result<u8, Failure> {
        self.report(Update::Running(attempt)).await?;
        let (sender, output) = mpsc::channel(1);
        let (status, forwarded) =
            tokio::join!(prepared.run(self.node.clone(), sender), self.forward(attempt, output));
        forwarded.and(status)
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
