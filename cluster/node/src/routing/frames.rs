//! The format of the frames between nodes: their kinds and heads.
//!
//! ```text
//! kind      lane     head (postcard)                       behind it        payload
//! GOSSIP    control  –                                     –                a gossip frame
//! MESSAGE   call     actor, epoch, deadline, calls, parts  the message      its payloads, joined
//! REPLY     call     call number, outcome, parts           the answer       its payloads, joined
//! CREDIT    control  actor, messages                       –                –
//! GONE      control  actor                                 –                –
//! HANDED    call     call number, node                     –                –
//! SHAPE     call     number and name of a protocol         –                its fingerprint
//! FITS      control  number of a protocol, why not         –                –
//! CHUNK     bulk     –                                     –                the next part of an object
//! TRACED    call     a W3C `traceparent`, then the same as in `MESSAGE`
//! CANCEL    call     call number                           –                –
//! REFUSED   control  actor, protocol, why                  –                –
//! ```
//!
//! The target of a `MESSAGE` is the number of its protocol. It is 0 in the queries of an observer.
//! [`NAMED`] is added to the target of a message or an answer that has names.
//! The target of a `CHUNK` is the number that its receiver gave to the object. A
//! receiver may skip a frame of an unknown kind if the high bit of the kind is set.

mod encoded_head;

use bytes::{Bytes, BytesMut};
use mobula_actors::CallError;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::wire::{CallId, Outgoing, PAYLOADS_PER_MESSAGE_MAX, Payloads};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use mobula_net::{self, FRAMED_BYTES_MAX, Lane, Link, Message, Order, Pieces};

pub(crate) use self::encoded_head::EncodedHead;

pub(crate) const GOSSIP: u8 = 1;
pub(crate) const MESSAGE: u8 = 2;
pub(crate) const REPLY: u8 = 3;
pub(crate) const CREDIT: u8 = 4;
pub(crate) const GONE: u8 = 5;
pub(crate) const HANDED: u8 = 6;
pub(crate) const SHAPE: u8 = 7;
pub(crate) const FITS: u8 = 8;
pub(crate) const CHUNK: u8 = 9;
pub(crate) const TRACED: u8 = 10;
/// It only saves work, so it is a kind that may be skipped.
pub(crate) const CANCEL: u8 = 0x90;
/// It only informs, so it may be skipped too.
pub(crate) const REFUSED: u8 = 0x91;

/// The bit of a target that says that the value is encoded with names.
pub(crate) const NAMED: u64 = 1 << 32;

/// An encoded message up to this size is part of the frame's head. A larger one is the first part of the
/// payload.
const BODY_IN_HEAD_BYTES_MAX: usize = 8 << 10;

const TRACEPARENT_BYTES: usize = 55;

/// Most heads fit into this size, and are encoded without another allocation.
const HEAD_BYTES_USUAL: usize = 128;

/// The head of a message to an actor.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MessageHead {
    pub(crate) actor: ActorId,
    /// The newest run in the view of the sender.
    pub(crate) epoch: Epoch,
    /// The remaining time of a call when it was written, in microseconds; `None` for casts.
    pub(crate) rest_us: Option<u64>,
    /// The calls that this message must answer: `None` stands for the sender's own node.
    pub(crate) calls: SmallVec<(Option<Box<NodeId>>, u64), 1>,
    pub(crate) parts: Parts,
}

/// The head of an answer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplyHead {
    pub(crate) number: u64,
    pub(crate) outcome: Result<(), CallError>,
    pub(crate) parts: Parts,
}

/// Reports that an actor is not on the sender of this frame. Each frame answers one message, and returns
/// its credit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct GoneHead {
    pub(crate) actor: ActorId,
}

/// Reports that another node now has the right to answer a call of the receiver.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HandedHead {
    pub(crate) number: u64,
    pub(crate) to: NodeId,
}

/// Reports that the sender of this frame no longer needs the answer to one of its calls.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CancelHead {
    pub(crate) number: u64,
}

/// Reports that a cast of the receiver will not be handled.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RefusedHead {
    pub(crate) actor: ActorId,
    pub(crate) protocol: Option<String>,
    pub(crate) why: mobula_actors::Why,
}

/// Describes a protocol of the sender under a number that does not change.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ShapeHead {
    pub(crate) number: u32,
    pub(crate) name: String,
}

/// Reports whether the shape with this number fits.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FitsHead {
    pub(crate) number: u32,
    pub(crate) misfit: Option<String>,
}

/// Describes how to split the data behind a head.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Parts {
    /// The encoded value is too large for the head and is the first part of the payload.
    body_behind: bool,
    sizes: SmallVec<u32, 4>,
}

/// Allows the receiver of this frame to send more messages to an actor.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CreditHead {
    pub(crate) actor: ActorId,
    pub(crate) messages: u32,
}

