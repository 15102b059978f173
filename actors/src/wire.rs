//! Encodes and decodes messages.
//!
//! Encoding and decoding use a temporary thread-local context. Through it, an ordinary serde type
//! can contain an [`ActorRef`](crate::ActorRef), a [`Reply`](crate::Reply) or a [`Payload`]. A
//! reference writes its address, a reply registers a pending call and writes its number, and a
//! payload writes its index, while its bytes are sent separately without a copy.
//!
//! Invariants:
//! - **W-1** If an encoded message is not sent, every call that it registered is removed.
//! - **W-2** Received bytes never cause a panic. Extra bytes after a message are an error.
//! - **W-3** If a message is dropped without being handled, its replies return `Rejected`. A reply
//!   that another actor has forwarded returns `Unknown`, because its original message was handled.

mod payload;
mod shape;
mod trace;

use std::any::TypeId;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use scoped_tls::scoped_thread_local;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, ser};
use smallvec::SmallVec;

use crate::carrier::Carrier;
use crate::engine::Engine;
use crate::error::{CallError, Why};
use crate::id::{ActorId, NodeId};
use crate::interchange;
pub use crate::wire::payload::Payload;
pub use crate::wire::shape::{Fit, Misfit, SHAPE_BYTES_MAX, Shape};
pub use crate::wire::trace::INSTEAD;
use crate::wire::trace::described;
pub(crate) use crate::wire::trace::{ACTOR_REF, REPLY, made_up_reference, note_skipped};

/// The maximum number of payloads of a message.
pub const PAYLOADS_PER_MESSAGE_MAX: usize = 64;
/// The maximum number of replies in a message.
pub const REPLIES_PER_MESSAGE_MAX: usize = 64;

/// A value that can be sent between nodes.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be sent between nodes",
    note = "derive `serde::Serialize` and `serde::Deserialize` for it"
)]
pub trait Wire: Serialize + DeserializeOwned + Send + 'static {}
impl<T: Serialize + DeserializeOwned + Send + 'static> Wire for T {}

/// A message type that can be sent between nodes under a stable name.
///
/// Implement it with [`protocol!`](crate::protocol). References to actors with this protocol can
/// then be part of other messages:
///
/// ```
/// # use mobula_actors::{ActorRef, protocol};
/// # use serde::{Deserialize, Serialize};
/// #[derive(Serialize, Deserialize)]
/// enum CounterMsg { Add(i64) }
/// protocol!(CounterMsg = "shop.counter/1");
///
/// #[derive(Serialize, Deserialize)]
/// enum FeedMsg { Count(ActorRef<CounterMsg>) }
/// protocol!(FeedMsg = "shop.feed/1");
/// ```
///
/// Between nodes, messages contain neither names nor types. What needs them to be read cannot be
/// sent: `#[serde(untagged)]`, `#[serde(tag = ..)]`, `#[serde(flatten)]`,
/// `#[serde(skip_serializing_if = ..)]` and `serde_json::Value`.
///
/// Without a protocol, references cannot be sent. The compiler names the missing line:
///
/// ```compile_fail
/// # use mobula_actors::{ActorRef, protocol};
/// # use serde::{Deserialize, Serialize};
/// #[derive(Serialize, Deserialize)]
/// enum CounterMsg { Add(i64) }
///
/// #[derive(Serialize, Deserialize)]
/// enum FeedMsg { Count(ActorRef<CounterMsg>) }
/// protocol!(FeedMsg = "shop.feed/1");
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no protocol, so it cannot leave this node",
    note = "derive `Serialize` and `Deserialize` for it and add `protocol!({Self} = \"name/1\");`"
)]
pub trait Protocol: Wire {
    /// The name and version, such as `"shop.counter/1"`.
    const NAME: &'static str;
}

/// Gives a message type a stable name: `protocol!(CounterMsg = "shop.counter/1");`
#[macro_export]
macro_rules! protocol {
    ($message:ty = $name:literal) => {
        impl $crate::Protocol for $message {
            const NAME: &'static str = $name;
        }
    };
}

