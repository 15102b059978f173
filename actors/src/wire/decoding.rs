//! Decodes values, with a context for the references, replies and payloads in them.

use std::any::type_name;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError};

use scoped_tls::scoped_thread_local;
use serde::de::DeserializeOwned;

use super::aliases::Aliases;
use super::analysis::{Sampler, sample};
use super::erased::Decode;
use super::named::{self, Target};
use super::offline::Offline;
use super::postcard_errors::unreadable;
use super::trace::trace;
use super::trial::Trial;
use super::{CARRIER, CallId, OUTSIDE, Payloads, Protocol, Shape, Wire, discarding, positional};
use crate::carrier::{Carrier, InboundMessage};
use crate::error::{CallError, Why};
use crate::id::{ActorId, NodeId};
use crate::interchange;

const UNREAD: &str = "the rest of the message could not be decoded";

/// How the bytes of a value are read. Internal: no promise of stability.
#[derive(Clone, Copy, Debug, Default)]
pub enum Reading {
    /// By position, as the type asks for them.
    #[default]
    Positional,
    /// By their names. The answers to their replies have names as well.
    Named,
    /// They have names, but their writer has the same type. So they are read by position, like its later
    /// messages, which also serves a type that is written and read under different names.
    SameType,
}

/// The context of a value that is being decoded.
pub(crate) struct DecodeContext<'a> {
    pub(crate) carrier: &'a Arc<dyn Carrier>,
    pub(crate) from: NodeId,
    /// The actor that receives the message.
    pub(crate) to: Option<ActorId>,
    /// The value is read by its names.
    pub(crate) is_named: bool,
    /// The value is a checkpoint.
    pub(crate) is_stored: bool,
    pub(super) payloads: &'a mut Payloads,
}

/// The state of a message that is being decoded.
struct DecodeState {
    from: NodeId,
    to: Option<ActorId>,
    payloads: Payloads,
    is_named: bool,
    is_stored: bool,
    /// The reason of a failure, since postcard does not keep the text of errors.
    refusal: Option<&'static str>,
    /// The calls whose replies were read before the decoding failed; `None` unless they can wait for its reason.
    refused_calls: Option<Vec<CallId>>,
}

/// The place for a value, with its type erased. All else about decoding is the same for all types.
pub(crate) struct Place<'a> {
    pub(crate) slot: Slot<'a>,
    /// Lets a value be written again, to see whether its type has lost something.
    pub(crate) sampler: Option<Sampler>,
}

pub(crate) enum Slot<'a> {
    Hot(&'a mut dyn DecodeHot),
    /// With the name of its type.
    Cold(&'static str, &'a mut dyn Decode),
}

/// The place for a value for which the deserialiser of postcard is compiled.
pub(crate) trait DecodeHot: Decode {
    fn read_postcard(&mut self, head: &[u8]) -> Result<(), String>;
}

/// The shapes that reading by names has needed, by the address of the function that makes their values.
#[derive(Default)]
struct Shapes(Mutex<HashMap<usize, Shape>>);

scoped_thread_local!(static DECODING: RefCell<DecodeState>);
scoped_thread_local!(static NEXT: Cell<Reading>);

impl Reading {
    /// Returns the reading for bytes with names.
    #[must_use]
    pub fn with_names(is_same_type: bool) -> Self {
        if is_same_type { Self::SameType } else { Self::Named }
    }

    /// Runs `deliver`, and reads the first value that it decodes in this way.
    #[inline]
    pub fn apply<R>(self, deliver: impl FnOnce() -> R) -> R {
        NEXT.set(&Cell::new(self), deliver)
    }

    /// Returns the reading for the value that is about to be decoded.
    #[inline]
    fn take() -> Self {
        if NEXT.is_set() { NEXT.with(Cell::take) } else { Self::Positional }
    }
}