impl MessageHead {
    /// Returns a head without a deadline, calls or parts.
    #[cfg(test)]
    pub(crate) fn to(actor: ActorId, epoch: Epoch) -> Self {
        Self { actor, epoch, rest_us: None, calls: SmallVec::new(), parts: Parts::default() }
    }

    /// Returns the calls, with the sender filled in for its own.
    pub(crate) fn calls(&self, from: NodeId) -> impl Iterator<Item = CallId> + '_ {
        self.calls.iter().map(move |(origin, number)| CallId {
            origin: *origin.as_deref().unwrap_or(&from),
            number: *number,
        })
    }
}

impl Parts {
    pub(crate) fn of(outgoing: &Outgoing) -> Self {
        Self { body_behind: is_behind(&outgoing.head), sizes: part_sizes(outgoing).collect() }
    }

    /// The size of the data behind the head, which counts as the size of a message.
    #[inline]
    pub(crate) fn bytes_of(outgoing: &Outgoing) -> usize {
        outgoing.len() - if is_behind(&outgoing.head) { 0 } else { outgoing.head.len() }
    }

    /// Splits the data of a frame into the encoded value, unless that is `behind` its head, and the
    /// payloads. Returns `None` if the sizes do not match the data.
    #[inline(always)]
    pub(crate) fn cut(
        &self,
        behind: &[u8],
        mut joined: Bytes,
    ) -> Option<(Option<Bytes>, Payloads)> {
        if self.sizes.len() > PAYLOADS_PER_MESSAGE_MAX + 1 {
            return None;
        }
        let mut parts = Payloads::new();
        for &size in &self.sizes {
            let size = size as usize;
            if size > joined.len() {
                return None;
            }
            parts.push(joined.split_to(size));
        }
        if !joined.is_empty() || (self.body_behind && (parts.is_empty() || !behind.is_empty())) {
            return None;
        }
        let body = self.body_behind.then(|| parts.remove(0));
        Some((body, parts))
    }
}

/// Whether an encoded value is too large for the head of its frame.
#[inline]
fn is_behind(body: &[u8]) -> bool {
    body.len() > BODY_IN_HEAD_BYTES_MAX
}

/// Returns the sizes of the parts behind the head.
#[inline]
fn part_sizes(outgoing: &Outgoing) -> impl Iterator<Item = u32> {
    let body = is_behind(&outgoing.head).then_some(outgoing.head.len());
    let sizes = body.into_iter().chain(outgoing.payloads.iter().map(Bytes::len));
    sizes.map(|size| u32::try_from(size).unwrap_or(u32::MAX))
}

/// Creates a frame that consists only of a head.
pub(crate) fn bare(kind: u8, head: &impl Serialize) -> Message {
    Message { kind, target: 0, head: encode(head).into(), payload: Bytes::new() }
}

/// Sends `outgoing` behind `head`, as described by `Parts::of`. If the frame is refused, `outgoing` is
/// unchanged.
#[inline]
pub(crate) fn push(
    link: &Link,
    (order, lane): (Order, Lane),
    (kind, target): (u8, u64),
    head: &[u8],
    outgoing: &mut Outgoing,
) -> Result<(), mobula_net::Why> {
    let pieces = Pieces { kind, target, head: [head, &outgoing.head], payload: &outgoing.payloads };
    if pieces.bytes() <= FRAMED_BYTES_MAX {
        return link.push_pieces(order, lane, &pieces);
    }
    let (parts, body_bytes) = (Parts::of(outgoing), outgoing.head.len());
    let message = Message { target, ..frame(kind, head, outgoing) };
    link.push_in(order, lane, message).map_err(|refused| {
        unframe(refused.message, &parts, body_bytes, outgoing);
        refused.why
    })
}

/// Creates a frame that contains `outgoing`, as described by `Parts::of`.
pub(crate) fn frame(kind: u8, head: &[u8], outgoing: &mut Outgoing) -> Message {
    let mut parts = std::mem::take(&mut outgoing.payloads);
    let body = std::mem::take(&mut outgoing.head);
    let bytes = if is_behind(&body) {
        parts.insert(0, body.into());
        head.to_vec()
    } else {
        [head, &body].concat()
    };
    Message { kind, target: 0, head: bytes.into(), payload: join(parts) }
}

/// Restores what [`frame`] took, after the frame was refused.
fn unframe(message: Message, parts: &Parts, body_bytes: usize, outgoing: &mut Outgoing) {
    // Data that was joined with these sizes can be split with them.
    let Some((large, payloads)) = parts.cut(&[], message.payload) else { return };
    let body_at = message.head.len().saturating_sub(body_bytes);
    outgoing.head = large.unwrap_or_else(|| message.head.slice(body_at..)).into();
    outgoing.payloads = payloads;
}

/// Decodes a frame that consists only of a head.
pub(crate) fn whole<T: DeserializeOwned>(message: &Message) -> Option<T> {
    let (head, behind) = split(&message.head)?;
    (behind.is_empty() && message.payload.is_empty()).then_some(head)
}

