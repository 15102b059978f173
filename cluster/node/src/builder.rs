//! Builds a node that joins a cluster.

mod peer_to_peer;
pub(crate) mod rehearsal;

use std::any::Any;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::NodeId;
use mobula_actors::spawner::Hosted;
use mobula_actors::{Engine, Kind, SpawnError};
use tokio::runtime::Handle;

use crate::cluster::{Cluster, Foundation};
use crate::error::NodeError;
use crate::extension::Extensions;
use crate::hosting::Offer;
use crate::keys::KindList;
use crate::members::boot::{next_boot, unix_ms};
use crate::members::joining::JOIN_TIMEOUT_DEFAULT;
use crate::members::member::VISITOR_LABEL;
use crate::members::membership::Membership;
use crate::members::peers::origin_of;
use crate::members::retirement::RETIRE_AFTER_DEFAULT;
use crate::members::seeds::{Seeds, with_ip};
use crate::objects::shared_memory::SharedMemory;
use crate::programs::Programs;
use crate::routing::inbound::NetworkHandler;
use crate::routing::shapes::SHAPES;
use crate::running::assemble;
use crate::{Node, System};
use mobula_decisions::gossip::{Config, FULL_MESH_LABEL, SPEAKERS};
use mobula_decisions::placement::{Capacity, Device, host};
use mobula_net::{self, Allowlist, Identity, Limits, Net, NetConfig};
use mobula_resources::store::{Store, StoreConfig};

/// Configures a node that joins a cluster.
#[derive(Debug, Default)]
#[must_use = "a node is started by `start`"]
pub struct NodeBuilder {
    pub(crate) listen: Option<String>,
    announce: Option<String>,
    relay: bool,
    relayed: bool,
    mdns: bool,
    gateway: Option<std::net::SocketAddr>,
    seeds: Vec<String>,
    seeds_are_spares: bool,
    join_timeout: Option<Duration>,
    retire_after: Option<Duration>,
    identity: Option<Identity>,
    identity_file: Option<PathBuf>,
    members: Option<mobula_net::Membership>,
    members_file: Option<PathBuf>,
    certificate_file: Option<PathBuf>,
    grant_file: Option<PathBuf>,
    revocations_file: Option<PathBuf>,
    pub(crate) kinds: Vec<Hosted>,
    pub(crate) programs: Programs,
    provided: Vec<Arc<dyn Any + Send + Sync>>,
    labels: Vec<String>,
    /// The labels of the kinds whose keys this node hosts.
    pub(crate) key_labels: Vec<String>,
    capacity: Option<Capacity>,
    devices: Vec<Device>,
    nodes_on_host: u32,
    store: StoreConfig,
    limits: Limits,
    gossip: Config,
    network: Option<Handle>,
    /// Whether the node's own tasks run beside the actors, and not on a thread of their own.
    pub(crate) shares_runtime: bool,
    #[cfg(feature = "simulation")]
    pub(crate) memory_network: Option<mobula_net::MemoryNetwork>,
    pub(crate) extensions: Extensions,
    pub(crate) on_fenced: Option<crate::OnFenced>,
    pub(crate) preparations: Vec<Box<dyn Prepare>>,
}

impl NodeBuilder {
    /// Listens on `address`, such as `10.0.0.7:7000`, `shop-1:7000` or `/ip4/10.0.0.7/tcp/7000`;
    /// port 0 selects a free port. A node
    /// that does not listen can join a cluster, but no node can join through it. Listening beyond
    /// the node's own host requires an identity, and a certificate or members.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// Announces `address`, such as `shop-1.example:7000` or `/ip4/203.0.113.7/tcp/7000`, to other nodes as the one to dial.
    /// This is needed if it differs from the address on which the node listens, as behind a
    /// forwarded port or in a container.
    pub fn announce(mut self, address: impl Into<String>) -> Self {
        self.announce = Some(address.into());
        self
    }

