//! Carries the calls and answers of services that exceed the limit for messages.
//!
//! The sender stores the data of the frame as an object, and sends the rest with a reference to it. The receiver reads that
//! object, and then handles the frame as if it had come whole. The budgets of both stores therefore bound the memory.
//!
//! Invariants:
//! - **OS-1** The limit applies unless the caller's node has exempted the called actor. Later messages can overtake an
//!   oversized one, which is why actors are not exempt in general.
//! - **OS-2** A frame that is refused has had no effect, and its calls are told why.

use std::sync::{Arc, Weak};

use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::wire::{CallId, Outgoing};
use mobula_actors::{CallError, DEADLINE_MAX, Lost, Payload, SpawnBoxed, Why};
use mobula_net::{Link, Message};
use mobula_resources::store::{ObjectRef, Store};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::routing::Routing;
use crate::routing::dispatch::Dispatcher;
use crate::routing::frames::{self, EncodedHead, MESSAGE, NAMED, REPLY, ReplyHead, TRACED};
use crate::routing::protocol::RoutingMsg;
use crate::routing::route_cache::ResolvedRoute;

/// The sizes in the head of a frame have 32 bits.
const OVERSIZED_BYTES_MAX: usize = u32::MAX as usize;

/// Actors whose requests and answers may exceed the limit between nodes.
pub trait Exemption: Send + Sync {
    /// Whether an actor is among them now.
    fn covers(&self, actor: ActorId) -> bool;
}

/// The exemptions of a node, for as long as their owners keep them.
#[derive(Default)]
pub(crate) struct Exemptions(Mutex<Vec<Weak<dyn Exemption>>>);

/// A frame whose data is an object.
#[derive(Serialize, Deserialize)]
pub(crate) struct OversizedFrame {
    kind: u8,
    target: u64,
    head: Payload,
    data: ObjectRef,
}

/// Why a frame was not handled.
#[derive(Serialize, Deserialize)]
pub(crate) enum Undelivered {
    /// The limit applies, or the other node lacks the right for such frames.
    Limited,
    Disconnected,
    /// One of the two stores has failed with this error.
    Store(String),
}

impl Exemptions {
    pub(crate) fn add(&self, exemption: Weak<dyn Exemption>) {
        let mut all = self.0.lock();
        all.retain(|known| known.strong_count() > 0);
        all.push(exemption);
    }

    #[cold]
    pub(super) fn allow(&self, actor: ActorId, bytes: usize) -> bool {
        let all = Vec::from_iter(self.0.lock().iter().filter_map(Weak::upgrade));
        bytes <= OVERSIZED_BYTES_MAX && all.iter().any(|exemption| exemption.covers(actor))
    }
}

impl Routing {
    /// Sends a message that has spent its credit, and whose calls are recorded as sent.
    #[cold]
    pub(super) fn push_oversized(&self, route: &ResolvedRoute, frame: Message, calls: Vec<CallId>) {
        let Some(routing) = self.arc() else { return };
        let (link, window) = (route.link.clone(), route.window.clone());
        let (bytes, max) = (frame.payload.len() as u64, self.message_bytes_max as u64);
        self.peers.system.runtime().spawn_boxed(async move {
            let why = match routing.transfer(&link, frame).await {
                // If the outcome is unknown, the calls fail with their connection.
                Ok(Ok(())) | Err(_) => return,
                Ok(Err(Undelivered::Limited)) => Why::TooLarge { bytes, max },
                Ok(Err(Undelivered::Disconnected)) => Why::Unreachable,
                Ok(Err(Undelivered::Store(error))) => {
                    tracing::warn!(target: "mobula::node", bytes, error, "a large request could not be sent");
                    Why::Full
                }
            };
            window.inspect(|window| window.add(1));
            routing.refuse(calls.into_iter(), &why);
        });
    }

