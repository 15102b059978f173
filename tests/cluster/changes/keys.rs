//! Keyed actors that are busy, in a group, or without a checkpoint when they should move or sleep.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use mobula::prelude::*;
use mobula::testing::{Cluster, Program, eventually};
use tokio::sync::Semaphore;

use super::{PATIENCE, keys_settle};

/// Lets the handlers that wait go on.
static GATE: Semaphore = Semaphore::const_new(0);
static CAN_SAVE: AtomicBool = AtomicBool::new(false);

#[derive(Serialize, Deserialize)]
enum RoomMsg {
    Say(u32),
    Wait,
    Join(String, Reply<()>),
    Invite(ActorRef<Self>, Reply<()>),
    /// Makes checkpoints fail until `CAN_SAVE`.
    Spoil,
    Read(Reply<(NodeId, Vec<u32>, Vec<ActorRef<Self>>)>),
}
protocol!(RoomMsg = "test.room/1");

#[derive(Default, Serialize, Deserialize)]
struct Room {
    lines: Vec<u32>,
    guests: Vec<ActorRef<RoomMsg>>,
    #[serde(serialize_with = "unless_spoiled")]
    is_spoiled: bool,
}
kind!(Room = "test.room");

fn unless_spoiled<S: serde::Serializer>(is_spoiled: &bool, out: S) -> Result<S::Ok, S::Error> {
    if *is_spoiled && !CAN_SAVE.load(Ordering::SeqCst) {
        return Err(serde::ser::Error::custom("as planned"));
    }
    out.serialize_bool(*is_spoiled)
}

impl Actor for Room {
    type Args = String;
    type Msg = RoomMsg;

    async fn start(key: String, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        match ctx.restored::<Self>()? {
            Some(_) if key == "unreadable" => Err(Fault::new("as planned")),
            room => Ok(room.unwrap_or_default()),
        }
    }

    async fn handle(&mut self, msg: RoomMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            RoomMsg::Say(line) => self.lines.push(line),
            RoomMsg::Wait => drop(GATE.acquire().await?),
            RoomMsg::Join(group, reply) => {
                reply.send(Node::of(ctx)?.group(&group)?.join(&ctx.me())?)
            }
            RoomMsg::Invite(guest, reply) => {
                self.guests.push(guest);
                ctx.reply_when_stored(reply, ());
            }
            RoomMsg::Spoil => self.is_spoiled = true,
            RoomMsg::Read(reply) => {
                reply.send((Node::of(ctx)?.id().unwrap(), self.lines.clone(), self.guests.clone()));
            }
        }
        Ok(())
    }

    fn saved_state(&self) -> Option<&impl Wire> {
        Some(self)
    }
}

fn program(idle_ms: u64) -> Program {
    Program::new(move |node| node.host_keyed_with_idle::<Room>(Duration::from_millis(idle_ms)))
}

fn rooms(node: &Node, name: &str) -> Vec<ActorRef<RoomMsg>> {
    (0..24).map(|key| node.keyed::<Room>(format!("{name} {key}"))).collect()
}

async fn read(room: &ActorRef<RoomMsg>) -> (NodeId, Vec<u32>, Vec<ActorRef<RoomMsg>>) {
    room.call(RoomMsg::Read).timeout(PATIENCE).await.unwrap()
}

async fn say(rooms: &[ActorRef<RoomMsg>], lines: std::ops::Range<u32>) {
    for line in lines {
        for room in rooms {
            room.send(RoomMsg::Say(line)).timeout(PATIENCE).await.unwrap();
        }
    }
}

async fn sleep_all(node: &Node) {
    eventually(async || node.keyed_status::<Room>().unwrap().running == 0).await;
}

/// KH-1, KH-2, KU-2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_keys_follow_two_joins_with_their_messages_and_hold_up_no_other_key() {
    let (cluster, program) = (Cluster::new(), program(60_000));
    let first = cluster.add(&program).await;
    let (busy, others) = (rooms(&first, "busy"), rooms(&first, "other"));
    say(&busy, 0..5).await;
    for room in &busy {
        read(room).await;
        room.send(RoomMsg::Wait).await.unwrap();
    }
    for lines in [5..100, 100..200] {
        let new = cluster.add(&program).await.id().unwrap();
        say(&busy, lines).await;
        let candidates =
            Vec::from_iter((0..100).map(|key| first.keyed::<Room>(format!("idle {key}"))));
        eventually(async || {
            join_all(candidates.iter().chain(&others).map(read))
                .await
                .iter()
                .any(|room| room.0 == new)
        })
        .await;
    }
    GATE.add_permits(1);
    keys_settle::<Room>(&cluster.nodes()).await;
    let read = join_all(busy.iter().map(read)).await;
    assert!(read.iter().any(|room| Some(room.0) != first.id()));
    read.iter().for_each(|room| assert_eq!(room.1, Vec::from_iter(0..200)));
}

