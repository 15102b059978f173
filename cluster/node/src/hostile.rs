//! Tests that feed a running node, frame by frame, with messages that no correct node sends.

mod messages;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::carrier::Address;
use mobula_actors::demand::Demand;
use mobula_actors::id::{ActorId, Epoch, NodeId, PeerKey};
use mobula_actors::wire::Wire;
use mobula_actors::{
    Actor, ActorRef, Context, Down, Exit, Fault, OnRestart, Payload, Reply, Restart, kind, protocol,
};
use serde::{Deserialize, Serialize};
use test_support::eventually_within;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::Node;
use crate::cluster::Cluster;
use crate::hosting::protocol::{HostingMsg, StartOrder};
use crate::hosting::reservation::owner_of_key;
use crate::members::protocol::MemberMsg;
use crate::monitors::protocol::MonitorMsg;
use crate::names::protocol::NameMsg;
use crate::protocol::{NodeProtocol, module_id};
use crate::routing::frames::{
    self, CHUNK, CREDIT, FITS, GONE, HANDED, MESSAGE, MessageHead, REPLY, SHAPE,
};
use crate::routing::inbound::NetworkHandler;
use crate::routing::protocol::RoutingMsg;
use mobula_decisions::machine::Rng;
use mobula_net::{Allowlist, DialOutcome, Identity, Inbound, Link, Message, Net, NetConfig};

/// Longer than any step here takes. Only a test that hangs reaches it.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
/// Damaged frames in one test run. The variable `MOBULA_MUTATIONS` overrides it.
const MUTATIONS: u64 = 20_000;

#[derive(Serialize, Deserialize)]
pub(crate) enum TargetMsg {
    Text(String, Option<Box<(u8, i64)>>),
    List(Vec<(u16, String)>),
    Ask(Reply<u64>),
    Refer(ActorRef<Self>, Payload),
}
protocol!(TargetMsg = "test.target/1");

pub(crate) struct Target;
kind!(Target = "test.target");

impl Actor for Target {
    type Args = ();
    type Msg = TargetMsg;
    async fn start(_: (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self)
    }
    async fn handle(&mut self, msg: TargetMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        if let TargetMsg::Ask(reply) = msg {
            reply.send(1);
        }
        Ok(())
    }
}

/// A member that records the messages it receives.
struct Scribe(UnboundedSender<(Link, Option<Message>)>);

impl Inbound for Scribe {
    fn connected(&self, _: NodeId, link: Link, _: String) {
        let _ = self.0.send((link, None));
    }
    fn disconnected(&self, _: NodeId, _: bool, _: Vec<Message>) {}
    fn dial_outcome(&self, _: PeerKey, _: DialOutcome) {}
    fn message(&self, _: NodeId, link: &Link, message: Message) {
        let _ = self.0.send((link.clone(), Some(message)));
    }
}

pub(crate) struct Scene {
    pub(crate) node: Node,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) scribe: Net,
    heard: UnboundedReceiver<(Link, Option<Message>)>,
    link: Link,
    /// An actor that other nodes can reach.
    target: ActorRef<TargetMsg>,
    pub(crate) target_id: ActorId,
}

impl Scene {
    pub(crate) async fn new() -> Self {
        let mut scene = Self::with(false).await;
        assert!(scene.node.until(PATIENCE, |members| members.len() == 2).await);
        // Every node asks a new one for the members of its groups.
        scene.frame(scene.target_id).await;
        scene
    }

    /// With a scribe that connects as an observer.
    pub(crate) async fn observed() -> Self {
        Self::with(true).await
    }

    async fn with(observer: bool) -> Self {
        let keys = [Identity::generate(), Identity::generate()];
        let members: Allowlist = keys.iter().map(Identity::peer_key).collect();
        let [key, scribe] = keys;
        let builder = Node::builder().key(key).members(members.clone()).host::<Target>();
        let node = builder.listen("/ip4/127.0.0.1/tcp/0").start().await.unwrap();
        let cluster = node.cluster().unwrap().clone();
        let target = cluster.peers.engine.spawn(Target::spec(())).await.unwrap();
        let target_id = cluster.peers.engine.next_id();
        cluster.peers.engine.export_as(target_id, &target);
        let (told, mut heard) = unbounded_channel();
        let mut config = NetConfig::new(scribe, 1, members);
        config.observer = observer;
        let scribe = Net::start(config, Arc::new(Scribe(told))).await.unwrap();
        scribe.dial(cluster.peers.id.key, &node.addresses()[0]).unwrap();
        let (link, _) = heard.recv().await.unwrap();
        Self { node, cluster, scribe, heard, link, target, target_id }
    }

