//! Replies that have come from another node or go to one (W-1, W-3).
//!
//! Only the functions that encode or decode an answer know its type, so the rest is compiled once.

use std::any::Any;
use std::sync::Arc;

use super::cancel::{self, Signal};
use super::{CallSlot, CallState, Reply, Side};
use crate::carrier::{Answer, Carrier};
use crate::error::{CallError, Lost, Why};
use crate::id::{ActorId, NodeId};
use crate::mailbox::sync::{AtomicU64, Ordering, fence};
use crate::wire::{
    CallId, DecodeContext, EncodeContext, Mode, Outgoing, Payloads, Place, REPLIES_PER_MESSAGE_MAX,
    Rollback, Wire, decode_into, encode_answer_as, refuse_after_decoding, unanswered,
};

/// No call has this number, so it stands for an unwanted reply. Earlier releases answer it, to no effect.
pub(super) const UNWANTED: u64 = 0;

/// The reply to a caller on another node.
pub(super) struct RemoteReply {
    pub(super) carrier: Arc<dyn Carrier>,
    pub(super) call: CallId,
    encode: EncodeAnswer,
    sent: AtomicU64,
    /// The called actor on this node; `None` if the reply was forwarded to it.
    target: Option<ActorId>,
    /// The reply came directly from the node of the caller.
    direct: bool,
    /// Nothing proves that the caller has the same type for the answer.
    needs_names: bool,
    pub(super) cancelled: Signal,
}

pub(super) type EncodeAnswer = fn(&Arc<dyn Carrier>, &dyn Any, Mode) -> Result<Outgoing, Why>;

/// Decodes an answer and gives it to a remote reply.
type PassAnswer = fn(EncodedAnswer<'_>, &RemoteReply) -> Result<(), CallError>;

/// A reply that was received over one connection and forwarded over another. The answer takes the
/// same path back.
pub(super) struct Relayed {
    pub(super) remote: Arc<RemoteReply>,
    /// The connection over which it was forwarded, and its number there.
    pub(super) carrier: Arc<dyn Carrier>,
    pub(super) number: AtomicU64,
    /// The message with the reply was not handled on this node.
    is_forwarded: bool,
    pass: PassAnswer,
}

/// A reply that is about to be sent, with the type of its answer erased.
pub(super) enum Leaving<'a> {
    Local(Arc<dyn LocalCall>, Arc<dyn Answer>),
    Remote(&'a Arc<RemoteReply>, PassAnswer),
    Unwanted,
    Spent,
}

/// The slot of a caller on this node, with the type of its answer erased.
pub(super) trait LocalCall: Send + Sync {
    fn state(&self) -> &CallState;
    fn is_abandoned(&self) -> bool;
    fn complete_with(&self, error: CallError);
    fn answer_cold(&self, answer: EncodedAnswer<'_>);
}

/// A call whose answer is decoded with the erased codec.
struct ColdCall(Arc<dyn LocalCall>);

/// A reply that was sent to another node.
struct SentReply {
    call: Arc<dyn LocalCall>,
    carrier: Arc<dyn Carrier>,
}

pub(super) struct EncodedAnswer<'a> {
    carrier: &'a Arc<dyn Carrier>,
    from: NodeId,
    head: &'a [u8],
    payloads: Payloads,
}

impl<T: Wire> Reply<T> {
    /// Registers a reply for a child process, and returns its call number.
    pub(crate) fn register(&self, context: &mut EncodeContext<'_>) -> Result<CallId, Why> {
        self.leaving_cold().register(context)
    }

    /// Creates the reply for a call number from a child process.
    pub(crate) fn received(context: &DecodeContext<'_>, call: CallId) -> Self {
        Self(Side::Remote(RemoteReply::new(context, call, encode_answer::<T, true>)))
    }

    #[inline]
    pub(super) fn leaving_hot(&self) -> Leaving<'_> {
        match &self.0 {
            Side::Local(slot) => Leaving::Local(slot.clone(), slot.clone()),
            Side::Remote(remote) => Leaving::Remote(remote, pass_answer::<T, false>),
            Side::Unwanted => Leaving::Unwanted,
            Side::Spent => Leaving::Spent,
        }
    }

    #[inline(never)]
    pub(super) fn leaving_cold(&self) -> Leaving<'_> {
        match &self.0 {
            Side::Local(slot) => Leaving::cold(slot.clone()),
            Side::Remote(remote) => Leaving::Remote(remote, pass_answer::<T, true>),
            Side::Unwanted => Leaving::Unwanted,
            Side::Spent => Leaving::Spent,
        }
    }
}

