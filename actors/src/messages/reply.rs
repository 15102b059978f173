//! The reply to a call.

mod cancel;
mod encoded;

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use self::cancel::Signal;
use crate::carrier::{Answer, Carrier};
use crate::error::{CallError, Lost, Why};
use crate::id::{ActorId, NodeId};
use crate::mailbox::sync::{AtomicBool, AtomicU64, Ordering, fence};
use crate::mailbox::{Slot, Waiting};
use crate::wire::{
    CallId, DecodeContext, EncodeContext, Outgoing, Payloads, REPLIES_PER_MESSAGE_MAX, Rollback,
    Wire, decode, detached, encode, unanswered,
};

/// Allows an actor to answer one call, once.
///
/// A reply can be stored, moved into a task, or sent to another actor, which then answers instead,
/// on any node. If it is dropped without an answer, the caller immediately gets `Unknown(Dropped)`,
/// or `Rejected` if the message with the reply was never handled.
#[must_use = "dropping a reply answers the caller with an error"]
pub struct Reply<T>(Side<T>);

enum Side<T> {
    Local(Arc<CallSlot<T>>),
    Remote(Arc<RemoteReply<T>>),
    /// The call was answered.
    Spent,
}

/// The slot for the answer to a caller on this node.
type CallSlot<T> = Slot<Result<T, CallError>, CallState>;

/// The state of a call whose caller is on this node.
struct CallState {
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

/// The reply to a caller on another node.
struct RemoteReply<T> {
    carrier: Arc<dyn Carrier>,
    call: CallId,
    encode: fn(&Arc<dyn Carrier>, &T) -> Result<Outgoing, Why>,
    sent: AtomicU64,
    /// The called actor on this node; `None` if the reply was forwarded to it.
    target: Option<ActorId>,
    /// The reply came directly from the node of the caller.
    direct: bool,
    cancelled: Signal,
}

/// A reply that was received over one connection and forwarded over another. The answer takes the
/// same path back.
struct Relayed<T> {
    remote: Arc<RemoteReply<T>>,
    /// The connection over which it was forwarded, and its number there.
    carrier: Arc<dyn Carrier>,
    number: AtomicU64,
    /// The message with the reply was not handled on this node.
    is_forwarded: bool,
}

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

    /// Answers the call. If the caller has given up, the value is dropped.
    pub fn send(mut self, value: T) {
        match std::mem::replace(&mut self.0, Side::Spent) {
            Side::Local(slot) => drop(slot.complete(Ok(value))),
            Side::Remote(remote) => remote.carrier.reply(remote.call, remote.encode(&value)),
            Side::Spent => {}
        }
    }

    /// Whether the answer is only noted, and stored or passed on later.
    #[doc(hidden)]
    #[must_use]
    pub fn is_detached(&self) -> bool {
        matches!(&self.0, Side::Local(slot) if slot.about().target() == detached::TARGET)
    }
}

impl<T> Drop for Reply<T> {
    fn drop(&mut self) {
        match &self.0 {
            Side::Local(slot) if slot.about().sent.load(Ordering::Acquire) == 0 => {
                let target = slot.about().target();
                let is_first = |by: Option<ActorId>| by.is_none_or(|by| by == target);
                drop(slot.complete(Err(unanswered(is_first))));
            }
            Side::Remote(remote) if remote.sent.load(Ordering::Acquire) == 0 => {
                let is_first =
                    |by: Option<_>| remote.direct && (by.is_none() || by == remote.target);
                remote.carrier.reply(remote.call, Err(unanswered(is_first)));
            }
            _ => {}
        }
    }
}

impl<T> RemoteReply<T> {
    fn encode(&self, value: &T) -> Result<Outgoing, CallError> {
        (self.encode)(&self.carrier, value)
            .map_err(|why| CallError::Unknown(Lost::Undecodable(why.to_string())))
    }

    /// Whether the call number is valid on the other side of `carrier`.
    fn is_known_to(&self, carrier: &Arc<dyn Carrier>) -> bool {
        let same = std::ptr::addr_eq(Arc::as_ptr(&self.carrier), Arc::as_ptr(carrier));
        same && carrier.interchange().is_none()
    }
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

    /// Changes the called actor.
    pub(crate) fn set_target(&self, target: ActorId) {
        self.call_state().target.0.store(target.origin, Ordering::Relaxed);
        self.call_state().target.1.store(target.number, Ordering::Relaxed);
    }

    /// Records that the call goes to an actor on this node.
    pub(crate) fn set_local(&self) {
        self.call_state().is_local.store(true, Ordering::Release);
    }

    fn call_state(&self) -> &CallState {
        self.0.slot().about()
    }
}

impl CallState {
    fn target(&self) -> ActorId {
        let (origin, number) = &self.target;
        ActorId { origin: origin.load(Ordering::Relaxed), number: number.load(Ordering::Relaxed) }
    }
}

/// Records that the reply was sent to another node as `call`.
fn mark_sent<T>(slot: &CallSlot<T>, carrier: &Arc<dyn Carrier>, call: CallId) {
    let call_state = slot.about();
    let _ = call_state.carrier.set(carrier.clone());
    call_state.sent.store(call.number, Ordering::Release);
    // If the caller gives up at the same time, either it sees the number or this sees that it is
    // gone.
    fence(Ordering::SeqCst);
    if slot.is_abandoned() {
        call_state.forget();
    } else if call_state.cancelled.is_set() {
        cancel::pass_on(slot);
    }
}

