//! Encodes the heads of messages and answers.
//!
//! The result equals the postcard encoding of [`MessageHead`](super::MessageHead) and
//! [`ReplyHead`](super::ReplyHead). Building those structs and serializing them would take a quarter of the
//! sender's instructions for a cast.

use std::ops::Deref;

use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::wire::Outgoing;
use smallvec::SmallVec;

use super::{encode, is_behind, part_sizes};

/// An encoded head, or its beginning.
#[derive(Default)]
pub(crate) struct EncodedHead(SmallVec<u8, 64>);

impl EncodedHead {
    /// Returns the beginning of all heads for this run of an actor.
    pub(crate) fn to(actor: ActorId, epoch: Epoch) -> Self {
        Self(encode(&(actor, epoch)).as_slice().into())
    }

    /// Returns the beginning of a `TRACED` head.
    pub(crate) fn traced(traceparent: &str) -> Self {
        Self(encode(&traceparent).into())
    }

    /// Appends the head of a message that the node `here` sends [`to`](Self::to) an actor.
    #[inline]
    pub(crate) fn message(
        &mut self,
        to: &Self,
        rest_us: Option<u64>,
        outgoing: &Outgoing,
        here: &NodeId,
    ) {
        self.0.extend_from_slice_copy(to);
        self.0.push(rest_us.is_some().into());
        if let Some(rest_us) = rest_us {
            self.varint(rest_us);
        }
        self.varint(outgoing.calls.len() as u64);
        for call in &outgoing.calls {
            if call.origin == *here {
                self.0.push(0);
            } else {
                self.0.extend_from_slice_copy(&encode(&Some(call.origin)));
            }
            self.varint(call.number);
        }
        self.parts(outgoing);
    }

    /// Appends the head of a successful answer.
    #[inline]
    pub(crate) fn reply(&mut self, number: u64, outgoing: &Outgoing) {
        self.varint(number);
        self.0.push(0);
        self.parts(outgoing);
    }

    #[inline]
    fn parts(&mut self, outgoing: &Outgoing) {
        let body_behind = is_behind(&outgoing.head);
        self.0.push(body_behind.into());
        self.varint(outgoing.payloads.len() as u64 + u64::from(body_behind));
        part_sizes(outgoing).for_each(|size| self.varint(size.into()));
    }

    #[inline]
    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }
}

impl Deref for EncodedHead {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::PeerKey;
    use mobula_actors::wire::CallId;

    use super::super::{BODY_IN_HEAD_BYTES_MAX, MessageHead, Parts, ReplyHead};
    use super::*;

    fn outgoing(body_bytes: usize, payload_bytes: &[usize]) -> Outgoing {
        let mut outgoing = Outgoing::default();
        outgoing.head = vec![7; body_bytes];
        outgoing.payloads = payload_bytes.iter().map(|&bytes| vec![1; bytes].into()).collect();
        outgoing
    }

    fn samples() -> impl Iterator<Item = (Outgoing, u64)> {
        let payloads: [&[usize]; 3] = [&[], &[127], &[128, 0, 20_000]];
        let bodies = [0, BODY_IN_HEAD_BYTES_MAX, BODY_IN_HEAD_BYTES_MAX + 1];
        let sizes =
            bodies.into_iter().flat_map(move |body| payloads.map(|payloads| (body, payloads)));
        sizes.flat_map(|(body, payloads)| [0, 128, u64::MAX].map(|n| (outgoing(body, payloads), n)))
    }

    #[test]
    fn the_head_of_an_answer_equals_that_of_postcard() {
        for (outgoing, number) in samples() {
            let mut head = EncodedHead::default();
            head.reply(number, &outgoing);
            let expected = ReplyHead { number, outcome: Ok(()), parts: Parts::of(&outgoing) };
            assert_eq!(*head, encode(&expected));
        }
    }

    #[test]
    fn the_head_of_a_message_equals_that_of_postcard() {
        let [here, other] = [1, 2].map(|n| NodeId { key: PeerKey([n; 32]), boot: 300 });
        for (mut outgoing, number) in samples() {
            let (actor, epoch) = (ActorId { origin: number, number: 9 }, Epoch(number));
            let mut expected =
                MessageHead { parts: Parts::of(&outgoing), ..MessageHead::to(actor, epoch) };
            if number != 0 {
                outgoing.calls =
                    [here, other].map(|origin| CallId { origin, number }).as_slice().into();
                expected.calls = vec![(None, number), (Some(other.into()), number)].into();
                expected.rest_us = Some(number);
            }
            let mut head = EncodedHead::traced("parent");
            head.message(&EncodedHead::to(actor, epoch), expected.rest_us, &outgoing, &here);
            assert_eq!(*head, encode(&("parent", expected)));
        }
    }
}