/// Decodes a value that was sent by `from`.
///
/// # Errors
/// Returns a description of the problem. Replies that had already been decoded are answered
/// `Rejected`.
pub fn decode<T: DeserializeOwned>(
    carrier: &Arc<dyn Carrier>,
    from: NodeId,
    head: &[u8],
    payloads: Payloads,
) -> Result<T, String> {
    let mut value = None;
    let place = Place { slot: Slot::Hot(&mut value), sampler: None };
    let error = decode_into(place, None, carrier, from, head, payloads).err();
    value.ok_or_else(|| error.unwrap_or_default())
}

/// Like [`decode`], with less code for each type and less speed.
///
/// # Errors
/// As for [`decode`].
#[doc(hidden)]
pub fn decode_cold<T: DeserializeOwned>(
    carrier: &Arc<dyn Carrier>,
    from: NodeId,
    head: &[u8],
    payloads: Payloads,
) -> Result<T, String> {
    let mut value = None;
    let place = Place { slot: Slot::cold(&mut value), sampler: None };
    let error = decode_into(place, None, carrier, from, head, payloads).err();
    value.ok_or_else(|| error.unwrap_or_default())
}

/// Like [`decode_cold`], for a message that has waited on another node, which may have another version of `M`.
///
/// # Errors
/// As for [`decode`].
#[doc(hidden)]
pub fn decode_passed_on<M: Protocol>(
    carrier: &Arc<dyn Carrier>,
    InboundMessage { from, head, payloads, .. }: InboundMessage<'_>,
) -> Result<M, Why> {
    let mut message = None;
    let error = decode_into(Place::cold(&mut message), None, carrier, from, head, payloads).err();
    message.ok_or_else(|| undecodable(M::NAME, error.unwrap_or_default()))
}

/// Returns the node that sent the message being decoded; `None` outside decoding. This is the
/// authenticated peer of the connection, so a sender named in the message can be checked against
/// it.
#[must_use]
pub fn sender() -> Option<NodeId> {
    DECODING.is_set().then(|| DECODING.with(|read| read.borrow().from))
}

/// Like [`decode`], but stores the value, which may be large. `to` is the actor that receives it.
pub(crate) fn decode_into(
    place: Place<'_>,
    to: Option<ActorId>,
    carrier: &Arc<dyn Carrier>,
    from: NodeId,
    head: &[u8],
    payloads: Payloads,
) -> Result<(), String> {
    let state = DecodeState::new(from, to, payloads);
    let context = RefCell::new(DecodeState { refused_calls: Some(Vec::new()), ..state });
    let refused = || Why::Incompatible(UNREAD.into());
    let reading = Reading::take();
    let read = || place.read(carrier, &reading, head);
    let read = || CARRIER.set(carrier, || DECODING.set(&context, read));
    // Code of the type may panic on unexpected bytes, which must not end the node (W-2).
    let outcome = match discarding(refused, || catch_unwind(AssertUnwindSafe(read))) {
        Ok(Ok(())) => Ok(()),
        Ok(Err(text)) if context.borrow().is_named => Err(text),
        Ok(Err(text)) => Err(context.borrow().refusal.map_or(text, Into::into)),
        Err(_) => Err("its type panicked during decoding".into()),
    };
    if let Some(calls) = context.into_inner().refused_calls.filter(|calls| !calls.is_empty()) {
        refuse(carrier, calls, outcome.as_ref().err().map_or(UNREAD, String::as_str));
    }
    outcome
}

/// Has a call of the message that is being decoded refused later, when the reason is known. Returns `false` if there
/// is no such message.
pub(crate) fn refuse_after_decoding(carrier: &Arc<dyn Carrier>, call: CallId) -> bool {
    let note = |state: &RefCell<DecodeState>| {
        state.try_borrow_mut().ok()?.refused_calls.as_mut().map(|calls| calls.push(call))
    };
    DECODING.is_set()
        && CARRIER.with(|own| Arc::ptr_eq(own, carrier))
        && DECODING.with(note).is_some()
}