    /// Joins the cluster of these nodes, given as `shop-1:7000` or as [`Node::addresses`] reports
    /// them (`/ip4/…/tcp/…/p2p/…`). The node tries them until it has met one, and again when it
    /// knows no other node. Only members are accepted, whichever node answers at the address.
    ///
    /// Until it has joined, the node starts no tree on the cluster and serves no key, for at most its
    /// [`join_timeout`](Self::join_timeout). All nodes can have the same seeds: the first of them then begins
    /// the cluster if it finds no other one within 3 s.
    pub fn join<S: Into<String>>(mut self, seeds: impl IntoIterator<Item = S>) -> Self {
        self.seeds.extend(seeds.into_iter().map(Into::into));
        self
    }

    /// Sets how long the node waits for its [seeds](Self::join) before it logs a warning and goes on alone
    /// (default 60 s). With `Duration::MAX`, it never does.
    pub fn join_timeout(mut self, timeout: Duration) -> Self {
        self.join_timeout = Some(timeout);
        self
    }

    /// Sets how long a dead member counts against the [majority](Node::majority) before it is retired, if most
    /// members confirm its death (default 20 s). A node that stops cuts this time short. With `Duration::MAX`, only
    /// [`Node::retire`] retires members. Give all nodes the same time.
    pub fn retire_after(mut self, time: Duration) -> Self {
        self.retire_after = Some(time);
        self
    }

    /// Reads the node's secret key from a file that only its owner can read; the file is created if
    /// it does not exist. Without an identity file, the key lasts only as long as the node.
    pub fn key_file(mut self, file: impl AsRef<Path>) -> Self {
        self.identity_file = Some(file.as_ref().to_owned());
        self
    }

    /// Uses this secret key.
    pub fn key(mut self, identity: Identity) -> Self {
        self.identity = Some(identity);
        self
    }

    /// Reads the keys of the members from a file with one key per line. Frames from other peers are
    /// never decoded.
    pub fn allowlist_file(mut self, file: impl AsRef<Path>) -> Self {
        self.members_file = Some(file.as_ref().to_owned());
        self
    }

    /// Presents the certificate in this file, which `mobula admit` has issued for this node's key,
    /// and admits every peer that presents a certificate of the same cluster.
    pub fn certificate(mut self, file: impl AsRef<Path>) -> Self {
        self.certificate_file = Some(file.as_ref().to_owned());
        self
    }

    /// Presents the grant in this file, which `mobula grant` has issued for this node's key. The
    /// grant permits the node to request more from other nodes than its certificate does.
    pub fn grant(mut self, file: impl AsRef<Path>) -> Self {
        self.grant_file = Some(file.as_ref().to_owned());
        self
    }

    /// Closes the connections of peers that this file, written by `mobula revoke`, revokes. The
    /// file does not have to exist yet. It is read again when it changes, and overwritten when
    /// another member has a newer one.
    pub fn revocations(mut self, file: impl AsRef<Path>) -> Self {
        self.revocations_file = Some(file.as_ref().to_owned());
        self
    }

    /// Admits only these members, given as an allowlist or a membership.
    pub fn members(mut self, members: impl Into<mobula_net::Membership>) -> Self {
        self.members = Some(members.into());
        self
    }

    /// Allows other nodes to start actors of this kind here.
    pub fn host<A: Kind>(mut self) -> Self {
        self.kinds.push(Hosted::of::<A>());
        self
    }