/// KU-3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_a_group_stays_awake_and_keeps_its_group_when_it_moves() {
    let (cluster, program) = (Cluster::new(), program(20));
    let first = cluster.add(&program).await;
    let members = rooms(&first, "member");
    for room in &members {
        room.call(|reply| RoomMsg::Join("news".into(), reply)).timeout(PATIENCE).await.unwrap();
    }
    say(&[first.keyed::<Room>("no member")], 0..1).await;
    eventually(async || first.keyed_status::<Room>().filter(|it| (it.running, it.keys) == (24, 1)))
        .await;

    let second = cluster.replace(&first, &program).await;
    let news = second.group::<RoomMsg>("news").unwrap();
    let is_here = |member: &ActorRef<RoomMsg>| second.inspect(member).is_some();
    eventually(async || news.members().len() == 24 && news.members().iter().all(is_here)).await;
    assert_eq!(news.cast_all(|| RoomMsg::Say(7)), []);
    for room in rooms(&second, "member") {
        assert_eq!(read(&room).await.1, [7]);
    }
}

/// DP-2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_actor_whose_checkpoint_fails_neither_sleeps_nor_moves_until_it_has_one() {
    let (cluster, program) = (Cluster::new(), program(20));
    let first = cluster.add(&program).await;
    let spoiled = rooms(&first, "spoiled");
    for room in &spoiled {
        room.send(RoomMsg::Spoil).timeout(PATIENCE).await.unwrap();
    }
    say(&spoiled, 0..3).await;
    // A key that has yet to handle its messages is not spoiled, and may move with them.
    join_all(spoiled.iter().map(read)).await;
    let second = cluster.add(&program).await;
    let others = rooms(&first, "other");
    eventually(async || {
        join_all(others.iter().map(read)).await.iter().any(|it| Some(it.0) == second.id())
    })
    .await;
    eventually(async || first.keyed_status::<Room>().unwrap().unsettled_shards == 0).await;
    say(&spoiled, 3..6).await;
    for room in &spoiled {
        assert_eq!(read(room).await, (first.id().unwrap(), Vec::from_iter(0..6), Vec::new()));
    }

    CAN_SAVE.store(true, Ordering::SeqCst);
    cluster.drain(&first).await;
    for room in rooms(&second, "spoiled") {
        assert_eq!(read(&room).await.1, Vec::from_iter(0..6));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn references_in_a_checkpoint_lead_to_their_actors_after_a_sleep_and_a_move() {
    let (cluster, program) = (Cluster::new(), program(20));
    let first = cluster.add(&program).await;
    let client = cluster.member().join(first.addresses()).start().await.unwrap();
    let guests =
        [client.keyed::<Room>("anna"), client.spawn(Room::spec("ben".into())).await.unwrap()];
    let hall = client.keyed::<Room>("hall");
    for guest in guests.clone() {
        hall.call(|reply| RoomMsg::Invite(guest, reply)).timeout(PATIENCE).await.unwrap();
    }
    sleep_all(&first).await;
    cluster.replace(&first, &program).await;
    let restored = read(&hall).await.2;
    say(&restored, 1..2).await;
    for guest in &guests {
        eventually(async || read(guest).await.1 == [1]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_cannot_start_can_be_deleted() {
    let cluster = Cluster::new();
    let host = cluster.add(&program(20)).await;
    let client = cluster.member().join(host.addresses()).start().await.unwrap();
    let room = client.keyed::<Room>("unreadable");
    say(std::slice::from_ref(&room), 0..1).await;
    eventually(async || host.keyed_status::<Room>().filter(|it| (it.keys, it.running) == (1, 0)))
        .await;
    room.send(RoomMsg::Say(1)).await.unwrap();
    let refusal = room.call(RoomMsg::Read).timeout(PATIENCE).await.unwrap_err();
    assert!(refusal.to_string().contains("as planned"), "{refusal}");

    assert_eq!(mobula::keyed::delete::<Room>(&client, "unreadable").await, Ok(true));
    assert_eq!(mobula::keyed::delete::<Room>(&client, "unknown").await, Ok(false));
    // The key has kept its send for the next actor (KU-4).
    assert_eq!(read(&room).await.1, [1]);
}
