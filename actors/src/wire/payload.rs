//! Payloads: bytes that are sent next to their message.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use super::trace::PAYLOAD;
use super::{EncodeContext, PAYLOADS_PER_MESSAGE_MAX, Rollback, with_decoding, with_encoding};
use crate::carrier::Carrier;
use crate::error::Why;
use crate::interchange::{self, Extension, RawBytes, is_reading};

/// Bytes that are sent with a message without copying them. They are appended to the message, or
/// put into shared memory for another process on the same host.
///
/// A plain `Vec<u8>` also works, but is copied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Payload(pub Bytes);

/// How a payload is encoded in its message.
enum EncodedPayload {
    /// The index among the payloads of the message.
    Behind(u32),
    /// The bytes are part of the message or of a checkpoint.
    Here,
    /// The bytes are in this segment of shared memory.
    Shared(u64),
}

impl EncodeContext<'_> {
    #[inline]
    fn carry(&mut self, payload: &Bytes) -> Result<EncodedPayload, Why> {
        if let Some(interchange) = self.carrier.interchange() {
            let Some(segment) = interchange.share(payload) else { return Ok(EncodedPayload::Here) };
            self.rollbacks.push(Arc::new(SharedPayload { carrier: self.carrier.clone(), segment }));
            return Ok(EncodedPayload::Shared(segment));
        }
        if self.mode.is_stored {
            return Ok(EncodedPayload::Here);
        }
        if self.payloads.len() >= PAYLOADS_PER_MESSAGE_MAX {
            return Err(Why::Incompatible(format!(
                "a message can have at most {PAYLOADS_PER_MESSAGE_MAX} payloads"
            )));
        }
        self.payloads.push(payload.clone());
        Ok(EncodedPayload::Behind(self.payloads.len() as u32 - 1))
    }
}

/// The shared memory for a payload of a message.
struct SharedPayload {
    carrier: Arc<dyn Carrier>,
    segment: u64,
}

impl Rollback for SharedPayload {
    fn roll_back(&self) {
        if let Some(interchange) = self.carrier.interchange() {
            interchange.unshare(self.segment);
        }
    }
}

impl Serialize for Payload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match with_encoding(|context| context.carry(&self.0)).map_err(ser::Error::custom)? {
            EncodedPayload::Behind(index) => serializer.serialize_newtype_struct(PAYLOAD, &index),
            EncodedPayload::Here => RawBytes(&self.0).serialize(serializer),
            EncodedPayload::Shared(segment) => {
                let place = [segment.to_le_bytes(), (self.0.len() as u64).to_le_bytes()];
                Extension(interchange::PAYLOAD, &place.concat()).serialize(serializer)
            }
        }
    }
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if is_reading() {
            return deserializer.deserialize_any(Inline);
        }
        if with_decoding(|context| Ok(context.is_stored)) == Ok(true) {
            return deserializer.deserialize_bytes(Inline);
        }
        deserializer.deserialize_newtype_struct(PAYLOAD, Indexed)
    }
}

/// Decodes a payload by its index.
struct Indexed;

impl<'de> Visitor<'de> for Indexed {
    type Value = Payload;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the index of a payload")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, index: D) -> Result<Payload, D::Error> {
        let index = u32::deserialize(index)? as usize;
        with_decoding(|context| {
            // Each payload is used once: no sender refers to it twice.
            let payload = context.payloads.get_mut(index).ok_or("a payload is missing")?;
            Ok(Payload(std::mem::take(payload)))
        })
        .map_err(Error::custom)
    }

    /// Called while its type is traced.
    fn visit_unit<E>(self) -> Result<Payload, E> {
        Ok(Payload::default())
    }
}

/// Decodes a payload from the message or from shared memory.
struct Inline;

impl<'de> Visitor<'de> for Inline {
    type Value = Payload;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes, or their location in shared memory")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Payload, E> {
        Ok(Payload(Bytes::copy_from_slice(bytes)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut bytes: A) -> Result<Payload, A::Error> {
        let mut payload = Vec::new();
        while let Some(byte) = bytes.next_element()? {
            payload.push(byte);
        }
        Ok(Payload(payload.into()))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, place: D) -> Result<Payload, D::Error> {
        let place = interchange::data::<_, 16>(place, interchange::PAYLOAD)?;
        let (segment, bytes) = place.split_at(8);
        let number = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().unwrap_or_default());
        with_decoding(|context| {
            let interchange =
                context.carrier.interchange().ok_or("the connection has no shared memory")?;
            Ok(Payload(interchange.shared(number(segment), number(bytes))?))
        })
        .map_err(Error::custom)
    }
}