    /// Returns the next message to an actor, readdressed to `actor` of the node itself.
    pub(crate) async fn frame(&mut self, actor: ActorId) -> Message {
        loop {
            let heard = tokio::time::timeout(PATIENCE, self.heard.recv()).await.unwrap().unwrap();
            let Some(message) = heard.1.filter(|message| message.kind == MESSAGE) else { continue };
            let (mut head, behind) = frames::split::<MessageHead>(&message.head).unwrap();
            head.actor = actor;
            let head = [&frames::bare(MESSAGE, &head).head[..], behind].concat();
            // The shape of its protocol was sent before it, and is not sent again.
            return Message { head: head.into(), target: 0, ..message };
        }
    }

    /// Returns a message between modules as the frame that arrives.
    pub(crate) async fn recorded(&mut self, ask: Ask) -> Message {
        let module = ask(&self.cluster, self.scribe.node());
        self.frame(module).await
    }

    /// Returns one valid frame of each kind and of each request between nodes.
    async fn frames(&mut self) -> Vec<Message> {
        let (there, me) = (self.scribe.node(), self.cluster.peers.id);
        let carrier = self.cluster.peers.carrier().unwrap();
        let ghost = ActorId { origin: 7, number: 7 };
        let at = Address { actor: ghost, epoch: Epoch(1), node: there, home: there };
        let remote = ActorRef::<TargetMsg>::at(&self.cluster.peers.engine, carrier, at);
        let mut valid = Vec::new();
        for msg in self.target_messages() {
            remote.cast(msg).ok().unwrap();
            valid.push(self.frame(self.target_id).await);
        }
        let asked = remote.clone();
        tokio::spawn(async move { asked.call(TargetMsg::Ask).await });
        valid.push(self.frame(self.target_id).await);
        for ask in told(self.target_id, me).into_iter().chain(asked_for(self.target_id, me)) {
            valid.push(self.recorded(ask).await);
        }
        valid.extend(frames::samples(self.target_id, me));
        valid
    }

    fn target_messages(&self) -> Vec<TargetMsg> {
        vec![
            TargetMsg::Text("text".repeat(9), Some(Box::new((1, -9)))),
            TargetMsg::List((0..9).map(|n| (n, n.to_string())).collect()),
            TargetMsg::Refer(self.target.clone(), Payload(Bytes::from_static(&[7; 99]))),
        ]
    }

    /// Passes a frame to the node as its network does, on behalf of `from`.
    pub(crate) fn give(&self, from: NodeId, message: Message) {
        NetworkHandler::new(&self.cluster.routing, &self.cluster.objects)
            .message(from, &self.link, message);
    }

    /// Waits until the node has handled all earlier hosting requests.
    pub(crate) async fn handled(&self) {
        let (me, actor) = (self.cluster.peers.id, self.cluster.peers.engine.next_id());
        let reservation = u128::from(owner_of_key(me.key)) << 64;
        let reserve = |verdict| HostingMsg::Reserve {
            reservation,
            actor,
            epoch: Epoch(1),
            kind: "no such kind".into(),
            demand: Box::new(Demand::default()),
            verdict,
        };
        let refused = self.cluster.peers.module(me).unwrap().call(reserve).timeout(PATIENCE).await;
        assert!(refused.unwrap().is_err());
    }

    /// Waits for this number of violations, and checks that there are no more.
    pub(crate) async fn violates(&self, count: u64, what: &str) {
        self.until(what, |_| self.node.counts().violations >= count).await;
        self.handled().await;
        assert_eq!(self.node.counts().violations, count, "{what}");
    }

    pub(crate) async fn until(&self, what: &str, done: impl Fn(&Cluster) -> bool) {
        eventually_within(PATIENCE, || done(&self.cluster).ok_or(what)).await;
    }

    /// Checks that the node is alive: its own actor answers, and so does a new user actor. The new one
    /// replaces the target, which a member may have ended.
    pub(crate) async fn lives(&mut self) {
        let me = self.cluster.peers.id;
        let members = tokio::time::timeout(PATIENCE, self.node.members_of(me)).await.unwrap();
        assert!(!members.unwrap().is_empty(), "its own actor answers");
        self.target = self.cluster.peers.engine.spawn(Target::spec(())).await.unwrap();
        self.cluster.peers.engine.export_as(self.target_id, &self.target);
        assert_eq!(self.target.call(TargetMsg::Ask).timeout(PATIENCE).await.unwrap(), 1);
    }
}