impl RemoteReply {
    #[inline]
    pub(super) fn new(
        context: &DecodeContext<'_>,
        call: CallId,
        encode: EncodeAnswer,
    ) -> Arc<Self> {
        let (carrier, target) = (context.carrier.clone(), context.to);
        let (sent, direct) = (AtomicU64::new(0), call.origin == context.from);
        let cancelled = Signal::default();
        let needs_names = context.is_named || (!direct && carrier.takes_names());
        Arc::new(Self { carrier, call, encode, sent, target, direct, needs_names, cancelled })
    }

    pub(super) fn answer(&self, value: &dyn Any) {
        let answer = (self.encode)(&self.carrier, value, Mode::with_names(self.needs_names))
            .map_err(|why| CallError::Unknown(Lost::Undecodable(why.to_string())));
        self.carrier.reply(self.call, answer);
    }

    /// Answers with an error, unless the reply has been sent on.
    pub(super) fn dropped(&self) {
        if self.sent.load(Ordering::Acquire) == 0 {
            let is_first = |by: Option<_>| self.direct && (by.is_none() || by == self.target);
            let error = unanswered(is_first);
            if !(matches!(error, CallError::Rejected(_))
                && refuse_after_decoding(&self.carrier, self.call))
            {
                self.carrier.reply(self.call, Err(error));
            }
        }
    }

    /// Whether the call number is valid on the other side of `carrier`.
    fn is_known_to(&self, carrier: &Arc<dyn Carrier>) -> bool {
        let same = std::ptr::addr_eq(Arc::as_ptr(&self.carrier), Arc::as_ptr(carrier));
        same && carrier.interchange().is_none()
    }
}

impl Leaving<'_> {
    fn cold(call: Arc<dyn LocalCall>) -> Self {
        Self::Local(call.clone(), Arc::new(ColdCall(call)))
    }

    /// Registers the reply for sending, and returns its call number.
    pub(super) fn register(self, context: &mut EncodeContext<'_>) -> Result<CallId, Why> {
        if context.mode.is_checkpoint {
            // Its caller gets an error when this run ends, so the next run finds nobody waiting.
            return Ok(CallId { origin: context.carrier.node(), number: UNWANTED });
        }
        if context.mode.is_stored {
            return Err(Why::Incompatible(
                "a reply cannot be stored: give it `#[serde(skip)]`".into(),
            ));
        }
        if context.calls.len() >= REPLIES_PER_MESSAGE_MAX {
            return Err(Why::TooManyCalls);
        }
        let call = match self {
            Self::Local(call, answer) => {
                let id = context.carrier.register(answer)?;
                if context.mode.is_forwarded {
                    call.state().is_local.store(false, Ordering::Release);
                }
                mark_sent(&*call, context.carrier, id);
                let carrier = context.carrier.clone();
                context.rollbacks.push(Arc::new(SentReply { call, carrier }));
                id
            }
            Self::Remote(remote, _) if remote.is_known_to(context.carrier) => {
                remote.sent.store(1, Ordering::Release);
                context.rollbacks.push(remote.clone());
                remote.call
            }
            Self::Remote(remote, pass) => relay(remote, pass, context)?,
            Self::Unwanted => {
                return Ok(CallId { origin: context.carrier.node(), number: UNWANTED });
            }
            Self::Spent => {
                return Err(Why::Incompatible("a reply in the message was already used".into()));
            }
        };
        context.calls.push(call);
        Ok(call)
    }
}

/// Records that the reply was sent to another node as `id`.
fn mark_sent(call: &dyn LocalCall, carrier: &Arc<dyn Carrier>, id: CallId) {
    let state = call.state();
    let _ = state.carrier.set(carrier.clone());
    state.sent.store(id.number, Ordering::Release);
    // If the caller gives up at the same time, either it sees the number or this sees that it is
    // gone.
    fence(Ordering::SeqCst);
    if call.is_abandoned() {
        state.forget();
    } else if state.cancelled.is_set() {
        cancel::pass_on(state, &|error| call.complete_with(error));
    }
}

