//! The messages between nodes about supervision trees that outlive their node.

use std::sync::Arc;

use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::{Payload, Reply, SpawnBoxed, protocol};
use serde::{Deserialize, Serialize};

use crate::access::authority::Violation;
use crate::hosting::position::TreeId;
use crate::protocol::NodeProtocol;
use crate::routing::roots::Founded;
use crate::trees::Trees;
use crate::trees::councils::CouncilId;
use crate::trees::orphans::Orphan;
use crate::trees::requests::RootRequest;
use crate::trees::retained::RetainedState;
use mobula_decisions::council::Message;

#[derive(Serialize, Deserialize)]
pub(crate) enum TreeMsg {
    /// Asks for the root of the tree with this name that outlives its nodes.
    Find { name: String, root: Reply<Option<(u64, NodeId)>> },
    /// Asks whether the sender may start a tree with this name. The answer is the root of the tree that
    /// exists or has precedence, if there is one.
    Claim { name: String, started: ActorId, root: Reply<Option<(u64, NodeId)>> },
    /// Asks for the orphans on the receiving node of a tree whose home is dead. They are ordered by
    /// child, and the answer begins after the given one.
    Orphans { tree: TreeId, after: Option<String>, orphans: Reply<Vec<Orphan>> },
    /// Makes the sender the home of this run. The answer is `false` if the run has ended.
    Adopt { actor: ActorId, epoch: Epoch, adopted: Reply<bool> },
    /// Carries a message between the members of a tree's council.
    Council { id: CouncilId, said: Box<Message<NodeId>> },
    /// Carries a request for the root of the tree with this name.
    Root { name: String, request: RootRequest },
    /// Tells a root that the sender has declared a spec. The answer says why it is not applied yet.
    Declared { name: String, differs: Reply<Option<String>> },
    /// Asks for the spec that the receiver has declared for a tree.
    Declaration { id: CouncilId, spec: Reply<Option<Payload>> },
    /// Asks for the retained checkpoints of the trees whose roots are on the receiver.
    Retained(Reply<Vec<RetainedState>>),
    /// Asks a root to take the sender, which is about to leave, out of its council.
    Withdraw { id: CouncilId, done: Reply<()> },
    /// The sender has resigned as the root, and names the receiver as its successor.
    Pass { id: CouncilId, adopted: Reply<()> },
    /// Asks when the tree with this name was founded, if the receiver is its root.
    Founded { name: String, founded: Reply<Option<Founded>> },
}

protocol!(TreeMsg = "mobula.trees/1", cold);

impl NodeProtocol for TreeMsg {
    type Module = Trees;

    fn check(&self, _: NodeId, _: &Trees) -> Result<(), Violation> {
        match self {
            // Statements about other nodes only take effect once those nodes are gone or have released a tree
            // (HE-1, OP-2), and a member of a council speaks for itself.
            Self::Find { .. }
            | Self::Claim { .. }
            | Self::Orphans { .. }
            | Self::Adopt { .. }
            | Self::Council { .. }
            | Self::Declared { .. }
            | Self::Declaration { .. }
            | Self::Retained(_)
            | Self::Withdraw { .. }
            | Self::Pass { .. }
            | Self::Founded { .. }
            | Self::Root { .. } => Ok(()),
        }
    }

    async fn handle(self, from: NodeId, trees: Arc<Trees>) {
        match self {
            Self::Find { name, root } => root.send(trees.tree_or_claim_here(&name)),
            Self::Claim { name, started, root } => {
                root.send(trees.answer_claim(from, &name, started));
            }
            Self::Orphans { tree, after, orphans } => {
                let runtime = trees.peers.system.runtime().clone();
                runtime.spawn_boxed(async move {
                    orphans.send(trees.orphans_here(&tree, after.as_deref()).await);
                });
            }
            Self::Adopt { actor, epoch, adopted } => {
                adopted.send(trees.adopt_here(from, actor, epoch));
            }
            Self::Council { id, said } => trees.council_said(from, &id, *said),
            Self::Declared { name, differs } => {
                let runtime = trees.peers.system.runtime().clone();
                runtime.spawn_boxed(async move { differs.send(trees.declared(&name).await) });
            }
            Self::Declaration { id, spec } => {
                let declared = trees.own_declaration(&id);
                let declared =
                    declared.filter(|it| !it.has_code() || trees.peers.has_code_right(from));
                spec.send(declared.map(|it| Payload(it.encode())));
            }
            Self::Retained(reply) => reply.send(trees.retained_here()),
            Self::Root { name, request } => {
                let runtime = trees.peers.system.runtime().clone();
                runtime.spawn_boxed(async move { trees.answer(from, &name, request).await });
            }
            Self::Founded { name, founded } => {
                founded.send(trees.councils.root_named(&name).map(|(id, _)| trees.founded(&id)));
            }
            Self::Withdraw { id, done } => {
                let runtime = trees.peers.system.runtime().clone();
                runtime.spawn_boxed(async move { trees.let_withdraw(&id, from, done).await });
            }
            Self::Pass { id, adopted } => {
                let runtime = trees.peers.system.runtime().clone();
                runtime.spawn_boxed(async move { trees.receive_tree(&id, from, adopted).await });
            }
        }
    }
}
