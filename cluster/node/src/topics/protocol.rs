//! The messages between the relays of a topic.
//!
//! One actor on each node receives them for all topics, and is the member of their groups. Unlike the
//! modules of a node it is sent to with credit, since its messages can be many.

use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mobula_actors::carrier::Address;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::{
    ActorRef, Payload, Receive, Reply, SpawnBoxed, SpawnError, StreamSender, protocol,
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::hub::Topics;
use super::intake::{Position, Positions, Receipt};
use super::message::{Encoded, Message};
use crate::protocol::module_id;

/// How long a relay waits for the answer of another.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a full relay holds back its answer to a batch without messages.
const ROOM_TIMEOUT: Duration = Duration::from_secs(1);
const WAITING_MAX: usize = 65_536;

/// Topics are named by their groups.
#[derive(Serialize, Deserialize)]
pub(super) enum TopicMsg {
    /// The sender has joined the group. From the answer on, it is sent what the receiver publishes.
    Joined { topic: String, reply: Reply<Position> },
    /// Messages that the sender has published. Without any, the answer waits for room.
    Deliver { topic: String, batch: Batch, reply: Reply<Receipt> },
    /// Gives up the subscriptions of actors that now run on the sender, which is at `positions`. The answer is
    /// an encoded `Handover`, in parts.
    HandOver {
        topic: String,
        actors: Vec<ActorId>,
        positions: Positions,
        parts: StreamSender<Payload>,
    },
}

protocol!(TopicMsg = "mobula.topics/1", cold);

/// Messages of one node: the number and the length of each, and all their bytes.
#[derive(Serialize, Deserialize)]
pub(super) struct Batch {
    index: Vec<(u64, u32)>,
    bytes: Payload,
}

struct Receiver(Weak<Topics>);

impl Batch {
    pub(super) fn of(messages: &[Arc<Message>]) -> Self {
        let index = messages.iter().map(|it| (it.number, it.len() as u32)).collect();
        let bytes = Vec::from_iter(messages.iter().map(|it| &it.body.bytes[..])).concat();
        Self { index, bytes: Payload(bytes.into()) }
    }

    /// Returns `None` if the lengths exceed the bytes.
    fn open(self, origin: NodeId) -> Option<Vec<Arc<Message>>> {
        let Payload(mut bytes) = self.bytes;
        let message = |(number, length): (u64, u32)| {
            let body = (length as usize <= bytes.len()).then(|| bytes.split_to(length as usize))?;
            Some(Arc::new(Message { origin, number, body: Encoded::new(body) }))
        };
        self.index.into_iter().map(message).collect()
    }
}

impl Topics {
    /// Starts the actor that receives the messages of other nodes.
    pub(crate) fn receive(self: &Arc<Self>) -> Result<(), SpawnError> {
        let receiver = Receiver(Arc::downgrade(self));
        self.system.spawn_receiver(receiver_id(self.me), WAITING_MAX, receiver)
    }

    /// Returns that actor on a node; `None` without a cluster.
    pub(super) fn on(&self, node: NodeId) -> Option<ActorRef<TopicMsg>> {
        let address = Address { actor: receiver_id(node), epoch: Epoch(1), node, home: node };
        Some(ActorRef::at(&self.system, self.peers()?.carrier()?, address))
    }

    fn handle(self: Arc<Self>, from: NodeId, message: TopicMsg) {
        match message {
            TopicMsg::Joined { topic, reply } => self.welcome(from, topic, reply),
            // After a partition, a node may repeat messages before it hears that it was declared dead.
            TopicMsg::Deliver { .. } if self.is_long_gone(from) => {}
            TopicMsg::Deliver { topic, batch, reply } => {
                // Without an answer, the sender of a malformed batch has to deal with it.
                let Some(messages) = batch.open(from) else { return };
                self.take(&topic, messages, reply);
            }
            TopicMsg::HandOver { topic, actors, positions, parts } => match self.find(&topic) {
                // It needs the table of subscribers (TP-4).
                Some(relay) => {
                    self.engine
                        .runtime()
                        .spawn_boxed(relay.give_up_subscriptions(actors, positions, parts));
                }
                None => parts.finish(),
            },
        }
    }

    fn welcome(self: Arc<Self>, from: NodeId, topic: String, reply: Reply<Position>) {
        let Some(groups) = self.groups.clone() else { return };
        self.system.runtime().clone().spawn_boxed(async move {
            if !groups.catch_up(from).await {
                return;
            }
            // A relay that is opened after this number was read knows the new member.
            let unused = Position { through: self.last_number(), last: 0 };
            reply.send(self.find(&topic).map_or(unused, |relay| relay.start_of(from)));
        });
    }

    fn take(&self, topic: &str, messages: Vec<Arc<Message>>, reply: Reply<Receipt>) {
        let Some(relay) = self.find(topic) else { return reply.send(Receipt::Taken) };
        if !messages.is_empty() {
            return reply.send(relay.receive(messages));
        }
        self.system.runtime().spawn_boxed(async move {
            let has_room = relay.until(|| !relay.intake.lock().load.is_full());
            let has_room = timeout(ROOM_TIMEOUT, has_room).await.is_ok();
            reply.send(if has_room { Receipt::Taken } else { Receipt::Full });
        });
    }
}

impl Receive for Receiver {
    type Msg = TopicMsg;

    async fn receive(&mut self, from: NodeId, message: TopicMsg) -> ControlFlow<()> {
        let Some(topics) = self.0.upgrade() else { return ControlFlow::Break(()) };
        topics.handle(from, message);
        ControlFlow::Continue(())
    }
}

/// A number other than 0 makes senders use credit, and need the right `message`.
fn receiver_id(node: NodeId) -> ActorId {
    ActorId { number: 1, ..module_id::<TopicMsg>(node) }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::PeerKey;

    use super::*;
    use crate::hostile::Scene;
    use crate::routing::children::Located;
    use crate::routing::protocol::RoutingMsg;

    /// A node asks for this if it has published before it knew the other node.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_receiver_of_topics_is_found_under_its_well_known_id() {
        let scene = Scene::new().await;
        let (peers, me) = (&scene.cluster.peers, scene.cluster.peers.id);
        let locate = |reply| RoutingMsg::Locate { actor: receiver_id(me), next: false, reply };
        let answer = peers.module(me).unwrap().call(locate).await;
        assert!(matches!(answer, Ok(Located::At(node, _)) if node == me), "{answer:?}");
    }

    #[test]
    fn a_batch_whose_lengths_exceed_its_bytes_is_refused() {
        let batch =
            |length| Batch { index: vec![(1, 2), (2, length)], bytes: Payload("abc".into()) };
        let origin = NodeId { key: PeerKey([1; 32]), boot: 1 };
        assert_eq!(batch(1).open(origin).unwrap()[1].body.bytes, "c");
        assert!(batch(2).open(origin).is_none());
    }
}