/// A reply that was sent to another node.
struct SentReply<T> {
    slot: Arc<CallSlot<T>>,
    carrier: Arc<dyn Carrier>,
}

impl<T: Wire> Answer for CallSlot<T> {
    fn answer(&self, carrier: &Arc<dyn Carrier>, from: NodeId, head: &[u8], payloads: Payloads) {
        let value = decode::<T>(carrier, from, head, payloads)
            .map_err(|text| CallError::Unknown(Lost::Undecodable(text)));
        drop(self.complete(value));
    }

    fn fail(&self, error: CallError) {
        let error = match error {
            // The refused message was sent by an actor that has handled the call (W-3).
            CallError::Rejected(_) if self.about().is_local.load(Ordering::Acquire) => {
                CallError::Unknown(Lost::Dropped)
            }
            error => error,
        };
        drop(self.complete(Err(error)));
    }
}

impl<T: Wire> Answer for Relayed<T> {
    fn answer(&self, carrier: &Arc<dyn Carrier>, from: NodeId, head: &[u8], payloads: Payloads) {
        let answer = match decode::<T>(carrier, from, head, payloads) {
            Ok(value) => self.remote.encode(&value),
            Err(text) => Err(CallError::Unknown(Lost::Undecodable(text))),
        };
        self.remote.carrier.reply(self.remote.call, answer);
    }

    fn fail(&self, error: CallError) {
        let error = match error {
            // As above.
            CallError::Rejected(_) if !self.is_forwarded => CallError::Unknown(Lost::Dropped),
            error => error,
        };
        self.remote.carrier.reply(self.remote.call, Err(error));
    }
}

impl<T: Send> Rollback for Relayed<T> {
    fn roll_back(&self) {
        self.remote.roll_back();
        let number = self.number.load(Ordering::Acquire);
        self.carrier.forget(CallId { origin: self.carrier.node(), number });
    }
}

impl<T: Send> Rollback for SentReply<T> {
    fn roll_back(&self) {
        let number = self.slot.about().sent.swap(0, Ordering::AcqRel);
        self.carrier.forget(CallId { origin: self.carrier.node(), number });
    }
}

impl<T: Send> Rollback for RemoteReply<T> {
    fn roll_back(&self) {
        self.sent.store(0, Ordering::Release);
    }
}

impl<T: Wire> Reply<T> {
    /// Registers the reply for sending, and returns its call number.
    pub(crate) fn register(&self, context: &mut EncodeContext<'_>) -> Result<CallId, Why> {
        if context.calls.len() >= REPLIES_PER_MESSAGE_MAX {
            return Err(Why::TooManyCalls);
        }
        let call = match &self.0 {
            Side::Local(slot) => {
                let call = context.carrier.register(slot.clone())?;
                if context.is_forwarded {
                    slot.about().is_local.store(false, Ordering::Release);
                }
                mark_sent(slot, context.carrier, call);
                let carrier = context.carrier.clone();
                context.rollbacks.push(Arc::new(SentReply { slot: slot.clone(), carrier }));
                call
            }
            Side::Remote(remote) if remote.is_known_to(context.carrier) => {
                remote.sent.store(1, Ordering::Release);
                context.rollbacks.push(remote.clone());
                remote.call
            }
            Side::Remote(remote) => relay(remote, context)?,
            Side::Spent => {
                return Err(Why::Incompatible("a reply in the message was already used".into()));
            }
        };
        context.calls.push(call);
        Ok(call)
    }

    /// Creates the reply for a received call number.
    pub(crate) fn received(context: &DecodeContext<'_>, call: CallId) -> Self {
        let carrier = context.carrier.clone();
        let (sent, direct) = (AtomicU64::new(0), call.origin == context.from);
        let (encode, target) = (encode::<T> as fn(&_, &_) -> _, context.to);
        let cancelled = Signal::default();
        let remote = RemoteReply { carrier, call, encode, sent, target, direct, cancelled };
        Self(Side::Remote(Arc::new(remote)))
    }
}

fn relay<T: Wire>(
    remote: &Arc<RemoteReply<T>>,
    context: &mut EncodeContext<'_>,
) -> Result<CallId, Why> {
    let relayed = Arc::new(Relayed {
        remote: remote.clone(),
        carrier: context.carrier.clone(),
        number: AtomicU64::new(0),
        is_forwarded: context.is_forwarded,
    });
    let call = context.carrier.register(relayed.clone())?;
    relayed.number.store(call.number, Ordering::Release);
    remote.sent.store(1, Ordering::Release);
    remote.carrier.watch_cancel(remote.call, Arc::<Relayed<T>>::downgrade(&relayed));
    context.rollbacks.push(relayed);
    Ok(call)
}

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let side = match &self.0 {
            Side::Local(_) => "here",
            Side::Remote(_) => "elsewhere",
            Side::Spent => "spent",
        };
        f.debug_tuple("Reply").field(&side).finish()
    }
}