fn told(actor: ActorId, node: NodeId) -> Vec<Ask> {
    let epoch = Epoch(1);
    let down = Down { actor, epoch, exit: Exit::Panicked("why".into()), restarting: false };
    vec![
        tell(HostingMsg::End { actor, epoch: Some(epoch), exit: Exit::Shutdown, kill: true }),
        tell(HostingMsg::Retire { actor, epoch }),
        tell(MonitorMsg::Watch { actor, watcher: node, number: 9 }),
        tell(MonitorMsg::Fired { by: node, number: 9, down }),
        tell(MonitorMsg::Absent { number: 9 }),
        tell(MonitorMsg::Unwatch { watcher: node, number: 9 }),
    ]
}

/// Sends a message to its module on another node, and returns the id of that module on this one.
pub(crate) type Ask = Box<dyn FnOnce(&Cluster, NodeId) -> ActorId + Send>;

pub(crate) fn ask<M: NodeProtocol, R: Wire>(
    question: impl FnOnce(Reply<R>) -> M + Send + 'static,
) -> Ask {
    Box::new(move |cluster, there| {
        let module = cluster.peers.module(there).unwrap();
        // There is no answer. The task ends with the test.
        tokio::spawn(async move { module.call(question).await.is_ok() });
        module_id::<M>(cluster.peers.id)
    })
}

pub(crate) fn tell<M: NodeProtocol>(message: M) -> Ask {
    Box::new(move |cluster, there| {
        cluster.peers.module(there).unwrap().cast(message).ok().unwrap();
        module_id::<M>(cluster.peers.id)
    })
}

