//! Encodes values, with a context for the references, replies and payloads in them.

use std::any::type_name;
use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use scoped_tls::scoped_thread_local;
use serde::Serialize;
use smallvec::SmallVec;

use super::erased::{Encode, Error};
use super::outgoing::{Rollback, Rollbacks, WhenSent, WhenWithdrawn};
use super::positional::Hot;
use super::{CARRIER, CallId, OUTSIDE, Outgoing, Payloads, Protocol, Schema, named, positional};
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
    pub(crate) calls: &'a mut SmallVec<CallId, 1>,
    pub(crate) rollbacks: &'a mut Rollbacks,
    pub(crate) mode: Mode,
    pub(super) payloads: &'a mut Payloads,
}

/// How a value is encoded, unless its carrier has an interchange.
#[derive(Clone, Copy, Default)]
pub(crate) struct Mode {
    pub(crate) is_named: bool,
    /// The message was not handled on this node, but only forwarded.
    pub(crate) is_forwarded: bool,
    /// The value is kept for later readers.
    pub(crate) is_stored: bool,
    /// It is the state of an actor, whose replies are of no use to another run.
    pub(crate) is_checkpoint: bool,
}

impl Mode {
    pub(crate) const POSITIONAL: Self =
        Self { is_named: false, is_forwarded: false, is_stored: false, is_checkpoint: false };
    pub(crate) const NAMED: Self = Self { is_named: true, ..Self::POSITIONAL };
    pub(crate) const STORED: Self = Self { is_stored: true, ..Self::NAMED };
    pub(crate) const CHECKPOINT: Self = Self { is_checkpoint: true, ..Self::STORED };

    #[inline]
    pub(crate) fn with_names(is_named: bool) -> Self {
        Self { is_named, ..Self::POSITIONAL }
    }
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
    mode: Mode,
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
    encode_as(Mode::POSITIONAL, None, carrier, Value::Hot(&value))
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
    encode_as(Mode::POSITIONAL, None, carrier, Value::Cold(type_name::<T>(), &value))
}

/// Like [`encode`], for a message that is forwarded without being handled on this node. If it is
/// refused, its calls are answered `Rejected` (W-3).
///
/// # Errors
/// As for [`encode`].
pub fn pass_on<M: Protocol>(carrier: &Arc<dyn Carrier>, message: &M) -> Result<Outgoing, Why> {
    encode_as(Mode { is_forwarded: true, ..Mode::POSITIONAL }, None, carrier, Value::of(&message))
}

/// Like [`pass_on`], with names.
///
/// # Errors
/// As for [`encode`].
pub fn pass_on_named<M: Protocol>(
    carrier: &Arc<dyn Carrier>,
    message: &M,
) -> Result<Outgoing, Why> {
    encode_erased(carrier, &message, Mode { is_forwarded: true, ..Mode::NAMED })
}

/// Runs `action` when the message that is being encoded has been sent, which may be much later or never.
/// Does nothing outside an encoding.
#[doc(hidden)]
pub fn when_sent(action: impl Fn() + Send + Sync + 'static) {
    register(Arc::new(WhenSent(action)));
}

/// Runs `action` if nobody will read what is being encoded, because the encoding fails or is replaced by one with
/// names. Does nothing outside an encoding.
#[doc(hidden)]
pub fn when_withdrawn(action: impl Fn() + Send + Sync + 'static) {
    register(Arc::new(WhenWithdrawn(action)));
}

fn register(registration: Arc<dyn Rollback>) {
    if ENCODING.is_set() {
        ENCODING.with(|state| state.borrow_mut().outgoing.rollbacks.push(registration));
    }
}

/// Like [`encode`], for a message to an actor.
pub(crate) fn encode_message<M: Protocol>(
    carrier: &Arc<dyn Carrier>,
    message: &M,
    mode: Mode,
) -> Result<Outgoing, Why> {
    encode_somehow(mode, Some(Schema::of::<M>()), carrier, Value::of(&message))
}

/// Like [`encode`], for an answer.
#[inline]
pub(crate) fn encode_answer_as<T: Serialize, const IS_COLD: bool>(
    carrier: &Arc<dyn Carrier>,
    answer: &T,
    mode: Mode,
) -> Result<Outgoing, Why> {
    let value = if IS_COLD { Value::Cold(type_name::<T>(), &answer) } else { Value::Hot(&answer) };
    encode_somehow(mode, None, carrier, value)
}

pub(super) fn encode_erased(
    carrier: &Arc<dyn Carrier>,
    value: &dyn Encode,
    mode: Mode,
) -> Result<Outgoing, Why> {
    encode_as(mode, None, carrier, Value::Cold("it", value))
}

/// Runs `encode` with the context of a stored value, and also returns what that context has refused.
pub(super) fn in_storing_context<R>(
    carrier: &Arc<dyn Carrier>,
    mode: Mode,
    encode: impl FnOnce() -> R,
) -> (R, Option<Why>) {
    let state = EncodeState::new(mode);
    let result = CARRIER.set(carrier, || ENCODING.set(&state, encode));
    (result, state.into_inner().refusal)
}

