//! Decodes values, with a context for the references, replies and payloads in them.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use scoped_tls::scoped_thread_local;
use serde::de::DeserializeOwned;

use super::trace::described;
use super::{CARRIER, OUTSIDE, Payloads, discarding};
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
    let context = RefCell::new(DecodeState { from, to, payloads, refusal: None });
    let refused = || Why::Incompatible("the rest of the message could not be decoded".into());
    let read = || match carrier.interchange() {
        None => read_postcard(head, value),
        Some(_) => interchange::read(head).map(|read| *value = Some(read)),
    };
    let read = || CARRIER.set(carrier, || DECODING.set(&context, read));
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
            Err(format!("{extra} extra bytes after the message"))
        }
    }
}

#[inline]
pub(crate) fn with_decoding<R, E: serde::de::Error>(
    body: impl FnOnce(&mut DecodeContext<'_>) -> Result<R, &'static str>,
) -> Result<R, E> {
    if !DECODING.is_set() {
        return Err(E::custom(OUTSIDE));
    }
    DECODING.with(|read| {
        let DecodeState { from, to, payloads, refusal } = &mut *read.borrow_mut();
        let result = CARRIER
            .with(|carrier| body(&mut DecodeContext { carrier, from: *from, to: *to, payloads }));
        result.map_err(|text| {
            *refusal = Some(text);
            E::custom(text)
        })
    })
}
