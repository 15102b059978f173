//! Messages for programs in other languages.
//!
//! A carrier that is connected to such a program has an [`Interchange`]. Its messages are encoded
//! with MessagePack, including the names of variants and fields. References and other special
//! values are extensions:
//!
//! | type | data, little endian | is |
//! |---|---|---|
//! | 1 | call u64 | [`Reply`](crate::Reply) |
//! | 2 | reference u32 | [`ActorRef`] |
//! | 3 | call u64, several times | [`StreamSender`](crate::StreamSender) |
//! | 4 | segment u64, bytes u64 | [`Payload`](crate::Payload) |
//! | 5 | number u64 | [`Kept`] by the sender |
//! | 6 | number u64 | [`Kept`] by the receiver |
//!
//! Requires the feature `messagepack`.
//!
//! Invariants:
//! - **IX-1** The other program only gets numbers, not addresses: it can only reach actors whose
//!   references it was sent.

mod calls;
mod delivery;
#[cfg_attr(not(feature = "messagepack"), path = "interchange/no_format.rs")]
mod format;
mod kept;
#[cfg(feature = "messagepack")]
mod reader;
#[cfg(feature = "messagepack")]
mod writer;

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::{DeserializeOwned, Error, IgnoredAny, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::carrier::{Address, BoxFuture, Carrier, ExportedActor, InboundMessage};

use crate::cell::Control;
use crate::error::Why;
use crate::exit::Exit;
use crate::id::ActorId;
use crate::monitor::Monitor;
use crate::reference::ActorRef;
use crate::reference::exported::ExportedCell;
use crate::wire::{Place, Protocol, decode_message, is_decoding_message_pack, with_encoding};

/// The state of a connection to a program in another language: the numbers it knows and the memory
/// it shares.
pub trait Interchange: Send + Sync {
    /// Returns the number by which the other side can reach `actor` from now on.
    ///
    /// # Errors
    /// Returns the reason if no number can be assigned.
    fn lend(&self, actor: &dyn AnyRef) -> Result<u32, Why>;

    /// Returns the actor for a number of the other side; `None` for an unknown number.
    fn borrowed(&self, number: u32) -> Option<Borrowed>;

    /// Assigns the number to `actor`, a local stand-in for an actor on the other side.
    fn stand_in(&self, number: u32, actor: &dyn AnyRef);

    /// Puts a payload into shared memory and returns its segment; `None` if it is sent within the
    /// message.
    fn share(&self, payload: &Bytes) -> Option<u64>;

    /// Releases the segment of a message that was not sent.
    fn unshare(&self, segment: u64);

    /// Returns a payload that the other side has put into shared memory.
    ///
    /// # Errors
    /// Returns a description of the problem.
    fn shared(&self, segment: u64, bytes: u64) -> Result<Bytes, &'static str>;

    /// Keeps `value` until the other side releases it, and returns its number.
    ///
    /// # Errors
    /// Returns the reason if it cannot be kept.
    fn keep(&self, value: Arc<dyn Any + Send + Sync>) -> Result<u64, Why>;

    /// Releases the value of a message that was not sent.
    fn unkeep(&self, number: u64);

    /// Returns the value with this number; `None` for an unknown number.
    fn kept(&self, number: u64) -> Option<Arc<dyn Any + Send + Sync>>;

    /// Releases a value that the other side keeps.
    fn let_go(&self, number: u64);
}

/// An actor that is identified by a number.
pub enum Borrowed {
    /// A reference that was sent to the other side.
    Here(Arc<dyn AnyRef>),
    /// An actor on the other side.
    There(Address),
    /// An actor on the other side that has no local stand-in yet.
    Unknown(Address),
}

/// An [`ActorRef`] with its message type erased, for encoded messages.
pub trait AnyRef: Send + Sync + 'static {
    /// Returns the id of the actor.
    fn id(&self) -> ActorId;
    /// Decodes a message and returns a future that sends it, waiting for capacity until the
    /// deadline. If the message is refused, its calls are answered.
    ///
    /// # Errors
    /// Returns the reason if it cannot be decoded.
    fn deliver(
        &self,
        carrier: &Arc<dyn Carrier>,
        inbox: InboundMessage<'_>,
    ) -> Result<BoxFuture<'static, ()>, Why>;
    /// Notifies `monitor` when the current run ends.
    fn monitor(&self, monitor: Monitor);
    /// Asks the actor to end.
    fn stop(&self, exit: Exit);
    /// Whether the actor is known to have ended for good.
    fn has_ended(&self) -> bool;
    /// Clones the reference.
    fn to_arc(&self) -> Arc<dyn AnyRef>;
    /// Returns the entry for the export table if the actor is on this node.
    fn inbound(&self) -> Option<Arc<dyn ExportedActor>>;
    /// For a downcast by code that knows the message type.
    fn as_any(&self) -> &(dyn Any + Send + Sync);
}

impl<M: Protocol> AnyRef for ActorRef<M> {
    fn id(&self) -> ActorId {
        Self::id(self)
    }

    fn deliver(
        &self,
        carrier: &Arc<dyn Carrier>,
        inbox: InboundMessage<'_>,
    ) -> Result<BoxFuture<'static, ()>, Why> {
        let (deadline, mut message) = (inbox.deadline, None::<M>);
        decode_message(Place::of(&mut message), M::NAME, Self::id(self), carrier, inbox)?;
        let message = message.ok_or(Why::NoRoute)?;
        Ok(delivered(self.resolve(&message), message, deadline))
    }

    fn monitor(&self, monitor: Monitor) {
        self.watch(monitor);
    }

    fn stop(&self, exit: Exit) {
        self.end(exit, false);
    }

    fn has_ended(&self) -> bool {
        self.cell().is_some_and(|cell| cell.has_ended())
    }

    fn to_arc(&self) -> Arc<dyn AnyRef> {
        Arc::new(self.clone())
    }

    fn inbound(&self) -> Option<Arc<dyn ExportedActor>> {
        self.cell().map(|cell| Arc::new(ExportedCell(cell)) as _)
    }

    fn as_any(&self) -> &(dyn Any + Send + Sync) {
        self
    }
}

