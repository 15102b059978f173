//! Finds a detached actor from any node, without the node that created it.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::{CallError, Why};
use mobula_node::extension::reaches_majority;
use mobula_node::{ClusterTree, ClusterTreeError, Node, Standing, TreeLine, WeakNode};
use mobula_resources::store::Secret;
use serde::{Deserialize, Serialize};

use super::detached;
use super::kind::keeps_actors;
use crate::error::TaskError;
use crate::limits::EXIT_GRACE;
use crate::owner::Owner;
use crate::owner::cell::{Publisher, Source};
use crate::owner::handle::Handle;
use crate::protocol::{CancelMode, Referent, Supervised};

/// How long a detached supervisor may take to stop its children.
pub(super) const STOP_TIMEOUT: Duration = EXIT_GRACE.saturating_mul(2);

/// The pause before a tree is asked again that is out of reach, or still being taken over.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How often a node asks whether a detached actor still needs its files.
const SWEEP_INTERVAL: Duration = Duration::from_secs(20);

/// All that the handle of a detached actor has.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Address {
    /// The name that the user gave to the actor or to its supervisor.
    pub(super) name: String,
    pub(super) child: String,
    pub(super) secret: Secret,
}

/// What a handle stays with.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Actor,
    Name,
}

impl Address {
    /// Returns a source that follows the actor until it has ended. Dropping it does not end the actor.
    pub(crate) fn attach(self, owner: Arc<Owner>) -> Arc<Source> {
        self.attach_after(owner, None)
    }

    /// Like `attach`, but first waits for the `start` of the actor, and fails with its error.
    pub(super) fn attach_after(self, owner: Arc<Owner>, start: Option<Handle>) -> Arc<Source> {
        Source::spawn(|location| async move {
            let error = match await_start(&owner, start).await {
                Ok(()) => self.follow(&owner, &location, Target::Actor).await,
                Err(error) => error,
            };
            location.publish(Err(error));
        })
    }

    /// Like `attach`, but continues with a later actor of the same name.
    pub(crate) fn attach_to_name(self, owner: Arc<Owner>) -> Arc<Source> {
        Source::spawn(|location| async move {
            location.publish(Err(self.follow(&owner, &location, Target::Name).await));
        })
    }

    /// Returns the address of the actor that has the name now, or else this address.
    pub(crate) async fn renewed(self, owner: &Owner) -> Self {
        detached::find(owner, &self.name, None).await.ok().flatten().unwrap_or(self)
    }

    /// Ends the actor for good, and its supervisor if that has no other child.
    pub(crate) async fn kill(&self, owner: &Owner) -> Result<(), TaskError> {
        for start in owner.sources_of(&self.secret).await {
            owner.cancel(&start, CancelMode::USUAL);
            // This waits until the cancellation has arrived. A start that was faster has left a tree.
            let _ = owner.resolve(&start, 0).await;
        }
        let node = &owner.node.upgrade().ok_or(TaskError::Stopped)?;
        // The name may belong to a later actor by now.
        if self.has_ended(node).await {
            return Ok(());
        }
        let tree = tree_named(node, &self.name);
        let killed = async {
            let is_sibling = |line: &TreeLine| line.name != self.child && line.state != "stopped";
            if tree.status().await?.lines.iter().skip(1).any(is_sibling) {
                tree.remove(&self.child).await
            } else {
                tree.stop(STOP_TIMEOUT).await
            }
        };
        match killed.await {
            Ok(()) | Err(ClusterTreeError::NotFound(_)) => Ok(()),
            Err(why) => Err(TaskError::Encoding(format!("cannot kill {}: {why}", self.name))),
        }
    }

