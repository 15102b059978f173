//! Decodes values, with a context for the references, replies and payloads in them.

use std::any::type_name;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use scoped_tls::scoped_thread_local;
use serde::de::DeserializeOwned;

use super::erased::{Decode, Error};
use super::trace::described;
use super::translation::{Reader, Translation};
use super::{CARRIER, Format, OUTSIDE, Payloads, Protocol, discarding, positional};
use crate::carrier::{Carrier, InboundMessage};
use crate::error::Why;
use crate::id::{ActorId, NodeId};
use crate::interchange;

/// The context of a value that is being decoded.
pub(crate) struct DecodeContext<'a> {
    pub(crate) carrier: &'a Arc<dyn Carrier>,
    pub(crate) from: NodeId,
    /// The actor that receives the message.
    pub(crate) to: Option<ActorId>,
    pub(super) payloads: &'a mut Payloads,
}

/// The state of a message that is being decoded.
struct DecodeState {
    from: NodeId,
    to: Option<ActorId>,
    payloads: Payloads,
    /// The reason of a failure, since postcard does not keep the text of errors.
    refusal: Option<&'static str>,
}

/// The place for a value, with its type erased. All else about decoding is the same for all types.
pub(crate) enum Place<'a> {
    Hot(&'a mut dyn DecodeHot),
    /// With the name of its type.
    Cold(&'static str, &'a mut dyn Decode),
}

/// The place for a value for which the deserialiser of postcard is compiled.
pub(crate) trait DecodeHot: Decode {
    fn read_postcard(&mut self, head: &[u8]) -> Result<(), String>;
}

scoped_thread_local!(static DECODING: RefCell<DecodeState>);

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
    let error = decode_into(Place::Hot(&mut value), None, carrier, from, head, payloads).err();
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
    let error = decode_into(Place::cold(&mut value), None, carrier, from, head, payloads).err();
    value.ok_or_else(|| error.unwrap_or_default())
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
    let context = RefCell::new(DecodeState { from, to, payloads, refusal: None });
    let refused = || Why::Incompatible("the rest of the message could not be decoded".into());
    let translation = Translation::take();
    let read = || place.read(Format::of(carrier), translation.as_deref(), head);
    let read = || CARRIER.set(carrier, || DECODING.set(&context, read));
    // Code of the type may panic on unexpected bytes, which must not end the node (W-2).
    match discarding(refused, || catch_unwind(AssertUnwindSafe(read))) {
        Ok(Ok(())) => Ok(()),
        Ok(Err(text)) => Err(context.borrow().refusal.map_or(text, Into::into)),
        Err(_) => Err("its type panicked during decoding".into()),
    }
}

impl<'a> Place<'a> {
    #[inline(always)]
    pub(crate) fn of<M: Protocol>(message: &'a mut Option<M>) -> Self {
        if M::IS_COLD { Self::cold(message) } else { Self::Hot(message) }
    }

    #[inline(always)]
    pub(crate) fn cold<T: DeserializeOwned>(value: &'a mut Option<T>) -> Self {
        Self::Cold(type_name::<T>(), value)
    }

    /// `translation` is for postcard from a release whose types have other fields.
    #[inline(always)]
    fn read(
        self,
        format: Format,
        translation: Option<&Translation>,
        head: &[u8],
    ) -> Result<(), String> {
        match (self, format, translation) {
            (place, _, Some(translation)) => read_translated(translation, head, place.erased()),
            (Self::Hot(value), Format::Postcard, _) => value.read_postcard(head),
            (Self::Cold(name, value), Format::Postcard, _) => positional::read(name, head, value),
            (place, Format::MessagePack, _) => interchange::fill(head, place.erased()),
        }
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
        *self = Some(T::deserialize(&mut deserializer).map_err(described::<T>)?);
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
fn read_translated(
    translation: &Translation,
    head: &[u8],
    value: &mut dyn Decode,
) -> Result<(), String> {
    value.decode_from(&mut Reader::new(translation, head)).map_err(Error::into_text)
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
        let DecodeState { from, to, payloads, refusal } = &mut *read.borrow_mut();
        let refused = CARRIER
            .with(|carrier| body(&mut DecodeContext { carrier, from: *from, to: *to, payloads }));
        *refusal = refused.or(*refusal);
    });
}
