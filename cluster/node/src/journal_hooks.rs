//! What a journal needs from a node for exclusive actors and durable trees, with no promise of
//! stability.

use std::sync::Arc;

use crate::Node;
pub use crate::hosting::exclusive::{OwnershipAuthority, Permit};
pub use crate::trees::stored_root::StoredRoot;

/// Lets the node run exclusive actors in a cluster.
pub fn set_authority(node: &Node, authority: Arc<dyn OwnershipAuthority>) {
    if let Some(cluster) = node.cluster() {
        // A node has one journal, so there is no second authority.
        let _ = cluster.hosting.authority.set(authority);
    }
}

/// Whether most of the known nodes answer. The future does not keep the node alive.
pub fn reaches_majority(node: &Node) -> impl Future<Output = bool> + Send + use<> {
    let peers = node.cluster().map(|cluster| cluster.peers.clone());
    async move {
        let Some(peers) = peers else { return true };
        peers.most_are_there().await.is_ok()
    }
}
