//! Who may use a relay, and for how long.

use futures::StreamExt;
use libp2p::{Swarm, Transport, swarm, swarm::SwarmEvent};
use test_support::namespace;

use super::certificates::{HOUR, certified};
use super::*;
use crate::{hedge::HedgedTcp, muxer::Yamux, start::secure};

fn member(key: &ClusterKey) -> NetConfig {
    let identity = Identity::generate();
    certified(&identity, key.admit(identity.peer_key(), HOUR))
}

/// RY-1.
#[tokio::test]
async fn a_peer_without_a_certificate_gets_no_reservation() {
    if !namespace::is_inside() {
        return;
    }
    let relay = Node::start(NetConfig { relay: true, ..member(&ClusterKey::generate()) }).await;
    let stranger = config(&Identity::generate(), &[]);
    let id = stranger.identity.keypair().public().to_peer_id();
    let (circuits, client) = libp2p_relay::client::new(id);
    let muxer = Yamux { slow_heartbeats: Arc::default(), circuits_max: 0 };
    let transport = secure(circuits.or_transport(HedgedTcp::new(None)), muxer, &stranger);
    let mut swarm = Swarm::new(transport, client, id, swarm::Config::with_tokio_executor());
    swarm.listen_on(format!("{}/p2p-circuit", relay.address()).parse().unwrap()).unwrap();
    let mut was_connected = false;
    loop {
        match tokio::time::timeout(PATIENCE, swarm.select_next_some()).await.unwrap() {
            SwarmEvent::ConnectionEstablished { .. } => was_connected = true,
            SwarmEvent::Behaviour(event) => panic!("the relay has answered: {event:?}"),
            SwarmEvent::ListenerClosed { .. } => break,
            _ => {}
        }
    }
    assert!(was_connected);
}

/// RY-1.
#[tokio::test]
async fn a_circuit_ends_with_the_link_to_its_relay_and_can_be_opened_again() {
    if !namespace::is_inside() {
        return;
    }
    let key = ClusterKey::generate();
    let relay = Node::start(NetConfig { relay: true, ..member(&key) }).await;
    let relayed = || {
        let mut config = NetConfig { relayed: true, listen: None, ..member(&key) };
        // Silence must not be what ends the circuit.
        config.limits.heartbeat_timeout = HOUR;
        Node::start(config)
    };
    let (mut a, mut b) = (relayed().await, relayed().await);
    a.dial(&relay);
    a.up().await;
    // More rounds than a peer may have connections, so that none can be left over.
    for _ in 0..6 {
        b.dial(&relay);
        b.up().await;
        let link = tokio::time::timeout(PATIENCE, circuit(&mut a, &b)).await.unwrap();
        b.up().await;
        send(&link, Lane::Call, message(7, 10)).await;
        assert_eq!(b.got().await.target, 7);
        relay.net.close(&b.key(), false);
        a.down().await;
        b.down().await;
        b.down().await;
    }
}

#[tokio::test]
async fn many_circuits_can_be_dialled_at_once() {
    if !namespace::is_inside() {
        return;
    }
    let key = ClusterKey::generate();
    // All nodes share one thread, on which a busy machine takes seconds for several handshakes at once.
    let patient = || {
        let mut config = member(&key);
        config.limits.handshake_timeout = PATIENCE;
        config
    };
    let relay = Node::start(NetConfig { relay: true, ..patient() }).await;
    let relayed = async || {
        let mut node = Node::start(NetConfig { relayed: true, listen: None, ..patient() }).await;
        node.dial(&relay);
        node.up().await;
        node
    };
    let (mut first, mut second, mut others) = (relayed().await, relayed().await, Vec::new());
    for _ in 0..20 {
        let other = relayed().await;
        tokio::time::timeout(PATIENCE, circuit(&mut first, &other)).await.unwrap();
        others.push(other);
    }
    others.iter().for_each(|other| second.net.dial(other.key(), "").unwrap());
    for _ in &others {
        second.up().await;
    }
}

/// Dials until the other node has its reservation.
async fn circuit(from: &mut Node, to: &Node) -> Link {
    loop {
        from.net.dial(to.key(), "").unwrap();
        match from.event().await {
            Event::Up(_, link, _) => return link,
            Event::Dialed(outcome) => assert_ne!(outcome, DialOutcome::Refused),
            other => panic!("expected the outcome of a dial, got {other:?}"),
        }
    }
}