impl fmt::Debug for dyn AnyRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AnyRef({})", self.id())
    }
}

impl fmt::Debug for Borrowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Here(actor) => actor.fmt(f),
            Self::There(address) | Self::Unknown(address) => address.fmt(f),
        }
    }
}

pub use calls::{calls, kept, shared};
pub(crate) use delivery::delivered;
pub(crate) use format::{append, fill};
pub use kept::{Hold, Kept};

pub(crate) const REPLY: i8 = 1;
pub(crate) const REFERENCE: i8 = 2;
pub(crate) const STREAM: i8 = 3;
pub(crate) const PAYLOAD: i8 = 4;
/// A value that the sender keeps.
const KEPT: i8 = 5;
/// A value that the receiver keeps.
const KEPT_BY_RECEIVER: i8 = 6;

/// The name of extensions in the serde format of MessagePack.
const EXTENSION: &str = "_ExtStruct";

/// An extension with its type and data.
pub(crate) struct Extension<'a>(pub(crate) i8, pub(crate) &'a [u8]);

impl Serialize for Extension<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_newtype_struct(EXTENSION, &(self.0, RawBytes(self.1)))
    }
}

/// Serialises bytes as such, instead of as a list of numbers.
pub(crate) struct RawBytes<'a>(pub(crate) &'a [u8]);

impl Serialize for RawBytes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// Whether the current value is being decoded from a connection with an [`Interchange`].
#[inline]
#[must_use]
pub fn is_reading() -> bool {
    is_decoding_message_pack()
}

/// Whether the current value is being encoded for a connection with an [`Interchange`], and not for
/// another node.
#[must_use]
pub fn is_writing() -> bool {
    with_encoding(|context| Ok(context.carrier.interchange().is_some())).unwrap_or(false)
}

/// Decodes an extension of this type with `N` bytes.
pub(crate) fn extension<'de, D: Deserializer<'de>, const N: usize>(
    deserializer: D,
    kind: i8,
) -> Result<[u8; N], D::Error> {
    exactly(deserializer.deserialize_newtype_struct(EXTENSION, Data(kind))?)
}

/// Decodes an extension of this type with any length.
pub(crate) fn long_extension<'de, D: Deserializer<'de>>(
    deserializer: D,
    kind: i8,
) -> Result<Vec<u8>, D::Error> {
    deserializer.deserialize_newtype_struct(EXTENSION, Data(kind))
}

/// Decodes the inner data of an extension.
pub(crate) fn data<'de, D: Deserializer<'de>, const N: usize>(
    inside: D,
    kind: i8,
) -> Result<[u8; N], D::Error> {
    exactly(Data(kind).visit_newtype_struct(inside)?)
}

fn exactly<E: Error, const N: usize>(data: Vec<u8>) -> Result<[u8; N], E> {
    let wrong = |data: Vec<u8>| E::invalid_length(data.len(), &"an extension of another length");
    data.try_into().map_err(wrong)
}

struct Data(i8);

impl Data {
    /// Decodes the type and the data of an extension.
    fn any<'de, D: Deserializer<'de>>(inside: D) -> Result<(i8, Vec<u8>), D::Error> {
        let (kind, OwnedBytes(data)) = <(i8, OwnedBytes)>::deserialize(inside)?;
        Ok((kind, data))
    }
}

impl<'de> Visitor<'de> for Data {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an extension of type {}", self.0)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inside: D) -> Result<Vec<u8>, D::Error> {
        let (kind, data) = Self::any(inside)?;
        let wrong =
            || D::Error::custom(format!("an extension of type {kind} instead of {}", self.0));
        if kind == self.0 { Ok(data) } else { Err(wrong()) }
    }
}

/// The counterpart of [`RawBytes`] for decoding.
struct OwnedBytes(Vec<u8>);

impl<'de> Deserialize<'de> for OwnedBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Copied;
        impl Visitor<'_> for Copied {
            type Value = OwnedBytes;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<OwnedBytes, E> {
                Ok(OwnedBytes(bytes.to_vec()))
            }
        }
        deserializer.deserialize_bytes(Copied)
    }
}

/// Encodes a value with the names of its variants and fields, and appends it to `room`.
///
/// # Errors
/// Returns a description of the problem.
pub fn write<T: Serialize + ?Sized>(value: &T, room: Vec<u8>) -> Result<Vec<u8>, String> {
    let mut bytes = room;
    append(&value, &mut bytes).map(|()| bytes)
}

/// Returns the encoded value of the field `name` in a map with at most 15 entries.
#[must_use]
pub fn field<'a>(map: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let (marker, mut rest) = map.split_first()?;
    let entries = marker.checked_sub(0x80).filter(|entries| *entries < 16)?;
    for _ in 0..entries {
        let key = format::next::<String>(&mut rest)?;
        let value = rest;
        format::next::<IgnoredAny>(&mut rest)?;
        if key == name {
            return value.get(..value.len() - rest.len());
        }
    }
    None
}

/// Decodes a value that must take up all bytes.
///
/// # Errors
/// Returns a description of the problem.
pub fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let mut value = None;
    let error = fill(bytes, &mut value).err();
    value.ok_or_else(|| error.unwrap_or_default())
}
