//! Replies in messages.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use super::{Reply, Side};
use crate::id::NodeId;
use crate::interchange::{self, Extension, extension, is_reading};
use crate::wire::{CallId, REPLY, Wire, detached, note_skipped, with_decoding, with_encoding};

enum EncodedReply {
    /// Most calls belong to the sending node, whose id is omitted.
    ForNode(Option<NodeId>, u64),
    ForProcess(u64),
}

// These are not part of the traits, whose methods are compiled again for each format.
impl<T: Wire> Reply<T> {
    fn encoded(&self) -> Result<EncodedReply, Cow<'static, str>> {
        let encoded = with_encoding(|context| {
            let CallId { origin, number } = self.register(context)?;
            Ok(match context.carrier.interchange() {
                Some(_) => EncodedReply::ForProcess(number),
                None if origin == context.carrier.node() => EncodedReply::ForNode(None, number),
                None => EncodedReply::ForNode(Some(origin), number),
            })
        });
        match encoded {
            Err(_) if detached::is_encoding() && self.is_detached() => {
                Ok(EncodedReply::ForNode(None, 0))
            }
            encoded => encoded,
        }
    }

    fn decoded(origin: Option<NodeId>, number: u64) -> Result<Self, &'static str> {
        let decoded = with_decoding(|context| {
            Ok(Self::received(context, CallId { origin: origin.unwrap_or(context.from), number }))
        });
        decoded.or_else(|why| detached::reply().ok_or(why))
    }
}

impl Serialize for EncodedReply {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::ForNode(origin, number) => (origin, number).serialize(serializer),
            Self::ForProcess(number) => {
                Extension(interchange::REPLY, &number.to_le_bytes()).serialize(serializer)
            }
        }
    }
}

impl<T: Wire> Serialize for Reply<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.encoded().map_err(ser::Error::custom)?.serialize(serializer)
    }
}

impl<'de, T: Wire> Deserialize<'de> for Reply<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if is_reading() {
            let number = u64::from_le_bytes(extension(deserializer, interchange::REPLY)?);
            return Self::decoded(None, number).map_err(de::Error::custom);
        }
        deserializer.deserialize_newtype_struct(REPLY, ReplyVisitor(PhantomData))
    }
}

struct ReplyVisitor<T>(PhantomData<fn() -> T>);

impl<'de, T: Wire> Visitor<'de> for ReplyVisitor<T> {
    type Value = Reply<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the number of a call")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, call: D) -> Result<Reply<T>, D::Error> {
        let (origin, number) = <(Option<NodeId>, u64)>::deserialize(call)?;
        Reply::decoded(origin, number).map_err(de::Error::custom)
    }

    /// Called while its type is traced: the type of the answer is part of the protocol.
    fn visit_seq<A: SeqAccess<'de>>(self, mut seen: A) -> Result<Reply<T>, A::Error> {
        if let Some(answer) = seen.next_element::<T>()? {
            note_skipped(&answer);
        }
        Ok(Reply(Side::Spent))
    }
}
