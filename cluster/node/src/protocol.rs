//! The protocols between a module of one node and the same module of another node.
//!
//! Each module has its own protocol, and each node has an actor with a well-known id that receives
//! it. This is an ordinary actor, so that deadlines, refusals and answers work as for every other
//! actor. It runs on the system runtime and needs no credit.
//!
//! To add a message, add a variant to the protocol of its module, its effect to `handle`, and its right to
//! the [table of requests](crate::access::requests). Then look at `check`: where one answer holds for all
//! messages of a protocol, the compiler does not ask whether it holds for the new one.
//!
//! Invariants:
//! - **NP-1** A module knows which node sent a message, regardless of the contents of the message.
//! - **NP-2** A message that a node sends in the name of another node has no effect.
//! - **NP-3** A message whose sender lacks the right to it has no effect; a caller gets `Rejected`
//!   with the missing right.

use std::future::Future;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};

use mobula_actors::carrier::Address;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::{ActorRef, Protocol, Receive, SpawnBoxed, SpawnError, Why};

use crate::access::authority::Violation;
use crate::members::peers::{Peers, origin_of};
use mobula_decisions::machine::Rng;

/// The protocol between the instances of a module on two nodes.
pub(crate) trait NodeProtocol: Protocol {
    /// The module that receives the messages.
    type Module: Send + Sync + 'static;

    /// The number of messages that may wait for the module. It is large enough for every actor of a
    /// node to end at once: one-way messages, such as the end of a watched run, are not repeated.
    const WAITING_MAX: usize = 65_536;

    /// Checks whether a correct node can have sent this message (NP-2). A violation closes the
    /// connection.
    fn check(&self, from: NodeId, module: &Self::Module) -> Result<(), Violation>;

    /// Whether a sender that lives has given up actors, so that its last messages about them may arrive too late.
    fn is_giving_up(_from: NodeId, _module: &Self::Module) -> bool {
        false
    }

    /// Handles the message. The next message waits until this returns, so anything slow belongs in
    /// a task.
    fn handle(self, from: NodeId, module: Arc<Self::Module>) -> impl Future<Output = ()> + Send;
}

/// Returns the well-known id of the actor that receives a protocol on `node`. The number 0 marks
/// actors that need no credit.
pub(crate) fn module_id<M: Protocol>(node: NodeId) -> ActorId {
    let name = M::NAME.bytes().fold(0u64, |hash, byte| Rng::new(hash ^ u64::from(byte)).next_u64());
    ActorId { origin: origin_of(node) ^ name, number: 0 }
}

/// The actor that receives the protocol of one module.
struct Receiver<M: NodeProtocol> {
    peers: Weak<Peers>,
    module: Weak<M::Module>,
}

impl<M: NodeProtocol> Receive for Receiver<M> {
    type Msg = M;

    /// `from` is the peer of the connection (NP-1).
    async fn receive(&mut self, from: NodeId, message: M) -> ControlFlow<()> {
        let (Some(peers), Some(module)) = (self.peers.upgrade(), self.module.upgrade()) else {
            return ControlFlow::Break(());
        };
        if let Err(violation) = message.check(from, &module) {
            // A node that was paused may not know yet that others have taken over its actors.
            let is_outdated = matches!(violation, Violation::NotHome(_) | Violation::NotHost(_))
                && (peers.membership.is_gone(from) || M::is_giving_up(from, &module));
            if !is_outdated {
                peers.accuse(from, &violation);
            }
            return ControlFlow::Continue(());
        }
        message.handle(from, module).await;
        ControlFlow::Continue(())
    }
}

impl Peers {
    /// Starts the actor that receives the protocol of `module`.
    pub(crate) fn receive<M: NodeProtocol>(
        self: &Arc<Self>,
        module: &Arc<M::Module>,
    ) -> Result<(), SpawnError> {
        let receiver =
            Receiver::<M> { peers: Arc::downgrade(self), module: Arc::downgrade(module) };
        self.system.spawn_receiver(module_id::<M>(self.id), M::WAITING_MAX, receiver)
    }

    /// Returns a reference to the module that receives `M` on a node, which may be this one, or
    /// `None` if this node is stopping.
    // Other crates then use the instances of this one, each of which has a whole codec.
    #[inline(never)]
    pub(crate) fn module<M: Protocol>(&self, node: NodeId) -> Option<ActorRef<M>> {
        let address = Address { actor: module_id::<M>(node), epoch: Epoch(1), node, home: node };
        Some(ActorRef::at(&self.system, self.carrier()?, address))
    }

    /// Sends a message that needs no answer. If there is no connection, the message waits for one
    /// in the background.
    pub(crate) fn tell<M: NodeProtocol>(&self, node: NodeId, message: M) {
        let module = self.module(node).filter(|_| !self.membership.is_gone(node));
        let Some(module) = module else { return };
        let Err(refused) = module.cast(message) else { return };
        self.system.runtime().spawn_boxed(async move {
            // Only a node that is gone has no route, and its end is reported by itself.
            if let Err(refused) = module.send(refused.message).await
                && refused.why != Why::NoRoute
            {
                warn_unsent(node, M::NAME, &refused.why);
            }
        });
    }
}

// A log line is much code, so this is not compiled again for each protocol.
fn warn_unsent(node: NodeId, protocol: &str, why: &Why) {
    tracing::warn!(
        target: "mobula::node", %node, %why, protocol,
        "an internal message could not be sent: unless that node has just stopped, check the network to it"
    );
}