    /// Waits until the actor has ended for good. Returns `false` if this node ends first.
    pub(super) async fn until_ended(&self, node: &WeakNode) -> bool {
        // An actor also seems to have ended before its tree has started, and from a node that is cut off.
        // So two checks in a row must agree.
        let mut seemed_ended = false;
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            let Some(node) = node.upgrade() else { return false };
            // A tree that has lost its quorum is not found until most nodes are back.
            let has_ended = self.has_ended_for_good(&node).await
                && reaches_majority(&node).await
                && !self.may_be_retained(&node).await;
            if has_ended && seemed_ended {
                return true;
            }
            seemed_ended = has_ended;
        }
    }

    /// Whether the actor is known to have ended. An actor that does not answer has not.
    async fn has_ended(&self, node: &Node) -> bool {
        match self.find(node).await {
            Ok(Some(actor)) => actor.is_replaced().await,
            Ok(None) => true,
            Err(_) => false,
        }
    }

    /// A child that has stopped can start again with a sibling, as long as its tree lists it.
    async fn has_ended_for_good(&self, node: &Node) -> bool {
        let is_stopped_here = |line: &TreeLine| line.name == self.child && line.state == "stopped";
        self.has_ended(node).await
            && match tree_named(node, &self.name).status().await {
                Ok(status) => !status.lines.iter().skip(1).any(is_stopped_here),
                Err(error) => matches!(error, ClusterTreeError::NotFound(_)),
            }
    }

    /// `mobula retry` can start an actor again while its state is retained, and that needs its files.
    async fn may_be_retained(&self, node: &Node) -> bool {
        let tree = tree_name(&self.name);
        node.retained_states().await.map_or(true, |all| all.iter().any(|state| state.tree == tree))
    }

    async fn follow(mut self, owner: &Owner, location: &Publisher, target: Target) -> TaskError {
        let mut may_be_starting = true;
        loop {
            if target == Target::Name {
                self = self.renewed(owner).await;
            }
            let Some(node) = owner.node.upgrade() else { return TaskError::Stopped };
            match self.find(&node).await {
                Ok(Some(actor)) => location.publish(Ok(Referent::Supervised(Arc::new(actor)))),
                Ok(None) if std::mem::take(&mut may_be_starting) => {
                    drop(node);
                    match await_start(owner, owner.sources_of(&self.secret).await.pop()).await {
                        Ok(()) => continue,
                        Err(error) => return error,
                    }
                }
                Ok(None) => return TaskError::ActorDied(format!("{} has ended", self.name)),
                Err(ClusterTreeError::Call(error)) if !is_denied(&error) => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
                Err(why) => return TaskError::rejected(&self.name, why),
            }
            drop(node);
            location.lost().await;
        }
    }

    async fn find(&self, node: &Node) -> Result<Option<Supervised>, ClusterTreeError> {
        let is_cut_off = || {
            let is_silent =
                |standing| matches!(standing, Standing::Suspect | Standing::Unreachable);
            node.members().iter().any(|member| keeps_actors(member) && is_silent(member.standing))
        };
        match tree_named(node, &self.name).child(&self.child).await {
            Ok(actor) => Ok(actor.map(|actor| Supervised { actor, secret: self.secret })),
            // The nodes that know the tree may be those that do not answer.
            Err(ClusterTreeError::NotFound(_)) if is_cut_off() => {
                Err(CallError::Rejected(Why::Unreachable).into())
            }
            Err(ClusterTreeError::NotFound(_)) => Ok(None),
            Err(why) => Err(why),
        }
    }
}

/// The prefix keeps these trees apart from those of Rust programs.
pub(super) fn tree_name(name: &str) -> String {
    format!("python:{name}")
}

pub(super) fn tree_named(node: &Node, name: &str) -> ClusterTree {
    node.cluster_tree(tree_name(name))
}

async fn await_start(owner: &Owner, start: Option<Handle>) -> Result<(), TaskError> {
    let Some(start) = start else { return Ok(()) };
    match owner.resolve(&start, 0).await {
        // If the creator has gone, its start may have succeeded all the same.
        Ok(_) | Err(TaskError::Lost(_)) => Ok(()),
        Err(TaskError::Cancelled) => Err(TaskError::killed()),
        Err(error) => Err(error),
    }
}

fn is_denied(error: &CallError) -> bool {
    matches!(error, CallError::Rejected(Why::Denied(_)))
}