/// The description of a protocol that two nodes compare.
pub struct Schema {
    name: &'static str,
    message: TypeId,
    trace: fn(&Engine) -> Shape,
    obstacles: fn(&Engine) -> Vec<String>,
}

impl Schema {
    /// Returns the schema of `M`.
    #[must_use]
    pub const fn of<M: Protocol>() -> &'static Self {
        const {
            &Self {
                name: M::NAME,
                message: TypeId::of::<M>(),
                trace: Shape::of::<M>,
                obstacles: trace::obstacles::<M>,
            }
        }
    }

    /// Returns the name and version of the protocol.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the type of the messages.
    #[must_use]
    pub fn message(&self) -> TypeId {
        self.message
    }

    /// Creates the shape of the messages, which can take milliseconds.
    #[must_use]
    pub fn shape(&self, engine: &Engine) -> Shape {
        (self.trace)(engine)
    }

    /// Returns the parts of the messages that cannot be sent between nodes, each with the serde
    /// attribute that prevents it. This takes as long as [`shape`](Self::shape).
    #[must_use]
    pub fn obstacles(&self, engine: &Engine) -> Vec<String> {
        (self.obstacles)(engine)
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Schema({})", self.name)
    }
}

/// Identifies a pending call by its node and number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallId {
    /// The node of the caller.
    pub origin: NodeId,
    /// The number that this node assigned.
    pub number: u64,
}

/// A registration that encoding has made.
pub(crate) trait Rollback: Send + Sync {
    /// Undoes the registration, because the message was not sent.
    fn roll_back(&self);
}

/// The payloads of a message by index. A single one needs no allocation.
pub type Payloads = SmallVec<[Bytes; 1]>;

/// An encoded message that was not sent yet. Dropping it undoes the registrations of the encoding.
#[derive(Default)]
pub struct Outgoing {
    /// The message, encoded with postcard, or with MessagePack if the carrier has an
    /// [`Interchange`].
    ///
    /// [`Interchange`]: crate::interchange::Interchange
    pub head: Vec<u8>,
    /// The payloads of the message.
    pub payloads: Payloads,
    /// The calls that wait for an answer to this message. If it is refused, calls from the sending
    /// node must be answered `Rejected`, and those from other nodes `Unknown`, because they were
    /// forwarded (W-3).
    pub calls: SmallVec<[CallId; 1]>,
    /// The protocol of a message to an actor; `None` for answers and arguments.
    pub schema: Option<&'static Schema>,
    rollbacks: Rollbacks,
}

/// The registrations of an encoded message, which are undone when this is dropped (W-1).
#[derive(Default)]
pub(crate) struct Rollbacks(SmallVec<[Arc<dyn Rollback>; 1]>);

impl Rollbacks {
    pub(crate) fn push(&mut self, rollbacks: Arc<dyn Rollback>) {
        self.0.push(rollbacks);
    }
}

impl Drop for Rollbacks {
    fn drop(&mut self) {
        for rollbacks in self.0.drain(..) {
            rollbacks.roll_back();
        }
    }
}

impl Outgoing {
    /// Returns the total size of the message and its payloads in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.head.len() + self.payloads.iter().map(Bytes::len).sum::<usize>()
    }

    /// Whether the message is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Marks the message as sent, which keeps its calls registered.
    #[inline]
    pub fn sent(&mut self) {
        self.rollbacks.0.clear();
    }
}

impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outgoing").field("bytes", &self.len()).field("calls", &self.calls).finish()
    }
}

/// The context of a value that is being encoded.
pub(crate) struct EncodeContext<'a> {
    pub(crate) carrier: &'a Arc<dyn Carrier>,
    pub(crate) calls: &'a mut SmallVec<[CallId; 1]>,
    pub(crate) rollbacks: &'a mut Rollbacks,
    /// The message was not handled on this node, but only forwarded.
    pub(crate) is_forwarded: bool,
    payloads: &'a mut Payloads,
}

