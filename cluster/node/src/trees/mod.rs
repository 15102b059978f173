//! Supervision trees that outlive their node.
//!
//! One node starts a tree, even if several try at the same time ([`claims`]). Its [`councils`], chosen
//! from the [`candidates`], store what it needs to start again ([`stored_spec`], [`records`]) and elect
//! the next root. [`root`] starts the tree, and the [`orphans`] are children that continue until a
//! [`takeover`]. Through a [`handle`], any node sends [`requests`] to the current root. The root makes [`updates`]
//! when the [`declarations`] of the nodes have [`changes`]. The checkpoint of a child that such an update
//! removes is [`retained`]. A node that is [`leaving`] passes its trees on, and [`duplicates`] of a tree end.
//! A council that has lost its quorum is repaired, and [`losses`] of state are reported. The checkpoints of a tree that
//! has [`ended`] at its limit of restarts are kept.

mod candidates;
pub(crate) mod changes;
pub(crate) mod claims;
pub(crate) mod councils;
mod declarations;
mod duplicates;
pub(crate) mod ended;
pub(crate) mod handle;
mod leaving;
pub(crate) mod lines;
mod losses;
mod new_start;
pub(crate) mod orphans;
pub(crate) mod protocol;
mod records;
pub(crate) mod requests;
pub(crate) mod retained;
pub(crate) mod root;
pub(crate) mod root_spawner;
pub(crate) mod stored_root;
pub(crate) mod stored_spec;
mod takeover;
mod updates;

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock, Weak};

use mobula_actors::id::NodeId;
use parking_lot::Mutex;

use self::claims::Claims;
use self::councils::{CouncilId, Councils};
use crate::hosting::Hosting;
use crate::local_trees::LocalTrees;
use crate::members::peer_events::PeerEvents;
use crate::members::peers::Peers;
use crate::placing::Placer;
use crate::routing::Routing;

/// The supervision trees of a node, and its part in trees that outlive their nodes.
pub(crate) struct Trees {
    me: Weak<Self>,
    peers: Arc<Peers>,
    routing: Arc<Routing>,
    hosting: Arc<Hosting>,
    councils: Councils,
    claims: Claims,
    declarations: declarations::Declarations,
    ended: ended::EndedTrees,
    pub(crate) losses: losses::Losses,
    /// The trees that an actor has named with a spec that differs.
    misnamed: Mutex<BTreeSet<String>>,
    /// The adoptions that their hosts have not answered yet.
    unconfirmed_adoptions: AtomicUsize,
    /// The trees that are giving way to older ones of the same name.
    ending: Mutex<BTreeSet<CouncilId>>,
    /// The names of the trees that have a [`stored_root`] here, each with whether it has a successor.
    stored: Mutex<HashMap<String, bool>>,
    /// The trees that were started or taken over by this node.
    pub(crate) started: Arc<LocalTrees>,
    /// Starts the trees that this node takes over.
    placer: OnceLock<Weak<Placer>>,
}

impl Trees {
    pub(crate) fn new(routing: Arc<Routing>, hosting: Arc<Hosting>) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            peers: routing.peers.clone(),
            routing,
            hosting,
            councils: Councils::default(),
            claims: Claims::default(),
            declarations: declarations::Declarations::default(),
            ended: ended::EndedTrees::default(),
            losses: losses::Losses::default(),
            unconfirmed_adoptions: AtomicUsize::new(0),
            misnamed: Mutex::default(),
            ending: Mutex::default(),
            stored: Mutex::default(),
            started: Arc::default(),
            placer: OnceLock::new(),
        })
    }

    pub(crate) fn start_with(&self, placer: Weak<Placer>) {
        // This is set only once, when the node has begun to listen.
        let _ = self.placer.set(placer);
    }
}

impl PeerEvents for Trees {
    fn changed(&self, _: NodeId) {
        self.councils.candidates_changed();
    }

    fn died(&self, peer: NodeId) {
        self.home_is_dead(peer);
        self.councils_node_is_gone(peer);
    }

    fn fenced(&self) {
        self.report_roots_of_minority();
        self.step_down_all();
    }
}
