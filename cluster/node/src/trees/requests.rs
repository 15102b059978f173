//! The requests that the root of a tree on the cluster answers for any node.

use std::time::Duration;

use mobula_actors::Reply;
use mobula_actors::carrier::Address;
use mobula_actors::id::NodeId;
use mobula_decisions::council::Input;
use mobula_supervision::{ChildState, Tree};
use serde::{Deserialize, Serialize};

use crate::trees::Trees;
use crate::trees::duplicates::DuplicateState;
use crate::trees::lines::{TREE_LINES_MAX, TreeLine, line};

/// The state of a tree on the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TreeStatus {
    /// The node of its root.
    pub root: NodeId,
    /// The number of nodes that store it; see [`Tree::copies`].
    pub replicas: usize,
    /// The root, followed by its children in start order. After 1,000 lines, one more line counts the rest.
    pub lines: Vec<TreeLine>,
    /// Set while a node declares a spec for the tree that is not applied. It says what differs, and why.
    // The answer on the wire lacks this, so it is asked for on its own.
    #[serde(skip)]
    pub spec_differs: Option<String>,
}

/// A node that is not the root drops the request, and the sender looks for the root again.
#[derive(Serialize, Deserialize)]
pub(crate) enum RootRequest {
    Status(Reply<TreeStatus>),
    Child(String, Reply<Option<Address>>),
    Remove(String, Reply<()>),
    Stop(Duration, Reply<()>),
    SpecDiffers(Reply<Option<String>>),
    Retry(Reply<bool>),
    DeleteRetained(String, Reply<()>),
    Retain(DuplicateState, Reply<()>),
}

impl Trees {
    pub(crate) async fn answer(&self, from: NodeId, name: &str, request: RootRequest) {
        let was_ended = matches!(&request, RootRequest::DeleteRetained(child, _) if self.ended.delete(name, child));
        let Some((id, root)) = self.councils.root_named(name) else {
            return match request {
                RootRequest::DeleteRetained(_, reply) if was_ended => reply.send(()),
                RootRequest::Retry(reply) if self.start_ended(name).await.is_some() => {
                    reply.send(true)
                }
                _ => {}
            };
        };
        let Some(tree) = root.tree() else { return };
        // The handle of a root that has stepped down answers as if the tree were empty.
        let is_current = || !root.has_stepped_down() && self.councils.rules(&id);
        match request {
            RootRequest::Status(reply) => reply_if(reply, self.status(tree).await, is_current),
            RootRequest::SpecDiffers(reply) => {
                reply_if(reply, root.following.lock().differs.clone(), is_current)
            }
            RootRequest::Child(child, reply) => {
                reply_if(reply, self.address(tree, &child).await, is_current)
            }
            RootRequest::Remove(child, reply) => {
                // Both fail if there is no such child, which is the result that was asked for.
                let _ = (tree.terminate(&child).await, tree.delete(&child).await);
                let is_stored = self.councils.flush(&id).await;
                reply_if(reply, (), || is_stored && is_current());
            }
            RootRequest::Retry(reply) => reply_if(reply, tree.end_pause().await, is_current),
            RootRequest::DeleteRetained(child, reply) => {
                self.delete_retained(&id, &child);
                // A spec may have been waiting because its child cannot read that state.
                root.following.lock().unsettle();
                let is_stored = self.councils.flush(&id).await;
                reply_if(reply, (), || is_stored && is_current());
            }
            RootRequest::Retain(state, reply) => self.retain_duplicate(&id, from, state, reply),
            RootRequest::Stop(timeout, reply) => {
                tree.stop(timeout).await;
                if is_current() {
                    self.step_council(&id, Input::Close);
                    if self.councils.flush(&id).await {
                        reply.send(());
                    }
                }
            }
        }
    }

    async fn status(&self, tree: &Tree) -> TreeStatus {
        let root = self.peers.id;
        let outline = tree.outline(TREE_LINES_MAX).await;
        let lines = outline.iter().map(|branch| line(&self.peers, branch)).collect();
        TreeStatus { root, replicas: tree.copies(), lines, spec_differs: None }
    }

    async fn address(&self, tree: &Tree, id: &str) -> Option<Address> {
        let mut children = tree.children().await.into_iter();
        let child = children.find(|child| child.id == id && child.state != ChildState::Stopped)?;
        let home = self.peers.id;
        Some(Address {
            actor: child.actor,
            epoch: child.epoch,
            node: child.node.unwrap_or(home),
            home,
        })
    }
}

fn reply_if<T: Send + 'static>(reply: Reply<T>, value: T, is_valid: impl Fn() -> bool) {
    if is_valid() {
        reply.send(value);
    }
}