/// Encodes a message and [pushes](Carrier::push) it. This is faster than the two steps, because the
/// encoded message is not moved, and its buffer is reused. `needs_names` remembers what the receiver of
/// the last message needed.
pub(crate) fn push_message<M: Protocol>(
    carrier: &Arc<dyn Carrier>,
    to: &Address,
    message: &M,
    deadline: Option<Instant>,
    needs_names: &AtomicBool,
) -> Result<(), Box<NotPushed>> {
    push(carrier, to, Schema::of::<M>(), Value::of(&message), deadline, needs_names)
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
        T::serialize(self, Hot(head)).map_err(Error::into_text)
    }
}

impl<'a> Value<'a> {
    #[inline(always)]
    fn of<M: Protocol>(message: &'a &M) -> Self {
        if M::IS_COLD { Self::Cold(type_name::<M>(), message) } else { Self::Hot(message) }
    }

    #[inline(always)]
    fn write(
        self,
        carrier: &Arc<dyn Carrier>,
        mode: Mode,
        head: &mut Vec<u8>,
    ) -> Result<(), String> {
        match self {
            _ if carrier.interchange().is_some() => interchange::append(self.erased(), head),
            _ if mode.is_named => named::write(self.erased(), head),
            Self::Hot(value) => value.write_postcard(head),
            Self::Cold(name, value) => positional::write(name, value, head),
        }
    }

    fn erased(self) -> &'a dyn Encode {
        match self {
            Self::Hot(value) => value,
            Self::Cold(_, value) => value,
        }
    }
}

impl EncodeState {
    #[inline(always)]
    fn new(mode: Mode) -> RefCell<Self> {
        let Mode { is_named, .. } = mode;
        let outgoing = Outgoing { is_named, needs_names: is_named, ..Outgoing::default() };
        RefCell::new(Self { outgoing, mode, refusal: None })
    }
}

fn push(
    carrier: &Arc<dyn Carrier>,
    to: &Address,
    schema: &'static Schema,
    message: Value<'_>,
    deadline: Option<Instant>,
    needs_names: &AtomicBool,
) -> Result<(), Box<NotPushed>> {
    let mut is_named = needs_names.load(Ordering::Relaxed);
    loop {
        let mode = Mode::with_names(is_named);
        let mut state = EncodeState::new(mode);
        // Fails only during thread shutdown.
        let mut head = SPARE.try_with(Cell::take).unwrap_or_default();
        if let Err(why) = write(carrier, message, mode, &state, &mut head) {
            if !names_may_help(carrier, mode, &why) {
                return Err(Box::new(NotPushed { why, encoded: None }));
            }
            is_named = true;
            continue;
        }
        let outgoing = &mut state.get_mut().outgoing;
        (outgoing.head, outgoing.schema) = (head, Some(schema));
        if let Err(why) = carrier.push(to, outgoing, deadline) {
            if !outgoing.lacks_names() {
                return Err(Box::new(NotPushed { why, encoded: Some(std::mem::take(outgoing)) }));
            }
            is_named = true;
            continue;
        }
        if is_named {
            needs_names.store(outgoing.needs_names, Ordering::Relaxed);
        }
        if outgoing.head.capacity() <= SPARE_BYTES_MAX {
            let _ = SPARE.try_with(|spare| spare.set(std::mem::take(&mut outgoing.head)));
        }
        return Ok(());
    }
}

/// Encodes a value in this mode, or else with names.
fn encode_somehow(
    mode: Mode,
    schema: Option<&'static Schema>,
    carrier: &Arc<dyn Carrier>,
    value: Value<'_>,
) -> Result<Outgoing, Why> {
    match encode_as(mode, schema, carrier, value) {
        Err(why) if names_may_help(carrier, mode, &why) => {
            encode_as(Mode { is_named: true, ..mode }, schema, carrier, value)
        }
        encoded => encoded,
    }
}

#[cold]
fn names_may_help(carrier: &Arc<dyn Carrier>, failed: Mode, why: &Why) -> bool {
    !failed.is_named && matches!(why, Why::Incompatible(_)) && carrier.takes_names()
}

fn encode_as(
    mode: Mode,
    schema: Option<&'static Schema>,
    carrier: &Arc<dyn Carrier>,
    value: Value<'_>,
) -> Result<Outgoing, Why> {
    let state = EncodeState::new(mode);
    let mut head = Vec::with_capacity(BYTES_USUAL);
    write(carrier, value, mode, &state, &mut head)?;
    Ok(Outgoing { head, schema, ..state.into_inner().outgoing })
}

/// Replaces the content of `head` with the encoded value.
#[inline(always)]
fn write(
    carrier: &Arc<dyn Carrier>,
    value: Value<'_>,
    mode: Mode,
    state: &RefCell<EncodeState>,
    head: &mut Vec<u8>,
) -> Result<(), Why> {
    head.clear();
    let written = CARRIER.set(carrier, || ENCODING.set(state, || value.write(carrier, mode, head)));
    written.map_err(|text| {
        let mut state = state.borrow_mut();
        state.outgoing.rollbacks.is_withdrawn = true;
        state.refusal.take().unwrap_or(Why::Incompatible(text))
    })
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
        let EncodeState { outgoing, mode, refusal } = &mut *state.borrow_mut();
        let (Outgoing { payloads, calls, rollbacks, .. }, mode) = (outgoing, *mode);
        let result = CARRIER
            .with(|carrier| body(&mut EncodeContext { carrier, calls, rollbacks, mode, payloads }));
        result.err().map(|why| refusal.insert(why).to_string())
    })
}
