//! The reply to a call.

mod cancel;
mod encoded;
mod remote;

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use self::cancel::Signal;
use self::remote::RemoteReply;
use crate::carrier::Carrier;
use crate::context::gate::PendingChange;
use crate::context::receipts::Output;
use crate::error::CallError;
use crate::id::ActorId;
use crate::mailbox::sync::{AtomicBool, AtomicU64, Ordering};
use crate::mailbox::{Slot, Waiting};
use crate::wire::{detached, unanswered};

/// Allows an actor to answer one call, once.
///
/// A reply can be stored, moved into a task, or sent to another actor, which then answers instead,
/// on any node. If it is dropped without an answer, the caller immediately gets `Unknown(Dropped)`,
/// or `Rejected` if the message with the reply was never handled.
#[must_use = "dropping a reply answers the caller with an error"]
pub struct Reply<T>(Side<T>);

enum Side<T> {
    Local(Arc<CallSlot<T>>),
    Remote(Arc<RemoteReply>),
    /// The message was cast, so there is no caller.
    Unwanted,
    /// The call was answered.
    Spent,
}

/// The slot for the answer to a caller on this node.
type CallSlot<T> = Slot<Result<T, CallError>, CallState>;

/// The state of a call whose caller is on this node.
pub(crate) struct CallState {
    /// The call number under which the reply was sent to another node; 0 while it is on this node.
    sent: AtomicU64,
    /// The carrier that sent the reply.
    carrier: OnceLock<Arc<dyn Carrier>>,
    /// The called actor.
    target: (AtomicU64, AtomicU64),
    /// The call went to an actor on this node. If the reply is sent elsewhere, that actor has
    /// forwarded it.
    is_local: AtomicBool,
    cancelled: Signal,
}

/// The caller's side of a call from this node.
pub(crate) struct PendingAnswer<T>(Waiting<Result<T, CallError>, CallState>);

impl<T: Send + 'static> Reply<T> {
    /// Creates a reply and the side that waits for it.
    #[inline(always)]
    pub(crate) fn pair(target: ActorId) -> (Self, PendingAnswer<T>) {
        let (slot, waiting) = Slot::pair_with(|| CallState {
            sent: AtomicU64::new(0),
            carrier: OnceLock::new(),
            target: (AtomicU64::new(target.origin), AtomicU64::new(target.number)),
            is_local: AtomicBool::new(false),
            cancelled: Signal::default(),
        });
        (Self(Side::Local(slot)), PendingAnswer(waiting))
    }

    /// Returns a reply that nobody waits for, so that a request can be cast or sent. Its answer is dropped, and
    /// does not travel between nodes. It never counts as [abandoned](Self::is_abandoned).
    ///
    /// # Examples
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// # let counter = engine.spawn(Counter::spec(0)).await?;
    /// counter.cast(CounterMsg::Get(Reply::unwanted()))?;
    /// # Ok(())
    /// # }
    /// ```
    #[inline(always)]
    pub fn unwanted() -> Self {
        Self(Side::Unwanted)
    }

    /// Whether this reply was made by [`unwanted`](Self::unwanted).
    #[inline(always)]
    #[must_use]
    pub fn is_unwanted(&self) -> bool {
        matches!(self.0, Side::Unwanted)
    }

    /// Answers the call. If the caller has given up, the value is dropped.
    ///
    /// In a method or a pipe of an actor that stores its changes, the answer leaves once those are stored.
    #[inline(always)]
    pub fn send(self, value: T) {
        // Every method that is cast comes here, and an unwanted reply owns nothing.
        if self.is_unwanted() { std::mem::forget(self) } else { self.answer(value) }
    }

    fn answer(self, value: T) {
        self.send_after(PendingChange::current(), value);
    }

    #[inline]
    pub(crate) fn send_after(self, change: Option<PendingChange>, value: T) {
        match change {
            // The answer of `call_once` becomes part of a checkpoint, and its keeper holds it back.
            Some(change) if !self.is_detached() => change.then(self.into_output(value)),
            _ => self.send_at_once(value),
        }
    }

    /// Returns the answer in a form that can wait for a checkpoint.
    #[inline(never)]
    pub(crate) fn into_output(self, value: T) -> Output {
        Output::Reply(Box::new(move |stored| match stored {
            Ok(()) => self.send_at_once(value),
            Err(error) => self.fail(error),
        }))
    }

    fn fail(mut self, error: CallError) {
        match std::mem::replace(&mut self.0, Side::Spent) {
            Side::Local(slot) => complete(&slot, Err(error)),
            Side::Remote(remote) => remote.carrier.reply(remote.call, Err(error)),
            Side::Unwanted | Side::Spent => {}
        }
    }

    /// Answers with a value that shows nothing of a pending change.
    pub(crate) fn send_at_once(mut self, value: T) {
        match std::mem::replace(&mut self.0, Side::Spent) {
            Side::Local(slot) => drop(slot.complete(Ok(value))),
            Side::Remote(remote) => remote.answer(&value),
            Side::Unwanted | Side::Spent => {}
        }
    }

    /// Whether the answer is only noted, and stored or passed on later.
    #[doc(hidden)]
    #[must_use]
    pub fn is_detached(&self) -> bool {
        matches!(&self.0, Side::Local(slot) if slot.about().is_detached())
    }
}