#[cold]
fn refuse(carrier: &Arc<dyn Carrier>, calls: Vec<CallId>, reason: &str) {
    for call in calls {
        carrier.reply(call, Err(CallError::Rejected(Why::Incompatible(reason.into()))));
    }
}

/// Runs `trace` with a context of its own, since another value may be in the middle of its decoding.
pub(super) fn outside_decoding(carrier: &Arc<dyn Carrier>, trace: impl FnOnce()) {
    let state = RefCell::new(DecodeState::new(carrier.node(), None, Payloads::new()));
    CARRIER.set(carrier, || DECODING.set(&state, trace));
}

/// Runs `decode` with the context of a checkpoint.
pub(super) fn in_stored_context<R>(carrier: &Arc<dyn Carrier>, decode: impl FnOnce() -> R) -> R {
    let state = DecodeState::new(carrier.node(), None, Payloads::new());
    let state = RefCell::new(DecodeState { is_stored: true, ..state });
    CARRIER.set(carrier, || DECODING.set(&state, decode))
}

/// Runs `decode` with a context in which each payload is empty.
pub(super) fn in_trial_context<R>(
    carrier: &Arc<dyn Carrier>,
    is_stored: bool,
    decode: impl FnOnce() -> R,
) -> R {
    let payloads = Payloads::from_elem(bytes::Bytes::new(), super::PAYLOADS_PER_MESSAGE_MAX);
    let state = DecodeState { is_stored, ..DecodeState::new(carrier.node(), None, payloads) };
    CARRIER.set(carrier, || DECODING.set(&RefCell::new(state), decode))
}

impl DecodeState {
    #[inline]
    fn new(from: NodeId, to: Option<ActorId>, payloads: Payloads) -> Self {
        Self {
            from,
            to,
            payloads,
            is_named: false,
            is_stored: false,
            refusal: None,
            refused_calls: None,
        }
    }
}

impl<'a> Place<'a> {
    #[inline(always)]
    pub(crate) fn of<M: Protocol>(message: &'a mut Option<M>) -> Self {
        if M::IS_COLD { Self::cold(message) } else { Self::hot(message) }
    }

    #[inline(always)]
    pub(crate) fn hot<T: Wire>(value: &'a mut Option<T>) -> Self {
        Self { slot: Slot::Hot(value), sampler: Some(sample::<T>) }
    }

    #[inline(always)]
    pub(crate) fn cold<T: Wire>(value: &'a mut Option<T>) -> Self {
        Self { slot: Slot::cold(value), sampler: Some(sample::<T>) }
    }

    #[inline(always)]
    fn read(
        self,
        carrier: &Arc<dyn Carrier>,
        reading: &Reading,
        head: &[u8],
    ) -> Result<(), String> {
        match reading {
            Reading::Positional if carrier.interchange().is_none() => self.read_positional(head),
            _ => self.read_slowly(carrier, reading, head),
        }
    }

    #[inline(never)]
    fn read_slowly(
        self,
        carrier: &Arc<dyn Carrier>,
        reading: &Reading,
        head: &[u8],
    ) -> Result<(), String> {
        match reading {
            Reading::Positional => interchange::fill(head, self.slot.erased()),
            Reading::SameType => match named::to_positional(head) {
                Ok(positional) => self.read_positional(&positional),
                Err(_) => self.read_named(carrier, head),
            },
            Reading::Named => self.read_named(carrier, head),
        }
    }

    #[inline(always)]
    pub(super) fn read_positional(self, head: &[u8]) -> Result<(), String> {
        match self.slot {
            Slot::Hot(value) => value.read_postcard(head),
            Slot::Cold(name, value) => positional::read(name, head, value),
        }
    }