fn asked_for(actor: ActorId, home: NodeId) -> Vec<Ask> {
    let epoch = Epoch(1);
    let kind = || "test.target".to_owned();
    let state = || Payload(Bytes::from_static(&[1; 40]));
    vec![
        ask(move |verdict| {
            let demand = Box::new(Demand::cpu(0.1));
            HostingMsg::Reserve { reservation: 1, actor, epoch, kind: kind(), demand, verdict }
        }),
        ask(move |started| {
            HostingMsg::Start(Box::new(StartOrder {
                reservation: 1,
                home,
                kind: kind(),
                args: Payload(Bytes::new()),
                actor,
                epoch,
                checkpoint: Some(state()),
                mailbox_messages: 8,
                restart: Restart::Permanent,
                on_restart: OnRestart::Keep,
                supervised: true,
                moves: true,
                exclusive: false,
                position: None,
                start_timeout_ms: 100,
                started,
            }))
        }),
        ask(move |reply| RoutingMsg::Locate { actor, next: false, reply }),
        ask(move |found| NameMsg::Find { name: "name".into(), found }),
        ask(move |refused| NameMsg::Update { enter: Vec::new(), leave: Vec::new(), refused }),
        ask(move |known| RoutingMsg::Ended { actor, epoch, exit: Exit::Killed, known }),
        ask(move |stored| RoutingMsg::Checkpoint {
            actor,
            epoch,
            sequence: 1,
            state: state(),
            stored,
        }),
        ask(|reply| MemberMsg::List { reply }),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_member_ends_the_modules_of_a_node() {
    let mut scene = Scene::new().await;
    let (me, there) = (scene.cluster.peers.id, scene.scribe.node());
    for actor in [module_id::<MemberMsg>(me), module_id::<HostingMsg>(me)] {
        for kill in [false, true] {
            let end = HostingMsg::End { actor, epoch: None, exit: Exit::Shutdown, kill };
            let frame = scene.recorded(tell(end)).await;
            scene.give(there, frame);
            scene.handled().await;
            scene.lives().await;
        }
    }
}

pub(crate) fn stranger(n: u64) -> NodeId {
    NodeId { key: PeerKey([n as u8; 32]), boot: n }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_frames_of_members_never_panic_a_node() {
    // W-2, F-2
    let mut scene = Scene::new().await;
    let valid = scene.frames().await;
    // The invented nodes have the same rights as the scribe.
    (0..64).for_each(|n| scene.cluster.peers.add_link(stranger(n), scene.link.clone()));
    assert!(valid.len() > 15);
    let read = |name| std::env::var(name).ok().and_then(|n: String| n.parse().ok());
    let (mutations, seed) = (read("MOBULA_MUTATIONS").unwrap_or(MUTATIONS), read("MOBULA_SEED"));
    let seed = seed.unwrap_or(4);
    println!("REPRODUCE: MOBULA_MUTATIONS={mutations} MOBULA_SEED={seed}");
    let mut rng = Rng::new(seed);
    for n in 0..mutations {
        let pick = |rng: &mut Rng| valid[rng.below(valid.len() as u64) as usize].clone();
        let (mut message, other) = (pick(&mut rng), pick(&mut rng));
        for _ in 0..=rng.below(3) {
            damage(&mut message, &other, &mut rng);
        }
        scene.give(stranger(n % 64), message);
        if n % 1_000 == 0 {
            scene.lives().await;
        }
    }
    scene.lives().await;
    let refused = scene.node.counts().violations;
    println!("{mutations} damaged frames, {refused} refused as malformed");
    assert!((mutations / 10..mutations * 9 / 10).contains(&refused), "the damage is of both kinds");
}

/// One change: a bit, an edge value, a cut, a repetition, an endless length, bytes of another frame, another kind.
fn damage(message: &mut Message, other: &Message, rng: &mut Rng) {
    let in_head = rng.below(4) > 0;
    let (bytes, others) = if in_head {
        (&mut message.head, &other.head)
    } else {
        (&mut message.payload, &other.payload)
    };
    let mut vec = bytes.to_vec();
    let at = rng.below(vec.len() as u64 + 1) as usize;
    match rng.below(8) {
        0 if at < vec.len() => vec[at] ^= 1 << rng.below(8),
        1 if at < vec.len() => vec[at] = [0, 1, 0x7f, 0x80, 0xff][rng.below(5) as usize],
        2 => vec.truncate(at),
        3 => vec.extend_from_within(at..),
        4 => drop(vec.splice(at..at, [0xff; 9])),
        5 => drop(vec.splice(at.., others.iter().copied().skip(at))),
        6 => vec.extend_from_slice(others),
        // Gossip has a test of its own, in which no invented address is dialled.
        _ => {
            message.kind =
                [0, MESSAGE, REPLY, CREDIT, GONE, HANDED, SHAPE, FITS][rng.below(8) as usize]
        }
    }
    if in_head {
        message.head = vec.into();
    } else {
        message.payload = vec.into();
    }
}

/// Variable-length numbers: the largest one, one beyond 64 bits, and one that does not end.
const MOST: [u8; 10] = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01];
const BEYOND: [u8; 10] = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02];
const ENDLESS: [u8; 12] = [0x80; 12];

/// Invalid heads, each with the kind of its frame.
fn vectors() -> Vec<(u8, Vec<u8>, &'static [u8])> {
    // Actor (1, 2), epoch 1, no deadline.
    let to = [1, 2, 1, 0];
    let with = |rest: &[&[u8]]| [&to[..], &rest.concat()].concat();
    let mut vectors: Vec<(u8, Vec<u8>, &'static [u8])> = vec![
        (0, vec![], b""),
        (CHUNK + 1, vec![], b""),
        (127, vec![0; 40], b"text"),
        (MESSAGE, vec![], b""),
        (MESSAGE, ENDLESS.to_vec(), b""),
        (MESSAGE, BEYOND.to_vec(), b""),
        (MESSAGE, MOST.to_vec(), b""),
        // A deadline that is neither present nor absent, and one beyond 64 bits.
        (MESSAGE, [1, 2, 1, 2].to_vec(), b""),
        (MESSAGE, [&[1, 2, 1, 1][..], &BEYOND].concat(), b""),
        // Calls: 2^64, 2^28, 65 where 64 are allowed, one without its number, one without a node.
        (MESSAGE, with(&[&MOST]), b""),
        (MESSAGE, with(&[&[0x80, 0x80, 0x80, 0x80, 0x01]]), b""),
        (MESSAGE, with(&[&[65], &[0, 1].repeat(65), &[0, 0]]), b""),
        (MESSAGE, with(&[&[1, 0]]), b""),
        (MESSAGE, with(&[&[1, 2, 1]]), b""),
        (MESSAGE, with(&[&[1, 1], &[9; 31]]), b""),
        // A boolean of 2; sizes: 2^64, 66 of them, one beyond 32 bits, beyond the payload, below it, none
        // for a body that is behind the head, a body in both places.
        (MESSAGE, with(&[&[0, 2, 0]]), b""),
        (MESSAGE, with(&[&[0, 0], &MOST]), b""),
        (MESSAGE, with(&[&[0, 0, 66], &[0; 66]]), b""),
        (MESSAGE, with(&[&[0, 0, 1, 0xff, 0xff, 0xff, 0xff, 0x1f]]), b""),
        (MESSAGE, with(&[&[0, 0, 1, 0xff, 0xff, 0xff, 0xff, 0x0f]]), b"abc"),
        (MESSAGE, with(&[&[0, 0, 1, 4]]), b"abc"),
        (MESSAGE, with(&[&[0, 0, 1, 2]]), b"abc"),
        (MESSAGE, with(&[&[0, 0, 0]]), b"abc"),
        (MESSAGE, with(&[&[0, 1, 0]]), b""),
        (MESSAGE, with(&[&[0, 1, 1, 3, 9]]), b"abc"),
        (REPLY, vec![], b""),
        (REPLY, ENDLESS.to_vec(), b""),
        (REPLY, vec![1], b""),
        // Neither a success nor an error; an error of no kind; a reason of no kind.
        (REPLY, vec![1, 2, 0, 0], b""),
        (REPLY, vec![1, 1, 9], b""),
        (REPLY, vec![1, 1, 0, 99], b""),
        (REPLY, vec![1, 0, 0, 1, 5], b"abc"),
        (REPLY, vec![1, 0, 1, 0], b""),
        (REPLY, [&[1, 0, 0][..], &MOST].concat(), b""),
        (CREDIT, vec![], b""),
        (CREDIT, vec![1, 2], b""),
        (CREDIT, [&[1, 2][..], &MOST].concat(), b""),
        (CREDIT, [&[1, 2][..], &ENDLESS].concat(), b""),
        (GONE, vec![], b""),
        (GONE, vec![1], b""),
        (GONE, [&[1][..], &BEYOND].concat(), b""),
        (HANDED, vec![], b""),
        (HANDED, vec![1], b""),
        (HANDED, [&[1][..], &[9; 31]].concat(), b""),
        (HANDED, [&[1][..], &[9; 32]].concat(), b""),
        (HANDED, [&[1][..], &[9; 32], &ENDLESS].concat(), b""),
        // Frames that consist only of a head, with extra data.
        (CREDIT, vec![1, 2, 3, 0], b""),
        (CREDIT, vec![1, 2, 3], b"abc"),
        (GONE, vec![1, 2, 0], b""),
        (GONE, vec![1, 2], b"abc"),
        (HANDED, [&[1][..], &[9; 32], &[1, 0]].concat(), b""),
        (HANDED, [&[1][..], &[9; 32], &[1]].concat(), b"abc"),
        (REPLY, vec![1, 1, 1, 1, 0, 0, 9], b""),
        (REPLY, vec![1, 1, 1, 1, 0, 0], b"abc"),
        // Number 0, a name that does not end, a number beyond 32 bits; a text that is not UTF-8.
        (SHAPE, vec![], b""),
        (SHAPE, vec![0, 1, b'n'], b""),
        (SHAPE, vec![1, 9, b'n'], b""),
        (SHAPE, [&BEYOND[..], &[1, b'n']].concat(), b""),
        (SHAPE, vec![1, 1, b'n', 0], b""),
        (FITS, vec![1], b""),
        (FITS, vec![1, 2], b""),
        (FITS, vec![1, 1, 1, 0xff], b""),
        (FITS, vec![1, 0, 0], b""),
        (FITS, vec![1, 0], b"abc"),
    ];
    // Every valid head, cut at every position.
    for whole in frames::samples(ActorId { origin: 300, number: 300 }, stranger(3)) {
        let (kind, head) = (whole.kind, whole.head);
        vectors.extend((0..head.len()).map(|at| (kind, head[..at].to_vec(), &b""[..])));
    }
    vectors
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kind_of_a_later_version_is_skipped_if_it_may_be_and_ends_the_connection_if_not() {
    let mut scene = Scene::new().await;
    let frame = |kind| Message { kind, target: 0, head: vec![9; 40].into(), payload: Bytes::new() };
    scene.give(stranger(1), frame(0x80 | FITS));
    assert_eq!(scene.node.counts().violations, 0);
    scene.give(stranger(1), frame(0x7f));
    assert_eq!(scene.node.counts().violations, 1);
    scene.lives().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_heads_are_violations_and_change_nothing() {
    // I-1: nothing is delivered to the target.
    let mut scene = Scene::new().await;
    let vectors = vectors();
    assert!(vectors.len() >= 40);
    for (n, (kind, head, payload)) in (1..).zip(vectors) {
        let shown = format!("kind {kind}, head {head:02x?}");
        let payload = Bytes::from_static(payload);
        scene.give(stranger(1), Message { kind, target: 0, head: head.into(), payload });
        assert_eq!(scene.node.counts().violations, n, "{shown}");
    }
    scene.lives().await;
}
