//! Lanes that move to direct connections and back.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures::{AsyncReadExt, AsyncWriteExt};
use mobula_actors::id::ActorId;
use test_support::spin_until;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::RwLock;

use super::*;
use crate::direct::connect::{Greeting, PROTOCOL};

/// Exchanges messages until the call lane is direct in both directions.
async fn make_direct(a: &mut Node, to_b: &Link, b: &mut Node, to_a: &Link) {
    let began = std::time::Instant::now();
    while !(to_b.is_direct() && to_a.is_direct()) {
        exchange(a, to_b, b, to_a).await;
        assert!(began.elapsed() < PATIENCE);
    }
}

async fn exchange(a: &mut Node, to_b: &Link, b: &mut Node, to_a: &Link) {
    send(to_b, Lane::Call, message(1, 10)).await;
    assert_eq!(b.got().await, message(1, 10));
    send(to_a, Lane::Call, message(2, 10)).await;
    assert_eq!(a.got().await, message(2, 10));
}

async fn linked_with(change: impl Fn(&mut NetConfig)) -> (Node, Link, Node, Link) {
    let (mut a, mut b) = pair_with(|config| {
        config.actors = Some(Handle::current());
        change(config);
    })
    .await;
    a.dial(&b);
    let (to_b, to_a) = (a.up().await, b.up().await);
    (a, to_b, b, to_a)
}

fn numbered(number: u64) -> Message {
    message(number, [0, 64, 5_000, 64, 64, 70_000, 64][number as usize % 7])
}

/// Pushes numbered messages until the link refuses them or `stops` says so, and returns their number.
async fn flood(link: Link, stops: impl Fn(u64) -> bool) -> u64 {
    let mut pushed = 0;
    while !stops(pushed) {
        match link.push(Lane::Call, numbered(pushed)).map_err(|refused| refused.why) {
            Ok(()) => pushed += 1,
            Err(Why::Full) => link.room(Lane::Call, 70_000).await,
            Err(_) => break,
        }
        tokio::task::yield_now().await;
    }
    pushed
}

async fn got_numbered(node: &mut Node, numbers: std::ops::Range<u64>) {
    for number in numbers {
        assert!(node.got().await == numbered(number), "message {number}");
    }
}

// DC-2, DC-5
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_keep_their_order_while_their_lane_switches_there_and_back() {
    let (mut a, to_b, mut b, to_a) = linked_with(|config| {
        config.limits.heartbeat = Duration::from_millis(100);
        config.limits.idle_timeout = Duration::from_millis(100);
        config.limits.lane_bytes_max = 200_000;
    })
    .await;
    for _ in 0..3 {
        let [from_a, from_b] = [&to_b, &to_a].map(|link| {
            let (watched, direct) = (link.clone(), AtomicUsize::new(0));
            let stops =
                move |_| direct.fetch_add(watched.is_direct().into(), Ordering::Relaxed) > 50;
            tokio::spawn(flood(link.clone(), stops))
        });
        got_numbered(&mut b, 0..from_a.await.unwrap()).await;
        got_numbered(&mut a, 0..from_b.await.unwrap()).await;
        send(&to_b, Lane::Bulk, numbered(5)).await;
        got_numbered(&mut b, 5..6).await;
        spin_until(async || !to_b.is_direct() && !to_a.is_direct()).await;
    }
    assert!(to_b.is_open() && to_a.is_open());
}

