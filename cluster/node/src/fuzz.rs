//! The decoders of this crate, for the fuzz targets.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use mobula_actors::carrier::{Address, Answer, BoxFuture, Carrier, Monitor};
use mobula_actors::id::{ActorId, Epoch, NodeId, PeerKey};
use mobula_actors::wire::{self, CallId, Outgoing, Shape, Wire};
use mobula_actors::{CallError, Down, Engine, Exit, SpawnError, Why};
use tokio::runtime::{Builder, Runtime};

use crate::groups::protocol::GroupMsg;
use crate::hosting::protocol::HostingMsg;
use crate::members::member::Member;
use crate::members::protocol::MemberMsg;
use crate::members::revocations::RevocationMsg;
use crate::monitors::protocol::MonitorMsg;
use crate::names::directory::{Entry, Refusal, Stamp};
use crate::names::protocol::NameMsg;
use crate::objects::protocol::ObjectMsg;
use crate::observe::status::StatusQuery;
use crate::routing::children::Located;
use crate::routing::frames::{
    self, CREDIT, CreditHead, FITS, FitsHead, GONE, GoneHead, HANDED, HandedHead, MESSAGE,
    MessageHead, Parts, REPLY, ReplyHead, SHAPE, ShapeHead,
};
use crate::routing::protocol::RoutingMsg;
use crate::trees::protocol::TreeMsg;
use mobula_decisions::placement::Verdict;

const PEER: NodeId = NodeId { key: PeerKey([2; 32]), boot: 1 };

/// Decodes a frame: its kind, the length of its head in two bytes, its head, and its payload.
pub fn head(bytes: &[u8]) {
    let [kind, low, high, rest @ ..] = bytes else { return };
    let (head, payload) = rest.split_at(rest.len().min(u16::from_le_bytes([*low, *high]).into()));
    let (head, payload) = (Bytes::copy_from_slice(head), Bytes::copy_from_slice(payload));
    match *kind {
        MESSAGE => {
            let Some((head, behind)) = frames::split::<MessageHead>(&head) else { return };
            head.calls(PEER).for_each(drop);
            cut(&head.parts, behind, payload);
        }
        REPLY => {
            let Some((head, behind)) = frames::split::<ReplyHead>(&head) else { return };
            cut(&head.parts, behind, payload);
        }
        CREDIT => drop(frames::split::<CreditHead>(&head)),
        GONE => drop(frames::split::<GoneHead>(&head)),
        HANDED => drop(frames::split::<HandedHead>(&head)),
        SHAPE => {
            let _ = frames::split::<ShapeHead>(&head);
            let _ = Shape::decode(&payload);
        }
        FITS => drop(frames::split::<FitsHead>(&head)),
        _ => {}
    }
}

fn cut(parts: &Parts, behind: &[u8], payload: Bytes) {
    let all = behind.len() + payload.len();
    if let Some((body, payloads)) = parts.cut(behind, payload) {
        let cut = body.as_deref().unwrap_or(behind).len()
            + payloads.iter().map(Bytes::len).sum::<usize>();
        assert_eq!(cut, all, "bytes were lost or added");
    }
}

/// Returns one head of each kind.
pub fn heads() -> Vec<Vec<u8>> {
    let (actor, epoch) = (ActorId { origin: 1, number: 2 }, Epoch(1));
    let (calls, parts) = (vec![(None, 1), (Some(Box::new(PEER)), 2)].into(), Parts::default());
    let message = MessageHead { actor, epoch, rest_us: Some(5_000_000), calls, parts };
    let mut all = frames::samples(actor, PEER);
    all.push(frames::bare(MESSAGE, &message));
    let bytes = |message: &mobula_net::Message| {
        let [low, high, ..] = message.head.len().to_le_bytes();
        [&[message.kind, low, high][..], &message.head].concat()
    };
    all.iter().map(bytes).collect()
}

/// Decoders that need a node as their context.
#[expect(missing_debug_implementations, reason = "it is for the fuzz targets alone")]
pub struct Decoders {
    carrier: Arc<dyn Carrier>,
    _runtime: Runtime,
}

impl Default for Decoders {
    fn default() -> Self {
        Self::new()
    }
}

