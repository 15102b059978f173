//! The holder of a reply learns that its caller has given up, on whichever node it is.

#![cfg(feature = "net")]

use std::time::Duration;

use futures::FutureExt;
use mobula_actors::{Actor, ActorRef, Call, CallError, Context, Fault, Lost};
use mobula_actors::{Reply, StreamError, StreamSender, protocol};
use mobula_node::Node;
use mobula_node::testing::{Cluster, in_time as soon};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

const PATIENCE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Serialize, Deserialize)]
enum Msg {
    Call(Reply<u8>),
    Stream(StreamSender<u8>),
}
protocol!(Msg = "test.cancel/1");

/// Hands its messages to the test.
struct Probe(UnboundedSender<Msg>);

impl Actor for Probe {
    type Args = Self;
    type Msg = Msg;

    async fn start(probe: Self, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(probe)
    }

    async fn handle(&mut self, message: Msg, _: &mut Context<Self>) -> Result<(), Fault> {
        Ok(self.0.send(message)?)
    }
}

/// Nodes with one probe each.
struct Scene {
    nodes: Vec<Node>,
    received: UnboundedReceiver<Msg>,
}

impl Scene {
    async fn new(count: usize) -> Self {
        let nodes = Cluster::new().start(count, |_, node| node).await;
        let (sender, received) = unbounded_channel();
        for (index, node) in nodes.iter().enumerate() {
            let probe = node.spawn(Probe::spec(Probe(sender.clone()))).await.unwrap();
            node.register(&index.to_string(), &probe).await.unwrap();
        }
        Self { nodes, received }
    }

    async fn probe(&self, from: usize, to: usize) -> ActorRef<Msg> {
        self.nodes[from].lookup(&to.to_string()).await.unwrap()
    }

    /// Polls `request` until its message has arrived.
    async fn receive(&mut self, request: impl Future) -> Msg {
        tokio::select! {
            _ = request => panic!("the request has ended"),
            message = soon(self.received.recv()) => message.unwrap(),
        }
    }

    async fn call(&mut self, to: usize) -> (Call<Msg, u8>, Reply<u8>) {
        let mut call = self.probe(0, to).await.call(Msg::Call).timeout(HOUR);
        let Msg::Call(reply) = self.receive(&mut call).await else { panic!("no call") };
        assert!(!reply.is_abandoned() && reply.abandoned().now_or_never().is_none());
        (call, reply)
    }

    async fn forward(&mut self, reply: Reply<u8>, from: usize, to: usize) -> Reply<u8> {
        self.probe(from, to).await.send(Msg::Call(reply)).await.unwrap();
        let Some(Msg::Call(reply)) = soon(self.received.recv()).await else { panic!("no call") };
        reply
    }

    /// Opens a stream, and uses up the replies that its request came with.
    async fn stream(&mut self, to: usize) -> (mobula_actors::ReplyStream<u8>, StreamSender<u8>) {
        let mut stream = self.probe(0, to).await.stream(Msg::Stream).item_timeout(HOUR);
        let Msg::Stream(mut sender) = self.receive(stream.next()).await else { panic!("a call") };
        for item in 0..40 {
            sender.send(item).timeout(PATIENCE).await.unwrap();
            assert_eq!(stream.next().await, Some(Ok(item)));
        }
        (stream, sender)
    }
}

/// Unlike `timeout`, this fails if the future was ready but never woken.

#[tokio::test]
async fn dropping_a_call_abandons_its_reply_and_no_other() {
    let mut scene = Scene::new(2).await;
    for to in 0..2 {
        let ((call, reply), (_other, kept)) = (scene.call(to).await, scene.call(to).await);
        tokio::join!(soon(reply.abandoned()), async { drop(call) });
        assert!(reply.is_abandoned() && !kept.is_abandoned());
    }
}

#[tokio::test]
async fn a_cancelled_call_still_gets_its_answer() {
    let mut scene = Scene::new(2).await;
    for to in 0..2 {
        let (mut call, reply) = scene.call(to).await;
        call.cancel();
        soon(reply.abandoned()).await;
        reply.send(7);
        assert_eq!(call.await, Ok(7));
    }
}

#[tokio::test]
async fn a_cancellation_follows_a_forwarded_reply() {
    let mut scene = Scene::new(3).await;
    for (first, second) in [(0, 1), (1, 2), (1, 0)] {
        let (call, reply) = scene.call(first).await;
        let reply = scene.forward(reply, first, second).await;
        drop(call);
        soon(reply.abandoned()).await;

        // The message is handled although its caller has already left.
        let (call, reply) = scene.call(first).await;
        drop(call);
        soon(scene.forward(reply, first, second).await.abandoned()).await;
    }
}

/// RS-3.
#[tokio::test]
async fn dropping_a_stream_wakes_a_sender_between_two_items() {
    let mut scene = Scene::new(2).await;
    for to in 0..2 {
        let (stream, sender) = scene.stream(to).await;
        assert!(!sender.is_abandoned());
        tokio::join!(soon(sender.abandoned()), async { drop(stream) });
    }
}

#[tokio::test]
async fn the_calls_of_a_node_that_is_gone_are_abandoned() {
    let mut scene = Scene::new(2).await;
    let (_call, reply) = scene.call(1).await;
    tokio::join!(soon(reply.abandoned()), scene.nodes[0].stop());
}

#[tokio::test]
async fn a_long_stream_ends_with_the_node_of_its_sender() {
    let mut scene = Scene::new(2).await;
    let (mut stream, _sender) = scene.stream(1).await;
    scene.nodes.pop();
    let lost = StreamError::Lost(CallError::Unknown(Lost::Disconnected));
    assert_eq!(soon(stream.next()).await, Some(Err(lost)));
}
