//! Replies in messages.
//!
//! An answer uses the same codec as the message with its reply, so that a cold protocol needs no more
//! than the erased one.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use super::remote::{EncodeAnswer, Leaving, RemoteReply, UNWANTED, encode_answer};
use super::{Reply, Side};
use crate::id::{ActorId, NodeId};
use crate::interchange::{self, Extension, extension, is_reading};
use crate::wire::erased::is_erased;
use crate::wire::{
    CallId, REPLY, Wire, detached, note_answer, note_skipped, sample, with_decoding, with_encoding,
};

enum EncodedReply {
    /// Most calls belong to the sending node, whose id is omitted.
    ForNode(Option<NodeId>, u64),
    ForProcess(u64),
}

/// A call whose reply has arrived. Most belong to the sending node, whose id is omitted.
type ReceivedCall = (Option<NodeId>, u64);

enum Received {
    Remote(Arc<RemoteReply>),
    Unwanted,
    /// It was in a checkpoint, and its caller has gone with the run that took that.
    Stored,
}

impl Leaving<'_> {
    fn encoded(self) -> Result<EncodedReply, Cow<'static, str>> {
        let is_detached = matches!(&self, Self::Local(call, _) if call.state().is_detached());
        let mut leaving = self;
        let encoded = with_encoding(|context| {
            let leaving = std::mem::replace(&mut leaving, Self::Spent);
            let CallId { origin, number } = leaving.register(context)?;
            Ok(match context.carrier.interchange() {
                Some(_) => EncodedReply::ForProcess(number),
                None if origin == context.carrier.node() => EncodedReply::ForNode(None, number),
                None => EncodedReply::ForNode(Some(origin), number),
            })
        });
        match encoded {
            Err(_) if is_detached && detached::is_encoding() => Ok(EncodedReply::ForNode(None, 0)),
            encoded => encoded,
        }
    }

    fn serialize<S: Serializer>(self, serializer: S) -> Result<S::Ok, S::Error> {
        self.encoded().map_err(ser::Error::custom)?.serialize(serializer)
    }
}

impl<T: Wire> Reply<T> {
    /// Creates the reply for a call that was read by a `D`.
    fn decoded<'de, D: Deserializer<'de>>(call: &ReceivedCall) -> Result<Self, D::Error> {
        let encode = const {
            if is_erased::<D>() { encode_answer::<T, true> } else { encode_answer::<T, false> }
        };
        match received(call, encode) {
            Ok(Received::Remote(remote)) => Ok(Self(Side::Remote(remote))),
            Ok(Received::Unwanted) => Ok(Self(Side::Unwanted)),
            Ok(Received::Stored) => Ok(detached::reply().unwrap_or_else(|| Self(Side::Spent))),
            Err(why) => detached::reply().ok_or_else(|| de::Error::custom(why)),
        }
    }
}

fn received(call: &ReceivedCall, encode: EncodeAnswer) -> Result<Received, &'static str> {
    with_decoding(|context| {
        let call = CallId { origin: call.0.unwrap_or(context.from), number: call.1 };
        Ok(match call.number {
            UNWANTED if context.is_stored => Received::Stored,
            UNWANTED => Received::Unwanted,
            _ => Received::Remote(RemoteReply::new(context, call, encode)),
        })
    })
}

impl Serialize for EncodedReply {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::ForNode(origin, number) => {
                serializer.serialize_newtype_struct(REPLY, &(origin, number))
            }
            Self::ForProcess(number) => {
                Extension(interchange::REPLY, &number.to_le_bytes()).serialize(serializer)
            }
        }
    }
}

impl<T: Wire> Serialize for Reply<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let leaving =
            if const { is_erased::<S>() } { self.leaving_cold() } else { self.leaving_hot() };
        leaving.serialize(serializer)
    }
}

impl<'de, T: Wire> Deserialize<'de> for Reply<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if is_reading() {
            let number = u64::from_le_bytes(extension(deserializer, interchange::REPLY)?);
            return Self::decoded::<D>(&(None, number));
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
        Reply::decoded::<D>(&ReceivedCall::deserialize(call)?)
    }

    /// Called while its type is traced: the type of the answer is part of the protocol.
    fn visit_seq<A: SeqAccess<'de>>(self, mut seen: A) -> Result<Reply<T>, A::Error> {
        if let Some(answer) = seen.next_element::<T>()? {
            note_skipped(&&answer);
            note_answer(&&answer, sample::<T>);
        }
        Ok(Reply::pair(ActorId { origin: 0, number: 0 }).0)
    }
}