/// The context of a value that is being decoded.
pub(crate) struct DecodeContext<'a> {
    pub(crate) carrier: &'a Arc<dyn Carrier>,
    pub(crate) from: NodeId,
    /// The actor that receives the message.
    pub(crate) to: Option<ActorId>,
    payloads: &'a mut Payloads,
}

/// The state of a message that is being encoded.
struct EncodeState {
    payloads: Payloads,
    calls: SmallVec<[CallId; 1]>,
    rollbacks: Rollbacks,
    is_forwarded: bool,
    /// The reason of a failure, since postcard does not keep the text of errors.
    refusal: Option<Why>,
}

/// The state of a message that is being decoded.
struct DecodeState {
    from: NodeId,
    to: Option<ActorId>,
    payloads: Payloads,
    /// The reason of a failure, as above.
    refusal: Option<&'static str>,
}

// The values are on the stack of the encoding or decoding function and are accessible from here in
// the meantime. The carrier is that of the innermost message.
scoped_thread_local!(static CARRIER: Arc<dyn Carrier>);
scoped_thread_local!(static ENCODING: RefCell<EncodeState>);
scoped_thread_local!(static DECODING: RefCell<DecodeState>);

thread_local! {
    static DISCARDING: Cell<Option<Discarding>> = const { Cell::new(None) };
}

/// Sufficient for most messages, which are then encoded without reallocation.
const BYTES_USUAL: usize = 64;

/// Encodes `value` for the connection of `carrier`.
///
/// # Errors
/// Returns [`Why::TooManyCalls`] or [`Why::Incompatible`]; nothing stays registered.
pub fn encode<T: Serialize + ?Sized>(
    carrier: &Arc<dyn Carrier>,
    value: &T,
) -> Result<Outgoing, Why> {
    encode_as(false, None, carrier, value)
}

/// Like [`encode`], for a message that is forwarded without being handled on this node. If it is
/// refused, its calls are answered `Rejected` (W-3).
///
/// # Errors
/// As for [`encode`].
pub fn pass_on<M: Protocol>(carrier: &Arc<dyn Carrier>, message: &M) -> Result<Outgoing, Why> {
    encode_as(true, None, carrier, message)
}

/// Like [`encode`], for a message to an actor.
pub(crate) fn encode_message<M: Protocol>(
    carrier: &Arc<dyn Carrier>,
    message: &M,
) -> Result<Outgoing, Why> {
    encode_as(false, Some(Schema::of::<M>()), carrier, message)
}

