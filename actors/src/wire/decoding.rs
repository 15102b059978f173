//! Decodes values, with a context for the references, replies and payloads in them.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use scoped_tls::scoped_thread_local;
use serde::de::DeserializeOwned;

use super::erased::Erased;
use super::trace::described;
use super::translation::{Reader, Translation};
use super::{CARRIER, Format, OUTSIDE, Payloads, discarding};
use crate::carrier::Carrier;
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

#[derive(Clone, Copy)]
enum Reading<'a> {
    Plain(Format),
    /// Postcard from a release whose types have other fields.
    Translated(&'a Translation),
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
    decode_for(None, carrier, from, head, payloads)
}

/// Returns the node that sent the message being decoded; `None` outside decoding. This is the
/// authenticated peer of the connection, so a sender named in the message can be checked against
/// it.
#[must_use]
pub fn sender() -> Option<NodeId> {
    DECODING.is_set().then(|| DECODING.with(|read| read.borrow().from))
}

/// Like [`decode`], for a message to the actor `to`.
pub(crate) fn decode_for<T: DeserializeOwned>(
    to: Option<ActorId>,
    carrier: &Arc<dyn Carrier>,
    from: NodeId,
    head: &[u8],
    payloads: Payloads,
) -> Result<T, String> {
    let mut value = None;
    let error = decode_into(&mut value, to, carrier, from, head, payloads).err();
    value.ok_or_else(|| error.unwrap_or_default())
}

/// Like [`decode_for`], but stores the value, which may be large, instead of returning it.
#[inline(always)]
pub(crate) fn decode_into<T: DeserializeOwned>(
    value: &mut Option<T>,
    to: Option<ActorId>,
    carrier: &Arc<dyn Carrier>,
    from: NodeId,
    head: &[u8],
    payloads: Payloads,
) -> Result<(), String> {
    decode_with(to, carrier, from, payloads, &mut |reading| match reading {
        Reading::Plain(Format::Postcard) => read_postcard(head, value),
        Reading::Plain(Format::MessagePack) => {
            interchange::read(head).map(|read| *value = Some(read))
        }
        Reading::Translated(translation) => read_translated(translation, head, value),
    })
}

/// Runs `read` in the context of a message. This part is the same for all types.
fn decode_with(
    to: Option<ActorId>,
    carrier: &Arc<dyn Carrier>,
    from: NodeId,
    payloads: Payloads,
    read: &mut dyn FnMut(Reading<'_>) -> Result<(), String>,
) -> Result<(), String> {
    let context = RefCell::new(DecodeState { from, to, payloads, refusal: None });
    let refused = || Why::Incompatible("the rest of the message could not be decoded".into());
    let translation = Translation::take();
    let plain = || Reading::Plain(Format::of(carrier));
    let reading = translation.as_deref().map_or_else(plain, Reading::Translated);
    let read = || CARRIER.set(carrier, || DECODING.set(&context, || read(reading)));
    // Code of the type may panic on unexpected bytes, which must not end the node (W-2).
    match discarding(refused, || catch_unwind(AssertUnwindSafe(read))) {
        Ok(Ok(())) => Ok(()),
        Ok(Err(text)) => Err(context.borrow().refusal.map_or(text, Into::into)),
        Err(_) => Err("its type panicked during decoding".into()),
    }
}

#[inline]
fn read_postcard<T: DeserializeOwned>(head: &[u8], value: &mut Option<T>) -> Result<(), String> {
    let mut deserializer = postcard::Deserializer::from_bytes(head);
    *value = Some(T::deserialize(&mut deserializer).map_err(described::<T>)?);
    match deserializer.finalize().map_or(0, <[u8]>::len) {
        0 => Ok(()),
        extra => {
            *value = None;
            Err(extra_bytes(extra))
        }
    }
}

#[cold]
fn read_translated<T: DeserializeOwned>(
    translation: &Translation,
    head: &[u8],
    value: &mut Option<T>,
) -> Result<(), String> {
    let mut reader = Reader::new(translation, head);
    let read = T::deserialize(Erased(&mut reader)).map_err(|error| error.to_string())?;
    if !reader.rest.is_empty() {
        return Err(extra_bytes(reader.rest.len()));
    }
    *value = Some(read);
    Ok(())
}

#[cold]
fn extra_bytes(extra: usize) -> String {
    format!("{extra} extra bytes after the message")
}

/// The refusal of a message of this protocol that could not be decoded.
#[cold]
pub(crate) fn undecodable(protocol: &str, problem: &str) -> Why {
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
