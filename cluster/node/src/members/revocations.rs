//! Spreads revocations: a node with a newer list sends it to the nodes that it is connected to.
//!
//! The cluster signs each list, so it does not matter which node delivers it. Nodes exchange the versions
//! of their lists when they connect and when a version changes.
//!
//! Invariant **RK-1**: each version of the list is sent at most once over one connection.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::id::NodeId;
use mobula_actors::{Payload, protocol};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::access::authority::Violation;
use crate::members::peer_events::PeerEvents;
use crate::members::peers::Peers;
use crate::protocol::NodeProtocol;
use mobula_net::Revocations;

/// The messages with which two nodes compare their lists of revocations.
#[derive(Serialize, Deserialize)]
pub(crate) enum RevocationMsg {
    /// The version of the sender's list; 0 if it has none.
    Version { version: u64 },
    /// The list itself, signed by the cluster.
    List { list: Payload },
}

protocol!(RevocationMsg = "mobula.revocations/1", cold);

impl NodeProtocol for RevocationMsg {
    type Module = RevocationSync;

    fn check(&self, _: NodeId, _: &RevocationSync) -> Result<(), Violation> {
        Ok(())
    }

    async fn handle(self, from: NodeId, sync: Arc<RevocationSync>) {
        match self {
            Self::Version { version } => sync.compare_revocations(from, version),
            Self::List { list } => sync.learn_revocations(from, &list.0),
        }
    }
}

/// Keeps the lists of revocations of connected nodes in step.
pub(crate) struct RevocationSync {
    peers: Arc<Peers>,
    sent: SentVersions,
    learned: Notify,
}

/// The version that was last sent to each connected node.
#[derive(Default)]
struct SentVersions(Mutex<HashMap<NodeId, u64>>);

impl PeerEvents for RevocationSync {
    fn connected(&self, peer: NodeId) {
        self.offer_revocations(peer);
    }

    fn disconnected(&self, peer: NodeId) {
        self.sent.forget(peer);
    }
}

impl RevocationSync {
    pub(crate) fn new(peers: Arc<Peers>) -> Self {
        Self { peers, sent: SentVersions::default(), learned: Notify::new() }
    }
}

impl SentVersions {
    /// Forgets a node after its connection has ended.
    fn forget(&self, node: NodeId) {
        self.versions().remove(&node);
    }

    /// Returns whether `version` must be sent to `node`, and records it as sent (RK-1).
    fn sends(&self, node: NodeId, version: u64) -> bool {
        self.versions().insert(node, version).is_none_or(|sent| sent < version)
    }

    fn versions(&self) -> MutexGuard<'_, HashMap<NodeId, u64>> {
        self.0.lock()
    }
}

impl RevocationSync {
    /// Sends the version of the local list to a node, if there is a list.
    pub(crate) fn offer_revocations(&self, node: NodeId) {
        if let Some(list) = self.revocations() {
            self.peers.tell(node, RevocationMsg::Version { version: list.version() });
        }
    }

    /// Compares the version of another node with the local one. The newer list replaces the older one.
    pub(crate) fn compare_revocations(&self, node: NodeId, theirs: u64) {
        let ours = self.revocations();
        let version = ours.as_ref().map_or(0, Revocations::version);
        if theirs > version {
            return self.peers.tell(node, RevocationMsg::Version { version });
        }
        if let Some(list) = ours.filter(|_| theirs < version)
            && self.peers.link(node).is_some()
            && self.sent.sends(node, version)
        {
            let list = Payload(Bytes::copy_from_slice(list.signed()));
            self.peers.tell(node, RevocationMsg::List { list });
        }
    }

    /// Applies a list that another node sent.
    pub(crate) fn learn_revocations(&self, from: NodeId, list: &[u8]) {
        match self.peers.net(|net| net.learn_revocations(list)) {
            Some(Ok(true)) => {
                tracing::info!(target: "mobula::node", %from, "applied a newer list of revocations");
                self.learned.notify_one();
            }
            Some(Err(_)) => self.peers.accuse(from, &Violation::Forged),
            _ => {}
        }
    }

    /// Announces each newer list to all connected nodes, until the node stops.
    pub(crate) async fn spread_revocations(self: Arc<Self>) {
        let mut announced = 0;
        loop {
            tokio::select! {
                () = self.peers.each_second.notified() => {}
                () = self.learned.notified() => {}
            }
            let version = self.revocations().map_or(0, |list| list.version());
            if version > announced {
                announced = version;
                self.peers.linked().into_iter().for_each(|node| self.offer_revocations(node));
            }
        }
    }

    fn revocations(&self) -> Option<Revocations> {
        self.peers.net(|net| net.revocations()).flatten()
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::PeerKey;

    use super::*;

    /// RK-1.
    #[test]
    fn a_version_is_sent_once_to_a_connection() {
        let revoking = SentVersions::default();
        let node = NodeId { key: PeerKey([1; 32]), boot: 1 };
        assert!(revoking.sends(node, 1));
        assert!(!revoking.sends(node, 1));
        assert!(revoking.sends(node, 2));
        revoking.forget(node);
        assert!(revoking.sends(node, 2));
    }
}