impl Decoders {
    pub fn new() -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_time().build();
        let runtime = runtime.expect("the system provides a thread");
        let carrier = Arc::new(Nowhere(Engine::new(1, runtime.handle().clone())));
        Self { carrier, _runtime: runtime }
    }

    /// Decodes a message between nodes. The input consists of the type to decode, the number of
    /// payload bytes, the message, and its payload.
    pub fn message(&self, bytes: &[u8]) {
        let [what, payload, rest @ ..] = bytes else { return };
        let (head, payload) = rest.split_at(rest.len().saturating_sub((*payload).into()));
        match what % 16 {
            0 => self.decode::<HostingMsg>(head, payload),
            1 => self.decode::<Result<Verdict, String>>(head, payload),
            2 => self.decode::<Result<(), SpawnError>>(head, payload),
            3 => self.decode::<Located>(head, payload),
            4 => self.decode::<Vec<Member>>(head, payload),
            5 => self.decode::<Result<Option<Entry>, Refusal>>(head, payload),
            6 => self.decode::<Vec<(String, Refusal)>>(head, payload),
            7 => self.decode::<RoutingMsg>(head, payload),
            8 => self.decode::<MonitorMsg>(head, payload),
            9 => self.decode::<MemberMsg>(head, payload),
            10 => self.decode::<NameMsg>(head, payload),
            11 => self.decode::<GroupMsg>(head, payload),
            12 => self.decode::<TreeMsg>(head, payload),
            13 => self.decode::<ObjectMsg>(head, payload),
            14 => self.decode::<RevocationMsg>(head, payload),
            _ => self.decode::<StatusQuery>(head, payload),
        }
    }

    fn decode<T: Wire>(&self, head: &[u8], payload: &[u8]) {
        let payloads = [Bytes::copy_from_slice(payload)].into();
        drop(wire::decode::<T>(&self.carrier, PEER, head, payloads));
    }

    pub fn messages(&self) -> Vec<Vec<u8>> {
        let (actor, epoch, watcher) = (ActorId { origin: 1, number: 2 }, Epoch(1), PEER);
        let exit = Exit::Panicked("why".into());
        let down = Down { actor, epoch, exit: exit.clone(), restarting: false };
        let stamp = Stamp { at_ms: 1, by: PEER, number: 3 };
        let address = Address { actor, epoch, node: PEER, home: PEER };
        let (name, protocol) = ("name".to_owned(), "test/1".to_owned());
        let entry = Entry { name: name.clone(), protocol, address, stamp };
        let free = mobula_decisions::placement::Capacity::default();
        [
            self.encode(0, &HostingMsg::End { actor, epoch: Some(epoch), exit, kill: true }),
            self.encode(0, &HostingMsg::Retire { actor, epoch }),
            self.encode(8, &MonitorMsg::Watch { actor, watcher, number: 9 }),
            self.encode(8, &MonitorMsg::Fired { by: PEER, number: 9, down }),
            self.encode(1, &Ok::<_, String>(Verdict::Granted { free, device: Some(1) })),
            self.encode(2, &Err::<(), _>(SpawnError::Refused("why".into()))),
            self.encode(3, &Located::At(PEER, epoch)),
            self.encode(5, &Ok::<_, Refusal>(Some(entry))),
            self.encode(6, &vec![(name, Refusal::Taken(stamp))]),
        ]
        .into()
    }

    fn encode(&self, what: u8, value: &impl serde::Serialize) -> Vec<u8> {
        let head = wire::encode(&self.carrier, value).map(|outgoing| outgoing.head);
        [&[what, 0][..], &head.unwrap_or_default()].concat()
    }
}

/// A node that cannot send anything.
struct Nowhere(Engine);

impl Carrier for Nowhere {
    fn node(&self) -> NodeId {
        NodeId { key: PeerKey([1; 32]), boot: 1 }
    }

    fn engine(&self) -> Engine {
        self.0.clone()
    }

    fn register(&self, _: Arc<dyn Answer>) -> Result<CallId, Why> {
        Err(Why::TooManyCalls)
    }

    fn forget(&self, _: CallId) {}

    fn push(&self, _: &Address, _: &mut Outgoing, _: Option<Instant>) -> Result<(), Why> {
        Err(Why::NoRoute)
    }

    fn send(
        self: Arc<Self>,
        _: Address,
        message: Outgoing,
        _: Instant,
        _: bool,
    ) -> BoxFuture<'static, Result<(), (Outgoing, Why)>> {
        Box::pin(std::future::ready(Err((message, Why::NoRoute))))
    }

    fn reply(&self, _: CallId, _: Result<Outgoing, CallError>) {}

    fn monitor(&self, _: &Address, _: Monitor) {}

    fn stop(&self, _: &Address, _: Exit, _: bool) {}
}
