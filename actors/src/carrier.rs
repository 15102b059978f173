//! The interface between actor references and the network of a cluster.
//!
//! This crate has no network code. A node in a cluster gives its engine a [`Carrier`], which
//! transports messages to actors on other nodes.

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Instant;

use serde::{Deserialize, Serialize};

use crate::engine::Engine;
use crate::error::{CallError, Why};
use crate::exit::Exit;
use crate::id::{ActorId, Epoch, NodeId};
use crate::interchange::Interchange;
pub use crate::monitor::{Monitor, OnDown};
#[doc(hidden)]
pub use crate::reference::keyed::{KeyAddress, KeyResolver, KeyRoute};
use crate::wire::{CallId, Outgoing, Payloads, Request, Schema};

/// A boxed future.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The last known location of an actor. An address grants no rights.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Address {
    /// The actor.
    pub actor: ActorId,
    /// The last known run.
    pub epoch: Epoch,
    /// The node of that run.
    pub node: NodeId,
    /// The node of the supervisor, which can restart the actor and knows its current location.
    pub home: NodeId,
}

/// The receiver of the answer to a pending call, with its type erased.
pub trait Answer: Send + Sync {
    /// Completes the call with the answer from `from`. Only the first call has an effect.
    fn answer(&self, carrier: &Arc<dyn Carrier>, from: NodeId, head: &[u8], payloads: Payloads);
    /// Completes the call with an error.
    fn fail(&self, error: CallError);
    /// Returns the actor that was called, if the caller is on this node.
    fn callee(&self) -> Option<ActorId> {
        None
    }
}

/// Is notified when a caller on another node gives up.
pub trait CancelWatcher: Send + Sync {
    /// Reports that the call is cancelled. This must not block, and may be called more than once.
    fn cancelled(&self);
}

/// The transport between nodes, implemented by the node.
pub trait Carrier: Send + Sync + 'static {
    /// Returns this node.
    fn node(&self) -> NodeId;

    /// Returns the engine that runs the actors of this node.
    fn engine(&self) -> Engine;

    /// Registers a pending call under a new number until an answer or an error arrives.
    ///
    /// # Errors
    /// Returns [`Why::TooManyCalls`] when the limit is reached.
    fn register(&self, answer: Arc<dyn Answer>) -> Result<CallId, Why>;

    /// Removes a pending call that no caller waits for.
    fn forget(&self, call: CallId);

    /// Tells the holder of the reply that its answer is not needed; the call stays pending. Returns
    /// `false` if this carrier can only [`forget`](Self::forget) calls.
    fn cancel(&self, _call: CallId) -> bool {
        false
    }

    /// Whether a call from another node is known to be cancelled.
    fn is_cancelled(&self, _call: CallId) -> bool {
        false
    }

    /// Notifies `watcher` when a call from another node is cancelled, or immediately if it already
    /// is. Replaces an earlier watcher of the call.
    fn watch_cancel(&self, _call: CallId, _watcher: Weak<dyn CancelWatcher>) {}

    /// Returns the features for programs in other languages; `None` for a connection between nodes.
    fn interchange(&self) -> Option<&dyn Interchange> {
        None
    }

    /// Whether it takes messages and answers that are encoded with names.
    #[doc(hidden)]
    fn takes_names(&self) -> bool {
        false
    }

    /// Checks that the node `from` may send this request of one of Mobula's own protocols.
    ///
    /// # Errors
    /// Returns the reason for the refusal.
    #[doc(hidden)]
    fn admit(
        &self,
        _from: NodeId,
        _protocol: &'static str,
        _request: &Request<'_>,
    ) -> Result<(), fn() -> Why> {
        Ok(())
    }

    /// Returns the address with the currently known location and home.
    fn present(&self, to: &Address) -> Address {
        *to
    }

    /// Sends a message without waiting.
    ///
    /// # Errors
    /// Returns the reason for the refusal. The message was not sent and is unchanged.
    fn push(
        &self,
        to: &Address,
        message: &mut Outgoing,
        deadline: Option<Instant>,
    ) -> Result<(), Why>;

    /// Sends a message, and waits until `deadline` for a route, credit and capacity. With
    /// `carry_deadline`, the deadline is sent along, since the message is a call.
    ///
    /// # Errors
    /// Returns the message and the reason; it was not sent. Cancel safe: a dropped future has not
    /// sent the message.
    fn send(
        self: Arc<Self>,
        to: Address,
        message: Outgoing,
        deadline: Instant,
        carry_deadline: bool,
    ) -> BoxFuture<'static, Result<(), (Outgoing, Why)>>;

    /// Answers a call from another node.
    fn reply(&self, call: CallId, answer: Result<Outgoing, CallError>);

    /// Notifies `monitor` once when the current run at `to` ends, or immediately if there is none.
    fn monitor(&self, to: &Address, monitor: Monitor);

    /// Asks the actor at `to` to end.
    fn stop(&self, to: &Address, exit: Exit, kill: bool);

    /// Asks the actor at `to` to handle its waiting messages and to end. By default it is only stopped.
    fn drain(&self, to: &Address) {
        self.stop(to, Exit::Shutdown, false);
    }
}

