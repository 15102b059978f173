//! Encodes values, with a context for the references, replies and payloads in them.

use std::any::type_name;
use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Instant;

use scoped_tls::scoped_thread_local;
use serde::Serialize;
use smallvec::SmallVec;

use super::erased::Encode;
use super::outgoing::{Rollbacks, WhenSent};
use super::trace::described;
use super::{CARRIER, CallId, Format, OUTSIDE, Outgoing, Payloads, Protocol, Schema, positional};
use crate::carrier::{Address, Carrier};
use crate::error::Why;
use crate::interchange;

/// Sufficient for most messages, which are then encoded without reallocation.
const BYTES_USUAL: usize = 64;
/// The largest buffer that a thread keeps for its next message.
const SPARE_BYTES_MAX: usize = 4 << 10;

/// The context of a value that is being encoded.
pub(crate) struct EncodeContext<'a> {
    pub(crate) carrier: &'a Arc<dyn Carrier>,
    pub(crate) calls: &'a mut SmallVec<[CallId; 1]>,
    pub(crate) rollbacks: &'a mut Rollbacks,
    /// The message was not handled on this node, but only forwarded.
    pub(crate) is_forwarded: bool,
    pub(super) payloads: &'a mut Payloads,
}

/// A message that could not be pushed.
pub(crate) struct NotPushed {
    pub(crate) why: Why,
    /// The encoded message, which must be dropped before the original; `None` if the encoding failed.
    /// The next attempt reuses it, because encoding may have effects that cannot be undone, such as
    /// keeping an object for the receiver.
    pub(crate) encoded: Option<Outgoing>,
}

/// The state of a message that is being encoded.
#[derive(Default)]
struct EncodeState {
    /// Without its head, which the serializer holds.
    outgoing: Outgoing,
    is_forwarded: bool,
    /// The reason of a failure, since postcard does not keep the text of errors.
    refusal: Option<Why>,
}

scoped_thread_local!(static ENCODING: RefCell<EncodeState>);