fn relay(
    remote: &Arc<RemoteReply>,
    pass: PassAnswer,
    context: &mut EncodeContext<'_>,
) -> Result<CallId, Why> {
    let relayed = Arc::new(Relayed {
        remote: remote.clone(),
        carrier: context.carrier.clone(),
        number: AtomicU64::new(0),
        is_forwarded: context.mode.is_forwarded,
        pass,
    });
    let call = context.carrier.register(relayed.clone())?;
    relayed.number.store(call.number, Ordering::Release);
    remote.sent.store(1, Ordering::Release);
    remote.carrier.watch_cancel(remote.call, Arc::<Relayed>::downgrade(&relayed));
    context.rollbacks.push(relayed);
    Ok(call)
}

#[inline(never)]
pub(super) fn encode_answer<T: Wire, const IS_COLD: bool>(
    carrier: &Arc<dyn Carrier>,
    answer: &dyn Any,
    mode: Mode,
) -> Result<Outgoing, Why> {
    let Some(answer) = answer.downcast_ref::<T>() else {
        unreachable!("a reply takes answers of one type")
    };
    encode_answer_as::<T, IS_COLD>(carrier, answer, mode)
}

#[inline(never)]
fn pass_answer<T: Wire, const IS_COLD: bool>(
    answer: EncodedAnswer<'_>,
    remote: &RemoteReply,
) -> Result<(), CallError> {
    let mut value = None::<T>;
    answer.decode(if IS_COLD { Place::cold(&mut value) } else { Place::hot(&mut value) })?;
    if let Some(value) = &value {
        remote.answer(value);
    }
    Ok(())
}

impl EncodedAnswer<'_> {
    fn decode(self, place: Place<'_>) -> Result<(), CallError> {
        decode_into(place, None, self.carrier, self.from, self.head, self.payloads)
            .map_err(|text| CallError::Unknown(Lost::Undecodable(text)))
    }
}

impl<T: Wire> LocalCall for CallSlot<T> {
    fn state(&self) -> &CallState {
        self.about()
    }

    fn is_abandoned(&self) -> bool {
        Self::is_abandoned(self)
    }

    fn complete_with(&self, error: CallError) {
        super::complete(self, Err(error));
    }

    fn answer_cold(&self, answer: EncodedAnswer<'_>) {
        let mut value = None;
        let decoded = answer.decode(Place::cold(&mut value));
        if let Some(outcome) = decoded.map(|()| value).transpose() {
            super::complete(self, outcome);
        }
    }
}

impl<T: Wire> Answer for CallSlot<T> {
    fn answer(&self, carrier: &Arc<dyn Carrier>, from: NodeId, head: &[u8], payloads: Payloads) {
        let mut value = None;
        let decoded =
            EncodedAnswer { carrier, from, head, payloads }.decode(Place::hot(&mut value));
        if let Some(outcome) = decoded.map(|()| value).transpose() {
            super::complete(self, outcome);
        }
    }

    fn fail(&self, error: CallError) {
        fail(self, error);
    }

    fn callee(&self) -> Option<ActorId> {
        Some(self.about().target())
    }
}

impl Answer for ColdCall {
    fn answer(&self, carrier: &Arc<dyn Carrier>, from: NodeId, head: &[u8], payloads: Payloads) {
        self.0.answer_cold(EncodedAnswer { carrier, from, head, payloads });
    }

    fn fail(&self, error: CallError) {
        fail(&*self.0, error);
    }

    fn callee(&self) -> Option<ActorId> {
        Some(self.0.state().target())
    }
}

fn fail(call: &dyn LocalCall, error: CallError) {
    call.complete_with(match error {
        // The refused message was sent by an actor that has handled the call (W-3).
        CallError::Rejected(_) if call.state().is_local.load(Ordering::Acquire) => {
            CallError::Unknown(Lost::Dropped)
        }
        error => error,
    });
}

impl Answer for Relayed {
    fn answer(&self, carrier: &Arc<dyn Carrier>, from: NodeId, head: &[u8], payloads: Payloads) {
        let answer = EncodedAnswer { carrier, from, head, payloads };
        if let Err(error) = (self.pass)(answer, &self.remote) {
            self.remote.carrier.reply(self.remote.call, Err(error));
        }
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

impl Rollback for Relayed {
    fn roll_back(&self) {
        self.remote.roll_back();
        let number = self.number.load(Ordering::Acquire);
        self.carrier.forget(CallId { origin: self.carrier.node(), number });
    }
}

impl Rollback for SentReply {
    fn roll_back(&self) {
        let number = self.call.state().sent.swap(0, Ordering::AcqRel);
        self.carrier.forget(CallId { origin: self.carrier.node(), number });
    }
}

impl Rollback for RemoteReply {
    fn roll_back(&self) {
        self.sent.store(0, Ordering::Release);
    }
}