    /// Gives every actor on this node a value, such as a pool of connections or a setting, which it gets by its type
    /// from [`Context::provided`](mobula_actors::Context::provided). The value is there before the first actor starts,
    /// and is never stored or sent. It replaces an earlier value of the same type.
    ///
    /// # Examples
    /// ```
    /// # use mobula_actors::{Actor, Context, Fault};
    /// # use mobula_node::Node;
    /// struct Tax { percent: u64 }
    ///
    /// let builder = Node::builder().provide(Tax { percent: 19 });
    ///
    /// fn with_tax(net: u64, ctx: &Context<impl Actor>) -> Result<u64, Fault> {
    ///     Ok(net + net * ctx.provided::<Tax>()?.percent / 100)
    /// }
    /// ```
    pub fn provide<T: Send + Sync + 'static>(mut self, value: T) -> Self {
        self.provided.push(Arc::new(value));
        self
    }

    /// Adds a label, which demands can require, prefer or exclude.
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.labels.push(label.into());
        self
    }

    /// Makes the node a visitor: a member that comes and goes, such as the node of a script.
    ///
    /// The cluster does not rely on a visitor. It stores no names, trees or copies of objects for
    /// others, and does not count towards a majority. The other nodes must know this method, so
    /// upgrade them first.
    pub fn visitor(self) -> Self {
        self.label(VISITOR_LABEL)
    }

    /// Offers this capacity instead of that of the host or its cgroup, which is offered without the
    /// memory for objects.
    pub fn capacity(mut self, capacity: Capacity) -> Self {
        self.capacity = Some(capacity);
        self
    }

    /// Adds a device to the capacity of the node: `Device::cpu(4 << 30)` for 4 GiB of main memory
    /// and the processor, `Device::whole(80 << 30)` for a GPU. Devices are not divided among the
    /// nodes of a host. They are numbered in the order in which they are added.
    pub fn device(mut self, device: Device) -> Self {
        self.devices.push(device);
        self
    }

    /// Declares that this many nodes share the host; each of them offers an equal part of it.
    pub fn nodes_on_host(mut self, nodes: u32) -> Self {
        self.nodes_on_host = nodes;
        self
    }

    /// Configures the object store, for example its capacity.
    pub fn store(mut self, store: StoreConfig) -> Self {
        self.store = store;
        self
    }

    /// Replaces the default limits of the network.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Sets the size up to which all nodes are connected with each other (default 128; less than 3 counts
    /// as 3). In a larger cluster, connections are opened on demand. All members use the smallest
    /// number that a living member was given. It takes the place of one of this node's 32 labels.
    pub fn full_mesh_up_to(mut self, nodes: usize) -> Self {
        self.gossip.section_members_max = nodes.max(SPEAKERS);
        self.labels.retain(|label| !label.starts_with(FULL_MESH_LABEL));
        self.label(format!("{FULL_MESH_LABEL}{nodes}"))
    }

    /// Runs all connections on this runtime. By default, heartbeats have a thread of their own, and
    /// frequent calls are read and written on the runtime of the actors.
    ///
    /// With `Handle::current()`, the node depends on its actors yielding: if handlers block every thread
    /// for seconds, the other nodes declare it dead.
    pub fn network_on(mut self, runtime: Handle) -> Self {
        self.network = Some(runtime);
        self
    }

    /// Starts the node. It is alive when this returns; connections to other nodes follow as they
    /// are found.
    ///
    /// # Errors
    /// Returns a [`NodeError`]; nothing is left of the node.
    ///
    /// # Panics
    /// Panics outside a tokio runtime, like `tokio::spawn`.
    pub async fn start(self) -> Result<Node, NodeError> {
        self.start_boxed().await
    }

    /// An `async fn` is compiled again in every crate that awaits it, with all the generic code that
    /// it reaches: here libp2p and the actors of all modules. A boxed future is compiled once.
    #[inline(never)]
    fn start_boxed(self) -> BoxFuture<'static, Result<Node, NodeError>> {
        Box::pin(async move { self.unless_rehearsing().await?.start_node().await })
    }

    async fn start_node(mut self) -> Result<Node, NodeError> {
        self.seeds.extend(self.inherited_seeds());
        let seeds = self.take_seeds()?;
        for address in [&mut self.listen, &mut self.announce].into_iter().flatten() {
            *address = with_ip(std::mem::take(address)).await;
        }
        self.listen = self.listen.take().map(|it| self.with_inherited_port(&it).unwrap_or(it));
        let boot = next_boot(self.identity_file.as_deref(), unix_ms().max(self.boot_min()));
        let mut config = self.take_config(boot)?;
        config.listen = self.listen.clone();
        config.announce = self.announce.clone();
        (config.relay, config.relayed, config.mdns) = (self.relay, self.relayed, self.mdns);
        config.features = SHAPES;
        config.actors = self.network.is_none().then(Handle::current);
        let id = NodeId { key: config.identity.peer_key(), boot: config.boot };
        let runtime = if self.shares_runtime { System(None) } else { System::start()? };
        let engine = Engine::new(origin_of(id), Handle::current());
        let system =
            runtime.handle().map_or_else(|| engine.clone(), |handle| engine.beside(handle));
        self.programs.attach(&engine);
        engine.provide(std::mem::take(&mut self.provided));
        let cluster = Cluster::new(self.foundation(id, &engine, &system, seeds)?);
        cluster.receive()?;
        for preparation in &self.preparations {
            preparation.prepare(&engine, id).await?;
        }

        let door = Arc::new(NetworkHandler::new(&cluster.routing, &cluster.objects));
        let network = self.network.as_ref().unwrap_or_else(|| system.runtime());
        let starting = network.spawn(Net::start(config, door));
        let net = match starting.await {
            Ok(started) => started?,
            Err(failed) => return Err(NodeError::System(std::io::Error::other(failed))),
        };
        let join_timeout = self.join_timeout.unwrap_or(JOIN_TIMEOUT_DEFAULT);
        let node = assemble(cluster, net, engine, system, runtime, &self.limits, join_timeout);
        node.await_verdict(self.on_fenced);
        if let Err((service, why)) = self.extensions.start(&node).await {
            node.stop().await;
            return Err(NodeError::Start { service, why });
        }
        Ok(node)
    }

    /// Announces that the cluster can get nodes with this capacity and these labels.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    pub fn may_grow_by(self, capacity: &Capacity, labels: &[String]) -> Self {
        self.label(crate::placing::growth::label(capacity, labels))
    }

    /// Says that the seeds usually do not run, so that work with `OnPartition::Wait` does not need them.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    pub fn seeds_are_spares(mut self) -> Self {
        self.seeds_are_spares = true;
        self
    }

    pub(crate) fn take_seeds(&mut self) -> Result<Seeds, NodeError> {
        let mut seeds = Seeds::parse(&std::mem::take(&mut self.seeds))?;
        seeds.are_spares = self.seeds_are_spares;
        Ok(seeds)
    }

    /// The network configuration that every peer needs, whether it is a node or an observer.
    pub(crate) fn take_config(&mut self, boot: u64) -> Result<NetConfig, NodeError> {
        let mut config = NetConfig::new(self.take_identity()?, boot, self.take_members()?);
        config.limits = self.limits.clone();
        config.gateway = self.gateway;
        #[cfg(feature = "simulation")]
        config.memory_network.clone_from(&self.memory_network);
        Ok(config)
    }

    pub(crate) fn foundation(
        &self,
        id: NodeId,
        engine: &Engine,
        system: &Engine,
        seeds: Seeds,
    ) -> Result<Foundation, NodeError> {
        let bundle = Hosted::of::<crate::placing::reservation::bundle::Bundle>();
        let mut kinds = HashMap::from([(bundle.kind, bundle)]);
        for hosted in &self.kinds {
            if kinds.insert(hosted.kind, hosted.clone()).is_some() {
                return Err(NodeError::Kind(hosted.kind));
            }
        }
        let mut labels = self.labels.clone();
        let list = KindList::split(&mut labels, &self.key_labels)?;
        let (mut total, store) = self.resources(host::detect);
        let store = Store::new(id, &store, system.runtime().clone());
        let store = store.map_err(NodeError::Spill)?;
        store.serve(engine);
        total.devices.extend(&self.devices);
        let retire_after = self.retire_after.unwrap_or(RETIRE_AFTER_DEFAULT);
        Ok(Foundation {
            id,
            engine: engine.clone(),
            system: system.clone(),
            offer: Offer { total, kinds, labels },
            list,
            membership: Membership::new(id, seeds, self.gossip.clone(), &self.labels, retire_after),
            store,
            shared_memory: SharedMemory::new(!self.store.is_private()),
            extensions: Arc::new(self.extensions.clone()),
            message_bytes_max: self.limits.message_bytes_max,
        })
    }

    /// What this node offers, and the configuration of its object store. The memory of the store is not
    /// offered to actors, unless the capacity was stated.
    fn resources(&self, detect: impl FnOnce() -> Capacity) -> (Capacity, StoreConfig) {
        let (nodes, store) = (self.nodes_on_host.max(1), self.store.clone());
        if let Some(stated) = &self.capacity {
            return (stated.share(nodes), store);
        }
        let mut total = detect().share(nodes);
        let store = store.on_host(total.memory_bytes);
        total.memory_bytes = total.memory_bytes.saturating_sub(store.memory_bytes_max());
        (total, store)
    }

    fn take_identity(&mut self) -> Result<Identity, NodeError> {
        if let Some(identity) = self.identity.take() {
            return Ok(identity);
        }
        let Some(file) = &self.identity_file else {
            return match self.listen.as_ref().filter(|address| !mobula_net::is_loopback(address)) {
                Some(address) => Err(NodeError::Nameless { address: address.clone() }),
                None => Ok(Identity::generate()),
            };
        };
        if !file.exists() {
            let identity = Identity::generate();
            identity.save(file)?;
            return Ok(identity);
        }
        Ok(Identity::load(file)?)
    }

    fn take_members(&mut self) -> Result<mobula_net::Membership, NodeError> {
        let members = match (self.members.take(), &self.certificate_file, &self.members_file) {
            (Some(members), _, _) => members,
            (None, Some(file), _) => mobula_net::Membership::certificate(file)?,
            (None, None, Some(file)) => mobula_net::Membership::allowlist(file)?,
            (None, None, None) => Allowlist::new().into(),
        };
        let members = match &self.grant_file {
            Some(file) => members.grant(file)?,
            None => members,
        };
        Ok(match &self.revocations_file {
            Some(file) => members.revocations(file)?,
            None => members,
        })
    }
}