thread_local! {
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Encodes `value` for the connection of `carrier`.
///
/// # Errors
/// Returns [`Why::TooManyCalls`] or [`Why::Incompatible`]; nothing stays registered.
pub fn encode<T: Serialize + ?Sized>(
    carrier: &Arc<dyn Carrier>,
    value: &T,
) -> Result<Outgoing, Why> {
    encode_as(false, None, carrier, Value::Hot(&value))
}

/// Like [`encode`], with less code for each type and less speed.
///
/// # Errors
/// As for [`encode`].
#[doc(hidden)]
pub fn encode_cold<T: Serialize + ?Sized>(
    carrier: &Arc<dyn Carrier>,
    value: &T,
) -> Result<Outgoing, Why> {
    encode_as(false, None, carrier, Value::Cold(type_name::<T>(), &value))
}

/// Like [`encode`], for a message that is forwarded without being handled on this node. If it is
/// refused, its calls are answered `Rejected` (W-3).
///
/// # Errors
/// As for [`encode`].
pub fn pass_on<M: Protocol>(carrier: &Arc<dyn Carrier>, message: &M) -> Result<Outgoing, Why> {
    encode_as(true, None, carrier, Value::of(&message))
}

/// Runs `action` when the message that is being encoded has been sent, which may be much later or never.
/// Does nothing outside an encoding.
#[doc(hidden)]
pub fn when_sent(action: impl Fn() + Send + Sync + 'static) {
    if ENCODING.is_set() {
        ENCODING
            .with(|state| state.borrow_mut().outgoing.rollbacks.push(Arc::new(WhenSent(action))));
    }
}

/// Like [`encode`], for a message to an actor.
pub(crate) fn encode_message<M: Protocol>(
    carrier: &Arc<dyn Carrier>,
    message: &M,
) -> Result<Outgoing, Why> {
    encode_as(false, Some(Schema::of::<M>()), carrier, Value::of(&message))
}

/// Encodes a message and [pushes](Carrier::push) it. This is faster than the two steps, because the
/// encoded message is not moved, and its buffer is reused.
pub(crate) fn push_message<M: Protocol>(
    carrier: &Arc<dyn Carrier>,
    to: &Address,
    message: &M,
    deadline: Option<Instant>,
) -> Result<(), Box<NotPushed>> {
    push(carrier, to, Schema::of::<M>(), Value::of(&message), deadline)
}

/// A value with its type erased. All else about encoding is the same for all types.
#[derive(Clone, Copy)]
enum Value<'a> {
    Hot(&'a dyn EncodeHot),
    /// With the name of its type.
    Cold(&'static str, &'a dyn Encode),
}

/// A value for which the serialiser of postcard is compiled.
trait EncodeHot: Encode {
    fn write_postcard(&self, head: &mut Vec<u8>) -> Result<(), String>;
}

impl<T: Serialize + ?Sized> EncodeHot for &T {
    fn write_postcard(&self, head: &mut Vec<u8>) -> Result<(), String> {
        postcard::to_extend(*self, Append(head)).map(drop).map_err(described::<T>)
    }
}

impl<'a> Value<'a> {
    #[inline(always)]
    fn of<M: Protocol>(message: &'a &M) -> Self {
        if M::IS_COLD { Self::Cold(type_name::<M>(), message) } else { Self::Hot(message) }
    }

    #[inline(always)]
    fn write(self, format: Format, head: &mut Vec<u8>) -> Result<(), String> {
        match (self, format) {
            (Self::Hot(value), Format::Postcard) => value.write_postcard(head),
            (Self::Cold(name, value), Format::Postcard) => positional::write(name, value, head),
            (Self::Hot(value), Format::MessagePack) => interchange::append(value, head),
            (Self::Cold(_, value), Format::MessagePack) => interchange::append(value, head),
        }
    }
}

fn push(
    carrier: &Arc<dyn Carrier>,
    to: &Address,
    schema: &'static Schema,
    message: Value<'_>,
    deadline: Option<Instant>,
) -> Result<(), Box<NotPushed>> {
    let mut state = RefCell::<EncodeState>::default();
    // Fails only during thread shutdown.
    let mut head = SPARE.try_with(Cell::take).unwrap_or_default();
    write(carrier, message, &state, &mut head).map_err(|why| NotPushed { why, encoded: None })?;
    let outgoing = &mut state.get_mut().outgoing;
    (outgoing.head, outgoing.schema) = (head, Some(schema));
    if let Err(why) = carrier.push(to, outgoing, deadline) {
        return Err(Box::new(NotPushed { why, encoded: Some(std::mem::take(outgoing)) }));
    }
    if outgoing.head.capacity() <= SPARE_BYTES_MAX {
        let _ = SPARE.try_with(|spare| spare.set(std::mem::take(&mut outgoing.head)));
    }
    Ok(())
}

fn encode_as(
    is_forwarded: bool,
    schema: Option<&'static Schema>,
    carrier: &Arc<dyn Carrier>,
    value: Value<'_>,
) -> Result<Outgoing, Why> {
    let state = RefCell::new(EncodeState { is_forwarded, ..EncodeState::default() });
    let mut head = Vec::with_capacity(BYTES_USUAL);
    write(carrier, value, &state, &mut head)?;
    Ok(Outgoing { head, schema, ..state.into_inner().outgoing })
}

/// Replaces the content of `head` with the encoded value.
#[inline(always)]
fn write(
    carrier: &Arc<dyn Carrier>,
    value: Value<'_>,
    state: &RefCell<EncodeState>,
    head: &mut Vec<u8>,
) -> Result<(), Why> {
    head.clear();
    let written =
        CARRIER.set(carrier, || ENCODING.set(state, || value.write(Format::of(carrier), head)));
    written.map_err(|text| state.borrow_mut().refusal.take().unwrap_or(Why::Incompatible(text)))
}

pub(super) struct Append<'a>(pub(super) &'a mut Vec<u8>);

impl Extend<u8> for Append<'_> {
    #[inline]
    fn extend<I: IntoIterator<Item = u8>>(&mut self, bytes: I) {
        self.0.extend(bytes);
    }
}

/// Runs `body` with the context of the message that is being encoded. Returns the text of its refusal.
#[inline]
pub(crate) fn with_encoding<R>(
    mut body: impl FnMut(&mut EncodeContext<'_>) -> Result<R, Why>,
) -> Result<R, Cow<'static, str>> {
    let mut value = None;
    let refusal = in_context(&mut |context| {
        value = Some(body(context)?);
        Ok(())
    });
    match value {
        Some(value) => Ok(value),
        None => Err(refusal.map_or(Cow::Borrowed(OUTSIDE), Cow::Owned)),
    }
}

/// Runs `body` if a message is being encoded. Keeps its refusal, and returns the text of that.
fn in_context(body: &mut dyn FnMut(&mut EncodeContext<'_>) -> Result<(), Why>) -> Option<String> {
    if !ENCODING.is_set() {
        return None;
    }
    ENCODING.with(|state| {
        let EncodeState { outgoing, is_forwarded, refusal } = &mut *state.borrow_mut();
        let (Outgoing { payloads, calls, rollbacks, .. }, is_forwarded) = (outgoing, *is_forwarded);
        let result = CARRIER.with(|carrier| {
            body(&mut EncodeContext { carrier, calls, rollbacks, is_forwarded, payloads })
        });
        result.err().map(|why| refusal.insert(why).to_string())
    })
}
