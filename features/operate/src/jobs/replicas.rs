//! Sends updates to the replicas of a job.

use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_node::{Member, Node, extension};
use tokio::time::sleep;

use super::protocol::{JobMsg, JobSpec, Token, Update};
use super::service::Jobs;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a node may be unknown before it counts as gone. It may have joined just now.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Replicas {
    node: Node,
    token: Token,
    living: Vec<NodeId>,
}

impl Replicas {
    pub(super) fn new(node: Node, spec: &JobSpec) -> Self {
        Self { node, token: spec.token, living: spec.replicas.clone() }
    }

    /// Returns whether all living replicas accept the update, and there is at least one. They are
    /// asked in order, so that the first decides between two runners.
    pub(super) async fn accept(&mut self, update: Update) -> bool {
        for replica in self.living.clone() {
            match self.send(replica, &update).await {
                Some(true) => {}
                Some(false) => return false,
                None => self.living.retain(|other| *other != replica),
            }
        }
        !self.living.is_empty()
    }

    /// Sends the update to all living replicas, whatever they answer.
    pub(super) async fn announce(&self, update: Update) {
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

pub(super) async fn until_gone(node: &Node, other: NodeId) {
    let is_known = |member: &Member| member.node.key == other.key && member.node.boot >= other.boot;
    node.until(DISCOVERY_TIMEOUT, |members| members.iter().any(is_known)).await;
    extension::gone(node, other).await;
}
