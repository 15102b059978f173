//! The modules of a node that is part of a cluster, and the connections between them.

use std::fmt;
use std::sync::{Arc, Weak};

use mobula_actors::id::NodeId;
use mobula_actors::{Engine, SpawnError};

use crate::extension::Extensions;
use crate::groups::exchange::Groups;
use crate::groups::protocol::GroupMsg;
use crate::hosting::protocol::HostingMsg;
use crate::hosting::{Hosting, Offer};
use crate::keys::{KindList, KindLists};
use crate::members::membership::Membership;
use crate::members::peer_events::PeerEvents;
use crate::members::peers::Changes;
use crate::members::peers::Peers;
use crate::members::protocol::MemberMsg;
use crate::members::revocations::{RevocationMsg, RevocationSync};
use crate::monitors::Monitors;
use crate::monitors::protocol::MonitorMsg;
use crate::names::protocol::NameMsg;
use crate::names::state::Names;
use crate::objects::Objects;
use crate::objects::protocol::ObjectMsg;
use crate::objects::shared_memory::SharedMemory;
use crate::observe::status::StatusQuery;
use crate::placing::queue::WaitingDemand;
use crate::routing::Routing;
use crate::routing::protocol::RoutingMsg;
use crate::topics::Topics;
use crate::trees::Trees;
use crate::trees::protocol::TreeMsg;
use mobula_resources::store::Store;

/// The modules. Each owns its state; the `Arc` fields of a module show which modules it is built
/// on.
pub(crate) struct Cluster {
    pub(crate) peers: Arc<Peers>,
    pub(crate) revocations: Arc<RevocationSync>,
    pub(crate) routing: Arc<Routing>,
    pub(crate) monitors: Arc<Monitors>,
    pub(crate) names: Arc<Names>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) topics: Arc<Topics>,
    pub(crate) lists: Arc<KindLists>,
    pub(crate) objects: Arc<Objects>,
    pub(crate) hosting: Arc<Hosting>,
    pub(crate) trees: Arc<Trees>,
    pub(crate) pending: Arc<WaitingDemand>,
    pub(crate) extensions: Arc<Extensions>,
}

/// The parts of a node that exist before its network.
pub(crate) struct Foundation {
    pub(crate) id: NodeId,
    pub(crate) engine: Engine,
    pub(crate) system: Engine,
    pub(crate) offer: Offer,
    pub(crate) list: Option<KindList>,
    pub(crate) membership: Membership,
    pub(crate) store: Store,
    pub(crate) shared_memory: SharedMemory,
    pub(crate) extensions: Arc<Extensions>,
    pub(crate) message_bytes_max: usize,
}

impl Cluster {
    pub(crate) fn new(parts: Foundation) -> Arc<Self> {
        let Foundation { id, engine, system, offer, list, membership, .. } = parts;
        let Foundation { store, shared_memory, extensions, message_bytes_max, .. } = parts;
        let changes = Arc::<Changes>::default();
        let peers = Arc::new(Peers::new(id, engine, system, membership, changes.clone()));
        let routing = Routing::new(peers.clone(), changes, message_bytes_max);
        let hosting = Hosting::new(routing.clone(), offer);
        let groups = Groups::new(routing.clone());
        let cluster = Self {
            revocations: Arc::new(RevocationSync::new(peers.clone())),
            monitors: Monitors::new(routing.clone()),
            names: Names::new(peers.clone()),
            topics: Topics::in_cluster(groups.clone(), message_bytes_max),
            groups,
            lists: KindLists::new(peers.clone(), list),
            objects: Objects::new(peers.clone(), store, shared_memory),
            trees: Trees::new(routing.clone(), hosting.clone()),
            pending: Arc::new(WaitingDemand::new(peers.clone())),
            extensions,
            peers,
            routing,
            hosting,
        };
        cluster.connect_modules();
        Arc::new(cluster)
    }

    /// Gives modules weak references to the modules that are built on them.
    fn connect_modules(&self) {
        self.routing.watch_with(Arc::downgrade(&self.monitors));
        self.routing.host_with(Arc::downgrade(&self.hosting) as Weak<_>);
        self.hosting.groups.get_or_init(|| Arc::downgrade(&self.groups));
        self.hosting.topics.get_or_init(|| Arc::downgrade(&self.topics));
        self.hosting.leave_orphans_to(Arc::downgrade(&self.trees));
        self.peers.serve(Arc::downgrade(&self.routing) as Weak<_>, self.listeners());
    }

    /// The modules that are notified of events at peers, in this order (PV-1).
    fn listeners(&self) -> Vec<Weak<dyn PeerEvents>> {
        fn weak<T: PeerEvents + 'static>(module: &Arc<T>) -> Weak<dyn PeerEvents> {
            Arc::downgrade(module) as Weak<_>
        }
        vec![
            // First, no more messages are sent to a dead node, and pending calls to it fail.
            weak(&self.routing),
            weak(&self.revocations),
            // Then monitors fire, here and on other nodes.
            weak(&self.monitors),
            // The names, group members and object references of the node end with it.
            weak(&self.names),
            weak(&self.groups),
            weak(&self.objects),
            weak(&self.lists),
            // Last, the actors that ran there are started elsewhere, and services adapt.
            weak(&self.hosting),
            weak(&self.trees),
            weak(&self.routing.children),
            weak(&self.extensions),
        ]
    }

    /// Starts the actors that receive the protocols of all modules.
    pub(crate) fn receive(self: &Arc<Self>) -> Result<(), SpawnError> {
        self.peers.receive::<RoutingMsg>(&self.routing)?;
        self.peers.receive::<MemberMsg>(&self.peers)?;
        self.peers.receive::<HostingMsg>(&self.hosting)?;
        self.peers.receive::<MonitorMsg>(&self.monitors)?;
        self.peers.receive::<NameMsg>(&self.names)?;
        self.peers.receive::<GroupMsg>(&self.groups)?;
        self.peers.receive::<TreeMsg>(&self.trees)?;
        self.peers.receive::<ObjectMsg>(&self.objects)?;
        self.peers.receive::<RevocationMsg>(&self.revocations)?;
        self.peers.receive::<StatusQuery>(self)?;
        self.topics.receive()?;
        self.extensions.receive(&self.peers)
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cluster({})", self.peers.id)
    }
}