/// Decodes the head of a frame, and returns it with the data behind it.
#[inline(always)]
pub(crate) fn split<T: DeserializeOwned>(head: &[u8]) -> Option<(T, &[u8])> {
    postcard::take_from_bytes(head).ok()
}

/// Splits the head of a `TRACED` frame into its `traceparent` and the head of a `MESSAGE`.
pub(crate) fn untrace(head: &[u8]) -> Option<(String, &[u8])> {
    split::<String>(head).filter(|(traceparent, _)| traceparent.len() == TRACEPARENT_BYTES)
}

fn encode(head: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEAD_BYTES_USUAL);
    // Heads are plain structs of numbers, so encoding them into memory cannot fail. An empty head would be
    // refused by the receiver as malformed, never misread.
    postcard::to_extend(head, &mut bytes).map_or_default(|()| bytes)
}

fn join(mut parts: Payloads) -> Bytes {
    match parts.len() {
        0 => Bytes::new(),
        // The common case needs no copy.
        1 => parts.remove(0),
        _ => {
            let mut joined = BytesMut::with_capacity(parts.iter().map(Bytes::len).sum());
            parts.iter().for_each(|part| joined.extend_from_slice(part));
            joined.freeze()
        }
    }
}

/// One frame of each kind except messages, for tests of how a node handles them.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) fn samples(actor: ActorId, node: NodeId) -> Vec<Message> {
    use mobula_actors::{Lost, Why};

    let reply = |outcome| ReplyHead { number: 1, outcome, parts: Parts::default() };
    vec![
        bare(REPLY, &reply(Ok(()))),
        bare(REPLY, &reply(Err(CallError::Rejected(Why::NoRoute)))),
        bare(REPLY, &reply(Err(CallError::Unknown(Lost::Dropped)))),
        bare(CREDIT, &CreditHead { actor, messages: 9 }),
        bare(GONE, &GoneHead { actor }),
        bare(HANDED, &HandedHead { number: 1, to: node }),
        bare(REFUSED, &RefusedHead { actor, protocol: None, why: Why::NoRoute }),
        bare(SHAPE, &ShapeHead { number: 1, name: "test.target/1".into() }),
        bare(FITS, &FitsHead { number: 1, misfit: Some("why".into()) }),
        Message {
            kind: CHUNK,
            target: 1,
            payload: Bytes::from_static(&[7; 99]),
            ..Message::default()
        },
    ]
}

#[cfg(test)]
mod corpus;

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(body_behind: bool, sizes: &[u32]) -> Parts {
        Parts { body_behind, sizes: sizes.into() }
    }

    #[test]
    fn payloads_are_split_as_they_were_joined() {
        let payloads = [Bytes::from_static(b"ab"), Bytes::new(), Bytes::from_static(b"cde")];
        let payloads = Payloads::from(payloads.as_slice());
        let cut = parts(false, &[2, 0, 3]).cut(b"x", join(payloads.clone()));
        assert_eq!(cut, Some((None, payloads)));
    }

    #[test]
    fn a_large_body_is_the_first_part() {
        let cut = parts(true, &[2, 1]).cut(&[], Bytes::from_static(b"abc")).unwrap();
        assert_eq!(cut, (Some(Bytes::from_static(b"ab")), [Bytes::from_static(b"c")].into()));
    }

    #[test]
    fn a_refused_message_is_unchanged() {
        for body_bytes in [0, 9, BODY_IN_HEAD_BYTES_MAX, BODY_IN_HEAD_BYTES_MAX + 1] {
            for payloads in [vec![], vec![vec![1; 9]], vec![vec![2; 9_999], vec![], vec![3]]] {
                let payloads: Payloads = payloads.into_iter().map(Bytes::from).collect();
                let body = vec![7; body_bytes];
                let mut outgoing = Outgoing::default();
                (outgoing.head, outgoing.payloads) = (body.clone(), payloads.clone());
                let parts = Parts::of(&outgoing);
                let head = ReplyHead { number: 1, outcome: Ok(()), parts: Parts::of(&outgoing) };
                let message = frame(REPLY, &encode(&head), &mut outgoing);
                assert!(outgoing.is_empty());
                unframe(message, &parts, body_bytes, &mut outgoing);
                assert_eq!((outgoing.head, outgoing.payloads), (body, payloads));
            }
        }
    }

    #[test]
    fn sizes_that_do_not_add_up_are_refused() {
        let abc = Bytes::from_static(b"abc");
        assert_eq!(parts(false, &[2]).cut(&[], abc.clone()), None);
        assert_eq!(parts(false, &[2, 2]).cut(&[], abc.clone()), None);
        assert_eq!(parts(true, &[]).cut(&[], Bytes::new()), None);
        assert_eq!(parts(false, &[1; 100]).cut(&[], abc), None);
    }
}