/// Work that must be done before other nodes can connect, such as exporting a well-known actor.
pub trait Prepare: std::fmt::Debug + Send + Sync + 'static {
    /// Does the work. An error prevents the start of the node.
    fn prepare<'a>(
        &'a self,
        engine: &'a Engine,
        node: NodeId,
    ) -> BoxFuture<'a, Result<(), SpawnError>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_of_the_object_store_is_not_offered_to_actors() {
        const GIB: u64 = 1 << 30;
        let host = |bytes| Capacity { memory_bytes: bytes, ..Capacity::default() };
        let offered = |builder: &NodeBuilder, bytes| {
            let (total, store) = builder.resources(|| host(bytes));
            (total.memory_bytes, store.memory_bytes_max())
        };
        let plain = Node::builder();
        assert_eq!(offered(&plain, 8 * GIB), (7 * GIB, GIB));
        assert_eq!(offered(&plain, GIB), (GIB / 2, GIB / 2), "objects get no more than half");
        let large = Node::builder().store(StoreConfig::default().memory(6 * GIB));
        assert_eq!(offered(&large, 8 * GIB), (2 * GIB, 6 * GIB));
        assert_eq!(offered(&large.nodes_on_host(2), 16 * GIB), (2 * GIB, 6 * GIB));
        let stated = Node::builder().capacity(host(3 * GIB));
        assert_eq!(offered(&stated, 8 * GIB), (3 * GIB, GIB));
    }
}