impl fmt::Debug for dyn Carrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Carrier({})", self.node())
    }
}

/// A message from another node.
pub struct InboundMessage<'a> {
    /// The sending node.
    pub from: NodeId,
    /// The encoded message.
    pub head: &'a [u8],
    /// The payloads of the message.
    pub payloads: Payloads,
    /// The time after which the message must not be handled; `None` for casts.
    pub deadline: Option<Instant>,
    /// Where to return the credit of the message once it has left the mailbox; 0 for nowhere.
    pub credit: u32,
}

impl fmt::Debug for InboundMessage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Inbox(from {}, {} bytes)", self.from, self.head.len())
    }
}

/// A message that follows its actor to another node. If it is dropped, its calls are answered as
/// for any message that was not handled.
pub struct Forwarded {
    /// The encoded message. Declared before the original, which takes back its replies when this is
    /// dropped.
    pub outgoing: Outgoing,
    /// The time after which the message must not be handled; `None` for casts.
    pub deadline: Option<Instant>,
    pub(crate) _message: Box<dyn Any + Send>,
}

impl Forwarded {
    /// Keeps `message` until what was encoded of it has been sent or dropped.
    #[doc(hidden)]
    #[must_use]
    pub fn new(
        outgoing: Outgoing,
        deadline: Option<Instant>,
        message: Box<dyn Any + Send>,
    ) -> Self {
        Self { outgoing, deadline, _message: message }
    }

    /// Takes back the replies of the encoded message, and returns the original.
    #[doc(hidden)]
    #[must_use]
    pub fn into_message(self) -> Box<dyn Any + Send> {
        drop(self.outgoing);
        self._message
    }
}

impl fmt::Debug for Forwarded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Forwarded").field("outgoing", &self.outgoing).finish_non_exhaustive()
    }
}

/// An actor that is reachable from other nodes: an entry of the export table.
pub trait ExportedActor: Send + Sync + 'static {
    /// Decodes and enqueues a message. The mailbox may exceed its capacity by `extra` messages.
    ///
    /// # Errors
    /// Returns the reason for the refusal. The replies in the message have been answered with it.
    fn deliver(
        &self,
        carrier: &Arc<dyn Carrier>,
        inbox: InboundMessage<'_>,
        extra: usize,
    ) -> Result<(), Why>;
    /// Like [`deliver`](Self::deliver), as if the message had been sent within the given span.
    #[doc(hidden)]
    fn deliver_in(
        &self,
        _span: Option<tracing::Span>,
        carrier: &Arc<dyn Carrier>,
        inbox: InboundMessage<'_>,
        extra: usize,
    ) -> Result<(), Why> {
        self.deliver(carrier, inbox, extra)
    }
    /// Closes an actor that is between two runs, and returns its waiting messages in order. Does
    /// nothing while the actor has a run.
    fn vacate(&self, carrier: &Arc<dyn Carrier>) -> Vec<Forwarded>;
    /// Returns the protocol of the actor.
    fn schema(&self) -> &'static Schema;
    /// Returns the actor.
    fn control(&self) -> Arc<dyn crate::cell::Control>;
    /// For the typed fast path on the same node.
    fn as_any(&self) -> &(dyn Any + Send + Sync);
}