// DC-2, N-9
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_that_is_retired_before_during_or_after_its_switch_loses_nothing() {
    for round in 0..12 {
        let (mut a, mut b) = pair_with(|config| config.limits.lane_bytes_max = 200_000).await;
        // The node that retires the link is the one that dials, or the other.
        if round % 2 == 0 {
            a.dial(&b)
        } else {
            b.dial(&a)
        }
        let (to_b, to_a) = (a.up().await, b.up().await);
        let [from_a, from_b] =
            [&to_b, &to_a].map(|link| tokio::spawn(flood(link.clone(), |_| false)));
        match round / 2 {
            0 | 1 => spin_until(async || to_a.is_direct() || to_b.is_direct()).await,
            2 => spin_until(async || to_a.is_direct() && to_b.is_direct()).await,
            later => spin_until(async || a.net.counts().frames > 30 * (later - 2)).await,
        }
        to_b.retire();
        for (node, pushed) in [(&mut a, from_b), (&mut b, from_a)] {
            got_numbered(node, 0..pushed.await.unwrap()).await;
            assert_eq!(node.down().await, (true, Vec::new()));
        }
        assert!(to_a.is_retired() && to_b.is_retired(), "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_goodbye_delivers_what_was_queued_for_the_direct_connection() {
    let (mut a, to_b, mut b, to_a) =
        linked_with(|config| config.limits.close_timeout = PATIENCE).await;
    make_direct(&mut a, &to_b, &mut b, &to_a).await;
    flood(to_b, |pushed| pushed == 100).await;
    a.net.stop().await;
    got_numbered(&mut b, 0..100).await;
    assert_eq!(b.down().await, (true, Vec::new()));
}

// LP-1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_messages_that_calls_overtake_arrive_both_ways_and_through_a_goodbye() {
    let (mut a, to_b, mut b, to_a) =
        linked_with(|config| config.limits.close_timeout = PATIENCE).await;
    make_direct(&mut a, &to_b, &mut b, &to_a).await;
    let push_pair = |link: &Link, number| {
        for (actor, bytes) in [(1, 1 << 20), (2, 10)] {
            let order = Order::PerActor(ActorId { origin: 1, number: actor });
            link.push_in(order, Lane::Call, message(number, bytes)).unwrap();
        }
    };
    let got_pair = async |node: &mut Node, number| {
        let mut pair = [node.got().await, node.got().await];
        pair.sort_by_key(|message| message.payload.len());
        assert!(pair == [message(number, 10), message(number, 1 << 20)], "pair {number}");
    };
    for number in 0..8 {
        push_pair(&to_b, number);
        push_pair(&to_a, number);
        got_pair(&mut b, number).await;
        got_pair(&mut a, number).await;
    }
    push_pair(&to_b, 8);
    a.net.stop().await;
    got_pair(&mut b, 8).await;
    assert_eq!(b.down().await, (true, Vec::new()));
}

// DC-3
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_and_the_end_of_a_peer_arrive_while_the_runtime_of_the_actors_is_blocked() {
    let actors = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (mut a, to_b, mut b, to_a) =
        linked_with(|config| config.actors = Some(actors.handle().clone())).await;
    make_direct(&mut a, &to_b, &mut b, &to_a).await;
    for _ in 0..100 {
        exchange(&mut a, &to_b, &mut b, &to_a).await;
    }
    let (_release, released) = std::sync::mpsc::channel::<()>();
    let (blocks, is_blocked) = tokio::sync::oneshot::channel();
    actors.spawn(async move { (blocks.send(()), released.recv()) });
    is_blocked.await.unwrap();
    flood(to_b, |pushed| pushed == 50).await;
    got_numbered(&mut b, 0..50).await;
    drop(a);
    assert!(!b.down().await.0);
    actors.shutdown_background();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn actors_on_a_runtime_without_sockets_get_their_messages() {
    let actors = Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let (mut a, to_b, mut b, to_a) =
        linked_with(|config| config.actors = Some(actors.handle().clone())).await;
    make_direct(&mut a, &to_b, &mut b, &to_a).await;
    spin_until(async || to_b.hub().actors.lock().is_none()).await;
    exchange(&mut a, &to_b, &mut b, &to_a).await;
    actors.shutdown_background();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_an_earlier_release_keeps_the_lanes_of_the_muxer() {
    let is_earlier = AtomicBool::new(true);
    let (mut a, to_b, mut b, to_a) = linked_with(|config| {
        if is_earlier.swap(false, Ordering::Relaxed) {
            config.own_features &= !hello::feature::DIRECT;
        }
    })
    .await;
    for _ in 0..4 * limits::BUSY_TRANSFERS {
        exchange(&mut a, &to_b, &mut b, &to_a).await;
    }
    for (link, node) in [(&to_b, &mut b), (&to_a, &mut a)] {
        send(link, Lane::Bulk, message(3, 1 << 20)).await;
        assert!(node.got().await == message(3, 1 << 20));
        assert_eq!(link.hub().direct_dials.load(Ordering::Relaxed), 0);
    }
    to_b.retire();
    assert_eq!((a.down().await, b.down().await), ((true, Vec::new()), (true, Vec::new())));
}

/// Forwards connections to a node.
#[derive(Default)]
struct Middlebox {
    /// Whether it refuses all connections but the first.
    refuses: AtomicBool,
    /// The first connection, or all others, stand still while a test has locked these for writing.
    first: RwLock<()>,
    others: RwLock<()>,
    connections: AtomicUsize,
}

impl Middlebox {
    /// Links two nodes through a middlebox.
    async fn between(mut a: Node, mut b: Node) -> (Arc<Self>, Node, Link, Node, Link) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("/ip4/127.0.0.1/tcp/{}", listener.local_addr().unwrap().port());
        let middlebox = Arc::<Self>::default();
        tokio::spawn(middlebox.clone().serve(listener, socket_address(&b)));
        a.net.dial(b.key(), &address).unwrap();
        let (to_b, to_a) = (a.up().await, b.up().await);
        (middlebox, a, to_b, b, to_a)
    }

    async fn serve(self: Arc<Self>, listener: TcpListener, target: std::net::SocketAddr) {
        while let Ok((near, _)) = listener.accept().await {
            let is_first = self.connections.fetch_add(1, Ordering::Relaxed) == 0;
            if !is_first && self.refuses.load(Ordering::Relaxed) {
                continue;
            }
            let far = TcpStream::connect(target).await.unwrap();
            [&near, &far].iter().for_each(|socket| socket.set_nodelay(true).unwrap());
            let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
            for (mut from, mut to) in [(near_in, far_out), (far_in, near_out)] {
                let middlebox = self.clone();
                tokio::spawn(async move {
                    use tokio::io::{AsyncReadExt, AsyncWriteExt};
                    let mut buffer = vec![0; 1 << 16];
                    while let bytes @ 1.. = from.read(&mut buffer).await? {
                        let gate = if is_first { &middlebox.first } else { &middlebox.others };
                        drop(gate.read().await);
                        to.write_all(&buffer[..bytes]).await?;
                    }
                    std::io::Result::Ok(())
                });
            }
        }
    }
}

fn socket_address(node: &Node) -> std::net::SocketAddr {
    gateway::target_of(&node.address().parse().unwrap()).unwrap()
}

// DC-4
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_direct_connection_that_cannot_be_opened_is_tried_again_and_does_no_harm() {
    let (a, b) = pair_with(|config| config.limits.heartbeat = Duration::from_millis(200)).await;
    let (middlebox, mut a, to_b, mut b, to_a) = Middlebox::between(a, b).await;
    middlebox.refuses.store(true, Ordering::Relaxed);
    while middlebox.connections.load(Ordering::Relaxed) < 3 {
        exchange(&mut a, &to_b, &mut b, &to_a).await;
    }
    assert!(!to_b.is_direct());
    middlebox.refuses.store(false, Ordering::Relaxed);
    make_direct(&mut a, &to_b, &mut b, &to_a).await;
}

// DC-2
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lane_that_switches_while_its_writer_is_blocked_gets_all_of_its_room_back() {
    const COUNT: u64 = 2_000;
    let (a, b) = pair_with(|config| config.limits.heartbeat_timeout = PATIENCE).await;
    let (middlebox, mut a, to_b, mut b, to_a) = Middlebox::between(a, b).await;
    let held_dial = middlebox.others.write().await;
    while middlebox.connections.load(Ordering::Relaxed) < 2 {
        exchange(&mut a, &to_b, &mut b, &to_a).await;
    }

    // The writer of the control connection takes more than the window of the muxer lets it write.
    let held_control = middlebox.first.write().await;
    for number in 0..COUNT {
        to_b.push(Lane::Call, message(number, 1_000)).unwrap();
    }
    let unwritten = || to_b.queue(Lane::Call).messages() as u64;
    spin_until(async || unwritten() < COUNT).await;
    drop(held_dial);
    spin_until(async || to_b.is_direct()).await;
    drop(held_control);

    for number in 0..COUNT {
        assert_eq!(b.got().await, message(number, 1_000));
    }
    assert_eq!(unwritten(), 0);
}

// DC-4, N-5
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_direct_connection_ends_its_link_and_returns_what_was_not_written() {
    let (a, b) = pair_with(|config| {
        config.limits.heartbeat = Duration::from_millis(200);
        config.limits.heartbeat_timeout = Duration::from_secs(2);
    })
    .await;
    let (middlebox, mut a, to_b, mut b, to_a) = Middlebox::between(a, b).await;
    make_direct(&mut a, &to_b, &mut b, &to_a).await;
    let _silence = middlebox.others.write().await;
    let pushed = flood(to_b, |_| false).await;
    let (bye, unwritten) = a.down().await;
    assert!(!bye && !unwritten.is_empty() && (unwritten.len() as u64) < pushed);
    assert!(unwritten.iter().rev().zip((0..pushed).rev()).all(|(back, n)| *back == numbered(n)));
    assert!(!b.down().await.0);
}

/// Dials a direct connection by hand, and returns whether it was confirmed.
async fn is_confirmed(identity: &Identity, node: &Node, boot: u64, number: u64) -> bool {
    let mut socket =
        libp2p::tcp::tokio::TcpStream(TcpStream::connect(socket_address(node)).await.unwrap());
    upgrade::negotiate(&mut socket, &[PROTOCOL], true).await.unwrap();
    let (_, mut socket) = crate::noise::handshake(identity.clone(), socket, true).await.unwrap();
    let greeted = async {
        socket.write_all(&Greeting { lane: Lane::Call, boot, number }.encode()).await?;
        socket.flush().await?;
        socket.read_exact(&mut [0]).await
    };
    greeted.await.is_ok()
}

// DC-1
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_peer_of_an_open_link_gets_a_direct_connection() {
    let [first, second, absent, stranger] = [(); 4].map(|()| Identity::generate());
    let mut a = Node::start(config(&first, &[&second])).await;
    let mut b = Node::start(config(&second, &[&first, &absent])).await;
    a.dial(&b);
    let (to_b, to_a) = (a.up().await, b.up().await);
    assert!(!is_confirmed(&stranger, &b, 1, 5).await && !is_confirmed(&absent, &b, 1, 5).await);
    assert_eq!(b.net.counts().denied, 1);
    assert!(!is_confirmed(&first, &b, 2, 5).await, "it is another run of the peer");
    assert!(is_confirmed(&first, &b, 1, 5).await);
    assert!(!is_confirmed(&first, &b, 1, 4).await, "a later dial has replaced it");
    exchange(&mut a, &to_b, &mut b, &to_a).await;
}
