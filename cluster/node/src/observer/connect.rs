//! The connections of an observer to the nodes that it queries.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use mobula_actors::id::{NodeId, PeerKey};
use mobula_actors::wire::Wire;
use mobula_actors::{CallError, Reply, Why};
use mobula_net::{DialOutcome, Inbound, Link, Message, NetError};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::members::seeds::Endpoint;
use crate::observe::status::StatusQuery;
use crate::routing::frames::REPLY;

/// The outcomes of failed dials, until the next attempt.
#[derive(Debug, Default)]
pub(super) struct Refused(Mutex<HashMap<PeerKey, DialOutcome>>);

impl Refused {
    fn all(&self) -> MutexGuard<'_, HashMap<PeerKey, DialOutcome>> {
        self.0.lock()
    }
}

/// Queries a connected node, for as long as the connection lasts.
pub(super) async fn ask_of<T: Wire>(
    cluster: &Cluster,
    node: NodeId,
    deadline: Instant,
    question: impl FnOnce(Reply<T>) -> StatusQuery,
) -> Result<T, CallError> {
    let looks = cluster.peers.module(node).ok_or(CallError::Rejected(Why::NoRoute))?;
    let cut = cluster.peers.until(|| cluster.peers.link(node).is_none());
    tokio::select! {
        answer = looks.call(question).timeout(deadline.saturating_duration_since(Instant::now())) => answer,
        () = cut => Err(CallError::Rejected(Why::Unreachable)),
    }
}

/// Connects to a node, or returns the reason why that failed.
pub(super) async fn meet(
    cluster: &Cluster,
    refused: &Refused,
    key: PeerKey,
    address: &str,
    deadline: Instant,
) -> Result<NodeId, String> {
    refused.all().remove(&key);
    let linked = || cluster.peers.net(|net| net.link(&key)).flatten().map(|link| link.node());
    let met = async {
        let mut dialled = false;
        loop {
            let changed = cluster.peers.changed.notified();
            if let Some(node) = linked().filter(|node| cluster.peers.link(*node).is_some()) {
                return Ok(node);
            }
            if let Some(outcome) = refused.all().remove(&key) {
                return Err(words(&outcome));
            }
            if !dialled {
                match cluster.peers.dial(key, address) {
                    Err(NetError::Busy) => {}
                    Err(error) => return Err(error.to_string()),
                    Ok(()) => dialled = true,
                }
            }
            changed.await;
        }
    };
    let late = |_| Err(format!("{address} did not answer in time"));
    tokio::time::timeout_at(deadline, met).await.unwrap_or_else(late)
}

/// Dials addresses without a key all at once, because the network does not report when such a dial fails.
pub(super) async fn meet_any(
    cluster: &Cluster,
    endpoints: &[Endpoint],
    deadline: Instant,
) -> Result<NodeId, String> {
    let met = async {
        for endpoint in endpoints {
            for address in endpoint.resolve().await.unwrap_or_default() {
                // Another address may still answer.
                let _ = cluster.peers.net(|net| net.dial_address(&address));
            }
        }
        loop {
            let changed = cluster.peers.changed.notified();
            if let Some(node) = cluster.peers.linked().first() {
                return *node;
            }
            changed.await;
        }
    };
    tokio::time::timeout_at(deadline, met).await.map_err(|_| {
        let endpoints: Vec<_> = endpoints.iter().map(Endpoint::to_string).collect();
        let remedy = "check the host and the port, and that this key is admitted to that cluster";
        format!("no member answered at {}: {remedy}", endpoints.join(" or "))
    })
}

pub(super) fn words(outcome: &DialOutcome) -> String {
    match outcome {
        DialOutcome::Refused => {
            "nothing listens at its address: check the address and start the node".into()
        }
        DialOutcome::TimedOut => "the node did not answer in time".into(),
        DialOutcome::Denied => "it was turned away: admit its key to the cluster (see \
             `mobula admit`), and do not use the key of a running node"
            .into(),
        DialOutcome::WrongKey => {
            "a node with another key answers at its address: check the address".into()
        }
        DialOutcome::Other(why) => why.clone(),
    }
}

/// The network events that matter to an observer: connections and answers.
pub(super) struct Window {
    pub(super) cluster: Weak<Cluster>,
    pub(super) refused: Arc<Refused>,
}

impl Inbound for Window {
    fn connected(&self, node: NodeId, link: Link, _: String) {
        let Some(cluster) = self.cluster.upgrade() else { return };
        cluster.peers.add_link(node, link);
        cluster.peers.changed.notify_waiters();
    }

    fn disconnected(&self, node: NodeId, _: bool, unwritten: Vec<Message>) {
        let Some(cluster) = self.cluster.upgrade() else { return };
        cluster.peers.remove_link(node);
        // The node may accept the connection and close it again before `meet` has seen it.
        self.refused.all().insert(node.key, DialOutcome::Denied);
        drop(unwritten);
        cluster.routing.calls.fail_all(node);
        cluster.peers.changed.notify_waiters();
    }

    fn dial_outcome(&self, peer: PeerKey, outcome: DialOutcome) {
        self.refused.all().insert(peer, outcome);
        if let Some(cluster) = self.cluster.upgrade() {
            cluster.peers.changed.notify_waiters();
        }
    }

    fn message(&self, from: NodeId, _: &Link, message: Message) {
        let Some(cluster) = self.cluster.upgrade() else { return };
        if message.kind == REPLY && cluster.routing.answered(from, &(&message).into()).is_none() {
            cluster.peers.net(|net| net.accuse(&from.key));
        }
    }
}