#[inline]
fn encode_as<T: Serialize + ?Sized>(
    is_forwarded: bool,
    schema: Option<&'static Schema>,
    carrier: &Arc<dyn Carrier>,
    value: &T,
) -> Result<Outgoing, Why> {
    let (payloads, calls, rollbacks) = (Payloads::new(), SmallVec::new(), Rollbacks::default());
    let written =
        RefCell::new(EncodeState { payloads, calls, rollbacks, is_forwarded, refusal: None });
    let room = Vec::with_capacity(BYTES_USUAL);
    let head = CARRIER.set(carrier, || {
        ENCODING.set(&written, || match carrier.interchange() {
            None => postcard::to_extend(value, room).map_err(described::<T>),
            Some(_) => interchange::write(value, room),
        })
    });
    let EncodeState { payloads, calls, rollbacks, refusal, .. } = written.into_inner();
    match head {
        Ok(head) => Ok(Outgoing { head, payloads, calls, schema, rollbacks }),
        Err(text) => Err(refusal.unwrap_or(Why::Incompatible(text))),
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
    decode_for(None, carrier, from, head, payloads)
}

/// Returns the node that sent the message being decoded; `None` outside decoding. This is the
/// authenticated peer of the connection, so a sender named in the message can be checked against
/// it.
#[must_use]
pub fn sender() -> Option<NodeId> {
    DECODING.is_set().then(|| DECODING.with(|read| read.borrow().from))
}

/// Returns the engine of the current encoding or decoding; `None` outside of it. Types that belong
/// to a node can use it.
#[must_use]
pub fn engine() -> Option<Engine> {
    CARRIER.is_set().then(|| CARRIER.with(|carrier| carrier.engine()))
}

/// Like [`decode`], for a message to the actor `to`.
#[inline]
pub(crate) fn decode_for<T: DeserializeOwned>(
    to: Option<ActorId>,
    carrier: &Arc<dyn Carrier>,
    from: NodeId,
    head: &[u8],
    payloads: Payloads,
) -> Result<T, String> {
    let context = RefCell::new(DecodeState { from, to, payloads, refusal: None });
    let refused = || Why::Incompatible("the rest of the message could not be decoded".into());
    let read = || match carrier.interchange() {
        None => read_postcard(head),
        Some(_) => interchange::read(head),
    };
    let read = || CARRIER.set(carrier, || DECODING.set(&context, read));
    // Code of the type may panic on unexpected bytes, which must not end the node (W-2).
    let result = discarding(refused, || catch_unwind(AssertUnwindSafe(read)));
    let refusal = context.into_inner().refusal;
    let result = result.map(|read| read.map_err(|text| refusal.map_or(text, Into::into)));
    result.unwrap_or_else(|_| Err("its type panicked during decoding".into()))
}

fn read_postcard<T: DeserializeOwned>(head: &[u8]) -> Result<T, String> {
    match postcard::take_from_bytes::<T>(head) {
        Ok((value, [])) => Ok(value),
        Ok((_, rest)) => Err(format!("{} extra bytes after the message", rest.len())),
        Err(error) => Err(described::<T>(error)),
    }
}

const OUTSIDE: &str = "references and replies can only be serialised as part of a message";

pub(crate) fn with_encoding<R, E: ser::Error>(
    body: impl FnOnce(&mut EncodeContext<'_>) -> Result<R, Why>,
) -> Result<R, E> {
    if !ENCODING.is_set() {
        return Err(E::custom(OUTSIDE));
    }
    ENCODING.with(|written| {
        let EncodeState { payloads, calls, rollbacks, is_forwarded, refusal } =
            &mut *written.borrow_mut();
        let result = CARRIER.with(|carrier| {
            body(&mut EncodeContext {
                carrier,
                calls,
                rollbacks,
                is_forwarded: *is_forwarded,
                payloads,
            })
        });
        result.map_err(|why| {
            let text = why.to_string();
            *refusal = Some(why);
            E::custom(text)
        })
    })
}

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

#[derive(Clone, Copy)]
struct Discarding {
    why: fn() -> Why,
    /// The actor that should have handled the messages; `None` if they reached none.
    by: Option<ActorId>,
}

/// Runs `body`, which drops unhandled messages. Their replies return `Rejected(why())` instead of
/// `Unknown`, unless they were forwarded by an actor that had handled their original message.
pub fn discarding<R>(why: fn() -> Why, body: impl FnOnce() -> R) -> R {
    discarding_by(None, why, body)
}

/// Like [`discarding`], for messages to the actor `by`.
pub(crate) fn discarding_by<R>(
    by: Option<ActorId>,
    why: fn() -> Why,
    body: impl FnOnce() -> R,
) -> R {
    struct Restore(Option<Discarding>);
    impl Drop for Restore {
        fn drop(&mut self) {
            DISCARDING.with(|slot| slot.set(self.0));
        }
    }
    let _restore = Restore(DISCARDING.with(|slot| slot.replace(Some(Discarding { why, by }))));
    body()
}

/// Returns the error for a reply that is dropped without an answer. `is_first` returns whether the
/// reply is still in its original message, given the actor that should have handled it.
pub(crate) fn unanswered(is_first: impl FnOnce(Option<ActorId>) -> bool) -> CallError {
    match DISCARDING.with(Cell::get) {
        Some(Discarding { why, by }) if is_first(by) => CallError::Rejected(why()),
        _ => CallError::Unknown(crate::error::Lost::Dropped),
    }
}