impl<T> Drop for Reply<T> {
    #[inline]
    fn drop(&mut self) {
        if !matches!(self.0, Side::Unwanted | Side::Spent) {
            self.0.dropped();
        }
    }
}

impl<T> Side<T> {
    /// Answers with an error, unless the reply has been sent to another node.
    #[inline(never)]
    fn dropped(&self) {
        match self {
            Self::Local(slot) => {
                if let Some(error) = slot.about().unanswered() {
                    complete(slot, Err(error));
                }
            }
            Self::Remote(remote) => remote.dropped(),
            Self::Unwanted | Self::Spent => {}
        }
    }
}

/// Ends a call, unless its caller has given up. This is the copy for all but answers on the same node.
#[inline(never)]
fn complete<T>(slot: &CallSlot<T>, outcome: Result<T, CallError>) {
    drop(slot.complete(outcome));
}

impl<T> PendingAnswer<T> {
    #[inline]
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<T, CallError>> {
        self.0.poll(cx)
    }

    #[inline]
    pub(crate) fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.0.poll_ready(cx)
    }

    #[inline]
    pub(crate) fn is_ready(&self) -> bool {
        self.0.is_ready()
    }

    #[inline]
    pub(crate) fn take(&mut self) -> Option<Result<T, CallError>> {
        self.0.take()
    }

    pub(crate) fn call_state(&self) -> &CallState {
        self.0.slot().about()
    }
}

impl CallState {
    /// Changes the called actor.
    pub(crate) fn set_target(&self, target: ActorId) {
        self.target.0.store(target.origin, Ordering::Relaxed);
        self.target.1.store(target.number, Ordering::Relaxed);
    }

    /// Records that the call goes to an actor on this node.
    #[inline]
    pub(crate) fn set_local(&self) {
        self.is_local.store(true, Ordering::Release);
    }

    /// Returns the error for a reply that is dropped; `None` if it has been sent to another node.
    fn unanswered(&self) -> Option<CallError> {
        let is_first = |by: Option<ActorId>| by.is_none_or(|by| by == self.target());
        (self.sent.load(Ordering::Acquire) == 0).then(|| unanswered(is_first))
    }

    fn is_detached(&self) -> bool {
        self.target() == detached::TARGET
    }

    fn target(&self) -> ActorId {
        let (origin, number) = &self.target;
        ActorId { origin: origin.load(Ordering::Relaxed), number: number.load(Ordering::Relaxed) }
    }
}

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let side = match &self.0 {
            Side::Local(_) => "here",
            Side::Remote(_) => "elsewhere",
            Side::Unwanted => "unwanted",
            Side::Spent => "spent",
        };
        f.debug_tuple("Reply").field(&side).finish()
    }
}
