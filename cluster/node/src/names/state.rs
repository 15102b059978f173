//! The names that this node stores for the cluster, and the names that were registered on it.

use std::sync::{Arc, Weak};

use mobula_actors::id::NodeId;

use crate::members::peer_events::PeerEvents;
use crate::members::peers::Peers;
use crate::names::directory::Directory;
use crate::names::registrar::Registrar;

/// The names of the cluster, as far as this node knows them.
pub(crate) struct Names {
    pub(crate) me: Weak<Self>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) directory: Directory,
    pub(crate) registrar: Registrar,
}

impl Names {
    pub(crate) fn new(peers: Arc<Peers>) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            peers,
            directory: Directory::default(),
            registrar: Registrar::default(),
        })
    }
}

impl PeerEvents for Names {
    fn joined(&self, _: NodeId) {
        // The new node may have to store names that were registered here.
        self.registrar.changed.notify_one();
    }

    fn residents_changed(&self) {
        self.registrar.changed.notify_one();
    }

    fn died(&self, peer: NodeId) {
        self.registrar.node_is_gone(peer);
        self.directory.node_is_gone(peer);
        self.registrar.changed.notify_one();
    }

    fn fenced(&self) {
        self.registrar.fenced();
        self.registrar.changed.notify_one();
    }
}
