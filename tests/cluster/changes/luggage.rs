//! What an actor has with it when it moves: open polls, kept replies, and messages that cannot leave the node.

use std::time::Duration;

use futures::future::join_all;
use mobula::prelude::*;
use mobula::testing::{Cluster, Program, eventually, in_time};
use tokio::sync::watch;

use super::PATIENCE;

#[derive(Serialize, Deserialize)]
struct Lobby {
    #[serde(skip)]
    has_begun: watch::Sender<bool>,
    waiting: Vec<Reply<()>>,
    visits: u32,
    scores: Vec<u32>,
}

#[mobula::actor(kind = "test.lobby")]
impl Lobby {
    fn new(_key: String) -> Self {
        Self {
            has_begun: watch::Sender::default(),
            waiting: Vec::new(),
            visits: 0,
            scores: Vec::new(),
        }
    }

    #[on_start]
    async fn listen(&mut self, ctx: &mut Context<Self>) -> Result<(), Fault> {
        Ok(Topic::of(ctx, "scores")?.subscribe_with(ctx, LobbyMsg::OnScore).await?)
    }

    #[on_stop]
    async fn say_goodbye(&mut self, ctx: &mut Context<Self>, exit: &Exit) {
        let exits = Topic::of(ctx, "exits").unwrap();
        // The node may be stopping.
        let _ = exits.publish(exit.clone()).await;
    }

    #[internal]
    async fn on_score(&mut self, score: u32) {
        tokio::time::sleep(Duration::from_millis(5)).await;
        self.scores.push(score);
    }

    pub fn game(&self) -> impl Future<Output = bool> {
        let mut has_begun = self.has_begun.subscribe();
        async move { has_begun.wait_for(|has_begun| *has_begun).await.is_ok() }
    }

    pub fn think(&self) -> impl Future<Output = ()> {
        tokio::time::sleep(mobula::actors::limits::MOVE_PAUSE * 5 / 4)
    }

    pub fn begin(&self) {
        self.has_begun.send_replace(true);
    }

    pub fn find_match(&mut self, reply: Reply<()>) {
        self.waiting.push(reply);
    }

    #[stored]
    pub fn visit(&mut self, ctx: &mut Context<Self>) -> (u32, Option<NodeId>) {
        self.visits += 1;
        (self.visits, Node::of(ctx).unwrap().id())
    }

    pub fn polls(&self) -> usize {
        self.has_begun.receiver_count()
    }

    pub fn players(&self) -> Vec<bool> {
        self.waiting.iter().map(|player| !player.is_abandoned()).collect()
    }

    pub fn scores(&self) -> Vec<u32> {
        self.scores.clone()
    }
}

/// A supervised and a keyed lobby on the node `old`, and a node `new` that joins when they are about to move.
struct Scene {
    cluster: Cluster,
    client: Node,
    old: Node,
    lobbies: [LobbyRef; 2],
}

impl Scene {
    async fn new() -> Self {
        let cluster = Cluster::new();
        let (client, old) =
            (cluster.add(&Program::new(|node| node)).await, cluster.add(&host()).await);
        let supervised = client.supervised(Lobby::spec(String::new())).anywhere().await.unwrap();
        let lobbies = [LobbyRef::clone(&supervised), client.keyed::<Lobby>("blue")];
        for lobby in &lobbies {
            lobby.visit().timeout(PATIENCE).await.unwrap();
        }
        Self { cluster, client, old, lobbies }
    }
}

fn host() -> Program {
    Program::new(|node| node.host::<Lobby>().host_keyed::<Lobby>())
}

/// DP-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_actor_with_an_open_poll_serves_during_a_drain_and_moves_when_that_has_ended() {
    let Scene { cluster, client, old, lobbies } = Scene::new().await;
    let mut exits = client.topic::<Exit>("exits").unwrap().stream().await.unwrap();
    let polls = lobbies.each_ref().map(|lobby| tokio::spawn(lobby.game().timeout(PATIENCE)));
    for lobby in &lobbies {
        eventually(async || lobby.polls().await == Ok(1)).await;
    }
    let new = cluster.add(&host()).await;

    let visit_and_begin = async {
        // Once the key's shard has moved, both actors have been asked to.
        eventually(async || {
            new.keyed_status::<Lobby>().is_some_and(|it| it.hosts == 1 && it.keys == 1)
        })
        .await;
        for lobby in &lobbies {
            for visits in 2..10 {
                assert_eq!(lobby.visit().timeout(PATIENCE).await, Ok((visits, old.id())));
            }
            lobby.begin().timeout(PATIENCE).await.unwrap();
        }
    };
    tokio::join!(old.drain(2 * PATIENCE), visit_and_begin);
    assert!(join_all(polls).await.into_iter().all(|poll| poll.unwrap() == Ok(true)));
    for lobby in &lobbies {
        assert_eq!(lobby.visit().timeout(PATIENCE).await, Ok((10, new.id())));
        assert_eq!(in_time(exits.next()).await, Some(Ok(Exit::Drained)));
    }
}

/// DP-1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_steady_flow_of_long_pipes_does_not_keep_an_actor_from_moving_with_all_its_answers() {
    let Scene { cluster, old, lobbies, .. } = Scene::new().await;
    cluster.add(&host()).await;
    let mut calls = Vec::new();
    let keep_calling = async {
        loop {
            calls.extend(lobbies.iter().map(|it| tokio::spawn(it.think().timeout(PATIENCE))));
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        biased;
        () = keep_calling => {}
        drained = in_time(old.drain(10 * PATIENCE)) => assert_eq!(drained.left, 0),
    }
    assert!(join_all(calls).await.into_iter().all(|call| call.unwrap().is_ok()));
}

/// DP-4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_internal_subscriber_misses_nothing_in_a_move() {
    let Scene { cluster, client, old, lobbies } = Scene::new().await;
    let scores = client.topic::<u32>("scores").unwrap();
    let publish = async |range: std::ops::Range<u32>| {
        for score in range {
            scores.publish(score).timeout(PATIENCE).await.unwrap();
            tokio::task::yield_now().await;
        }
    };
    cluster.add(&host()).await;
    publish(0..200).await;
    scores.flush().await.unwrap();
    tokio::join!(cluster.drain(&old), publish(200..300));
    for lobby in &lobbies {
        let heard =
            eventually(async || lobby.scores().await.ok().filter(|it| it.contains(&299))).await;
        assert_eq!(heard, Vec::from_iter(0..300));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kept_reply_does_not_stop_checkpoints_and_its_caller_learns_of_the_move() {
    let Scene { cluster, old, lobbies, .. } = Scene::new().await;
    let players = lobbies.each_ref().map(|it| tokio::spawn(it.find_match().timeout(PATIENCE)));
    for lobby in &lobbies {
        eventually(async || lobby.players().await == Ok(vec![true])).await;
        assert_eq!(lobby.visit().await, Ok((2, old.id())));
    }
    let new = cluster.replace(&old, &host()).await;
    for (lobby, player) in lobbies.iter().zip(players) {
        assert!(matches!(player.await.unwrap(), Err(CallError::Unknown(_))));
        assert_eq!(lobby.visit().timeout(PATIENCE).await, Ok((3, new.id())));
        assert_eq!(lobby.players().await, Ok(vec![false]));
    }
}