    pub(super) fn read_named(self, carrier: &Arc<dyn Carrier>, head: &[u8]) -> Result<(), String> {
        DECODING.with(|state| state.borrow_mut().is_named = true);
        let (value, sampler) = (self.slot.erased(), self.sampler);
        let make = value.maker();
        let shape = || {
            let (engine, key) = (carrier.engine(), make as usize);
            let shapes = engine.attached::<Shapes>();
            let shapes = || shapes.0.lock().unwrap_or_else(PoisonError::into_inner);
            let known = shapes().get(&key).cloned();
            let shape = known.unwrap_or_else(|| trace(&Offline::beside(&engine), &make));
            shapes().entry(key).or_insert(shape).clone()
        };
        Aliases::with_current(|aliases| {
            let rewrite = |named: &[u8]| {
                let mut trial = Trial::new(&carrier.engine(), sampler?, &shape);
                trial.aliases = aliases;
                trial.is_stored = DECODING.with(|state| state.borrow().is_stored);
                trial.rewrite(named)
            };
            let target = Target { shape: &shape, rewrite: Some(&rewrite), aliases };
            named::read(head, value, target).map(drop)
        })
    }
}

impl<'a> Slot<'a> {
    #[inline(always)]
    pub(crate) fn cold<T: DeserializeOwned>(value: &'a mut Option<T>) -> Self {
        Self::Cold(type_name::<T>(), value)
    }

    fn erased(self) -> &'a mut dyn Decode {
        match self {
            Self::Hot(value) => value,
            Self::Cold(_, value) => value,
        }
    }
}

impl<T: DeserializeOwned> DecodeHot for Option<T> {
    fn read_postcard(&mut self, head: &[u8]) -> Result<(), String> {
        let mut deserializer = postcard::Deserializer::from_bytes(head);
        let value = T::deserialize(&mut deserializer);
        *self = Some(value.map_err(|error| unreadable(std::any::type_name::<T>(), error))?);
        match deserializer.finalize().map_or(0, <[u8]>::len) {
            0 => Ok(()),
            extra => {
                *self = None;
                Err(extra_bytes(extra))
            }
        }
    }
}

#[cold]
pub(super) fn extra_bytes(extra: usize) -> String {
    format!("{extra} extra bytes after the message")
}

/// Decodes a message of `protocol` for the actor `to`.
#[inline]
pub(crate) fn decode_message(
    place: Place<'_>,
    protocol: &str,
    to: ActorId,
    carrier: &Arc<dyn Carrier>,
    inbox: InboundMessage<'_>,
) -> Result<(), Why> {
    let decoded = decode_into(place, Some(to), carrier, inbox.from, inbox.head, inbox.payloads);
    decoded.map_err(|problem| undecodable(protocol, problem))
}

#[cold]
fn undecodable(protocol: &str, problem: String) -> Why {
    Why::Incompatible(format!("{protocol}: {problem}"))
}

/// Whether a message from a connection with an interchange is being decoded.
pub(crate) fn is_decoding_message_pack() -> bool {
    DECODING.is_set() && CARRIER.with(|carrier| carrier.interchange().is_some())
}

/// Runs `body` with the context of the message that is being decoded.
#[inline]
pub(crate) fn with_decoding<R>(
    mut body: impl FnMut(&mut DecodeContext<'_>) -> Result<R, &'static str>,
) -> Result<R, &'static str> {
    let mut result = Err(OUTSIDE);
    in_context(&mut |context| {
        result = body(context);
        result.as_ref().err().copied()
    });
    result
}

/// Runs `body` if a message is being decoded, and keeps the refusal that it returns.
fn in_context(body: &mut dyn FnMut(&mut DecodeContext<'_>) -> Option<&'static str>) {
    if !DECODING.is_set() {
        return;
    }
    DECODING.with(|read| {
        let state = &mut *read.borrow_mut();
        let DecodeState {
            from, to, is_named, is_stored, ref mut payloads, ref mut refusal, ..
        } = *state;
        let refused = CARRIER.with(|carrier| {
            body(&mut DecodeContext { carrier, from, to, is_named, is_stored, payloads })
        });
        *refusal = refused.or(*refusal);
    });
}