    /// Offers an answer to its caller, which alone knows whether the limit applies (OS-1).
    #[cold]
    pub(super) fn reply_oversized(&self, call: CallId, mut answer: Outgoing) {
        let Some(routing) = self.arc() else { return };
        let (bytes, max) = (answer.len(), self.message_bytes_max);
        self.peers.system.runtime().spawn_boxed(async move {
            let cause = match routing.transfer_answer(call, &mut answer).await {
                Ok(Ok(())) | Err(_) => return answer.sent(),
                Ok(Err(Undelivered::Limited)) => format!("the limit between nodes is {max}"),
                Ok(Err(Undelivered::Disconnected)) => "the connection has ended".into(),
                Ok(Err(Undelivered::Store(error))) => error,
            };
            let lost = Lost::Undecodable(format!("the answer has {bytes} bytes; {cause}"));
            routing.reply_with_error(call, CallError::Unknown(lost));
        });
    }

    /// Reads the data of a frame, and handles it.
    pub(super) async fn receive_oversized(
        self: Arc<Self>,
        from: NodeId,
        frame: OversizedFrame,
    ) -> Result<(), Undelivered> {
        let OversizedFrame { kind, target, head: Payload(head), data } = frame;
        let link = self.peers.link(from).ok_or(Undelivered::Disconnected)?;
        if kind == REPLY && !self.takes_oversized_answer(&head, data.bytes()) {
            return Err(Undelivered::Limited);
        }
        let payload = data.get().timeout(DEADLINE_MAX).await;
        let payload = payload.map_err(|error| Undelivered::Store(error.to_string()))?;
        // The credit and the shape of a message belong to its connection.
        if kind != REPLY && !link.is_open() {
            return Err(Undelivered::Disconnected);
        }
        let frame = Message { kind, target, head, payload };
        let mut dispatcher = Dispatcher::new(&self, from, &link);
        let understood = match kind {
            MESSAGE => dispatcher.deliver(&(&frame).into(), None),
            TRACED => dispatcher.deliver_traced((&frame).into()),
            REPLY => self.answered(from, &(&frame).into()),
            _ => None,
        };
        understood.ok_or(Undelivered::Limited)
    }

    fn takes_oversized_answer(&self, head: &[u8], bytes: u64) -> bool {
        let number = frames::split::<ReplyHead>(head).map(|(head, _)| head.number);
        let callee = number.and_then(|number| self.calls.callee(number));
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        callee.is_some_and(|actor| self.exemptions.allow(actor, bytes))
    }

    async fn transfer_answer(&self, call: CallId, answer: &mut Outgoing) -> Transferred {
        let Some(link) = self.peers.open_link(call.origin, super::mail::LINK_TIMEOUT).await else {
            return Ok(Err(Undelivered::Disconnected));
        };
        self.record_sent(&answer.calls, call.origin);
        let (mut head, target) = (EncodedHead::default(), if answer.is_named { NAMED } else { 0 });
        head.reply(call.number, answer);
        self.transfer(&link, Message { target, ..frames::frame(REPLY, &head, answer) }).await
    }

    async fn transfer(&self, link: &Link, frame: Message) -> Transferred {
        let Message { kind, target, head, payload } = frame;
        let store = Store::of(&self.peers.engine);
        let Some((store, module)) = store.zip(self.peers.module(link.node())) else {
            return Ok(Err(Undelivered::Disconnected));
        };
        let data = match store.put(payload).await {
            Ok(data) if link.is_open() => data,
            Ok(_) => return Ok(Err(Undelivered::Disconnected)),
            Err(error) => return Ok(Err(Undelivered::Store(error.to_string()))),
        };
        let frame = OversizedFrame { kind, target, head: Payload(head), data: data.clone() };
        let call = module.call(|handled| RoutingMsg::Oversized { frame, handled });
        match call.timeout(DEADLINE_MAX).await {
            Err(CallError::Rejected(Why::Incompatible(_) | Why::Denied(_))) => {
                Ok(Err(Undelivered::Limited))
            }
            Err(CallError::Rejected(_)) => Ok(Err(Undelivered::Disconnected)),
            outcome => outcome,
        }
    }
}

/// The outer error means that the outcome is unknown.
type Transferred = Result<Result<(), Undelivered>, CallError>;
