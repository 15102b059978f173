//! Immutable objects that are too large for a message: stored once, readable from every node.
//!
//! An object above [`SMALL_BYTES_MAX`] is kept in shared memory, where every process on its host
//! reads it in place. Other nodes pull one copy per host. An object is kept as long as there are
//! references to it: the references of another node count as one lease at the owner, so there is no
//! reference counting across the network. When memory is short, unused objects are moved to disk,
//! and read back on demand.
//!
//! A process actor uses the store of its node: it receives copies of objects, and stores its own
//! there (`child_process`).
//!
//! `catalog` decides what is kept; `segment`, `pool` and `budget` manage memory, `spill` the disk,
//! and `eviction` and `exchange` move objects between the two. `overflow` steps in
//! where eviction cannot help. `put` and `get` are the operations for users.
//! `peers` is the interface to other nodes, and `socket` and `index` share memory between processes of
//! one host.
//!
//! Invariant OJ-1: an object is fetched once, however many callers wait for it, and a caller that
//! stops waiting does not affect the others.

mod budget;
mod catalog;
#[cfg_attr(not(feature = "process"), expect(dead_code, reason = "only child processes need it"))]
mod child_process;
mod content;
mod error;
mod eviction;
mod exchange;
mod get;
mod index;
mod limits;
mod object;
mod overflow;
mod peers;
mod pool;
mod put;
mod segment;
mod socket;
mod spill;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use mobula_actors::id::NodeId;
use mobula_actors::{ActorRef, Engine, SpawnBoxed, wire};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::watch;

use self::budget::Budget;
use self::catalog::{Catalog, Entry};
pub(crate) use self::child_process::StoreMsg;
use self::get::Loading;
use self::index::Index;
use self::pool::Pool;
use self::spill::{OnDisk, Spill};
use mobula_decisions::machine::Time;

pub use self::error::ObjectError;
pub use self::get::Get;
pub use self::limits::{
    LEASE, MEMORY_BYTES_DEFAULT, OBJECT_TIMEOUT_DEFAULT, REPLICAS_MAX, SMALL_BYTES_MAX,
};
pub use self::object::{ObjectId, ObjectRef};
pub use self::put::Put;
#[doc(hidden)]
pub use self::{
    content::{Content, SharedBlock, WriteBuffer},
    index::ForeignIndex,
    object::{Address, HostId},
    peers::Peers,
    segment::Window,
    socket::{Secret, SocketListener, SocketStream, secret},
};

/// How much memory and disk the objects of a node may use.
///
/// # Examples
///
/// ```
/// use mobula::store::StoreConfig;
///
/// // 4 GiB of memory, and up to 100 GiB on disk. Pass it to `NodeBuilder::store`.
/// let config = StoreConfig::default().memory(4 << 30).spill("/var/lib/shop/objects", 100 << 30);
/// # drop(config);
/// ```
#[derive(Clone, Debug, Default)]
#[must_use = "give it to `NodeBuilder::store`"]
pub struct StoreConfig {
    /// Unless the default applies.
    memory_bytes_max: Option<u64>,
    spill: Option<(PathBuf, u64)>,
    is_private: bool,
}

/// The object store of a node. Clones are cheap and share the same store.
///
/// # Examples
///
/// ```
/// use mobula::prelude::*;
/// use mobula::store::Store;
///
/// /// Stores a report, and sends a reference to it instead of the data.
/// struct Reporter;
/// enum ReporterMsg { Report(Reply<ObjectRef>) }
///
/// impl Actor for Reporter {
///     type Args = ();
///     type Msg = ReporterMsg;
///
///     async fn start(_: (), _: &mut Context<Self>) -> Result<Self, Fault> {
///         Ok(Self)
///     }
///
///     async fn handle(&mut self, msg: ReporterMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
///         let ReporterMsg::Report(reply) = msg;
///         let store = Store::of(ctx.engine()).ok_or_else(|| Fault::new("no node"))?;
///         reply.send(store.put(vec![7; 1 << 20]).await?);
///         Ok(())
///     }
/// }
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = Node::local();
/// let reporter = node.spawn(Reporter::spec(())).await?;
/// let report = reporter.call(ReporterMsg::Report).await?;
/// assert_eq!(report.get().await?.len(), 1 << 20);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Store(Arc<Shared>);

struct Shared {
    node: NodeId,
    next: AtomicU64,
    created_at: Instant,
    budget: Arc<Budget>,
    pool: Arc<Pool>,
    /// Only a private store has one, since other nodes map nothing but sealed memory.
    overflow: Option<Arc<Pool>>,
    /// Created when the first other process connects.
    index: OnceLock<Option<Arc<Index>>>,
    state: Mutex<State>,
    spill: Option<Spill>,
    /// The error of the last attempt to write to disk.
    spill_error: watch::Sender<Option<Arc<str>>>,
    runtime: Handle,
    peers: OnceLock<Weak<dyn Peers>>,
    /// The store of the node, if this is a child process.
    parent: OnceLock<ActorRef<StoreMsg>>,
}

struct State {
    catalog: Catalog<Content, Arc<OnDisk>>,
    /// Objects that are being loaded into memory.
    loading: HashMap<ObjectId, Loading>,
}

/// The state of an object on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ObjectInfo {
    /// The object.
    pub id: ObjectId,
    /// Its size.
    pub bytes: u64,
    /// Whether it is in memory here.
    pub in_memory: bool,
    /// Whether it is on disk here.
    pub on_disk: bool,
    /// References to it here, clones not counted.
    pub references: u32,
    /// References to it in messages whose receipt has not been confirmed yet.
    pub on_way: u32,
    /// Other nodes that hold a reference to it.
    pub leases: Vec<NodeId>,
    /// Other nodes that keep a copy for its owner.
    pub copies: Vec<NodeId>,
}

/// The usage of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoreUsage {
    /// Number of known objects, including those of other nodes.
    pub objects: usize,
    /// Memory in use.
    pub memory_bytes: u64,
    /// The memory limit.
    pub memory_bytes_max: u64,
    /// Disk space in use.
    pub disk_bytes: u64,
    /// The limit for disk space.
    pub disk_bytes_max: u64,
}

impl StoreConfig {
    /// Sets the memory limit for objects (default [`MEMORY_BYTES_DEFAULT`], but at most half of what
    /// the host has for the node).
    pub fn memory(mut self, bytes_max: u64) -> Self {
        self.memory_bytes_max = Some(bytes_max);
        self
    }

    /// Adapts the default to a host with this much memory for the node; 0 if that is unknown.
    #[doc(hidden)]
    pub fn on_host(mut self, memory_bytes: u64) -> Self {
        if self.memory_bytes_max.is_none() && memory_bytes > 0 {
            self.memory_bytes_max = Some(MEMORY_BYTES_DEFAULT.min(memory_bytes / 2));
        }
        self
    }

    #[doc(hidden)]
    pub fn memory_bytes_max(&self) -> u64 {
        self.memory_bytes_max.unwrap_or(MEMORY_BYTES_DEFAULT)
    }

    /// Moves unused objects to files in `dir` when memory is short, at most `bytes_max` bytes.
    /// Without a directory, a `put` that does not fit waits, and fails if no memory becomes free in
    /// time.
    pub fn spill(mut self, dir: impl Into<PathBuf>, bytes_max: u64) -> Self {
        self.spill = Some((dir.into(), bytes_max));
        self
    }

    /// Disables sharing memory with other nodes on this host: objects are transferred as between
    /// hosts.
    pub fn private(mut self) -> Self {
        self.is_private = true;
        self
    }

    #[doc(hidden)]
    pub fn is_private(&self) -> bool {
        self.is_private
    }
}

impl Store {
    /// Creates the store of `node`, which runs its work on `runtime`.
    ///
    /// # Errors
    /// The directory for spilled objects is not writable.
    #[doc(hidden)]
    pub fn new(node: NodeId, config: &StoreConfig, runtime: Handle) -> io::Result<Self> {
        let spill = config.spill.as_ref().map(|(dir, bytes_max)| Spill::new(dir, *bytes_max));
        Ok(Self::with(node, config, spill.transpose()?, runtime))
    }

    /// Creates a store without a disk directory.
    #[doc(hidden)]
    pub fn in_memory(node: NodeId, runtime: Handle) -> Self {
        Self::with(node, &StoreConfig::default(), None, runtime)
    }

    fn with(node: NodeId, config: &StoreConfig, spill: Option<Spill>, runtime: Handle) -> Self {
        let budget = Arc::new(Budget::new(config.memory_bytes_max()));
        let shared = Arc::new(Shared {
            node,
            next: AtomicU64::new(1),
            created_at: Instant::now(),
            budget: budget.clone(),
            pool: Arc::default(),
            overflow: spill.clone().filter(|_| config.is_private).map(Pool::on_disk).map(Arc::new),
            state: Mutex::new(State { catalog: Catalog::new(node), loading: HashMap::new() }),
            spill,
            spill_error: watch::Sender::new(None),
            runtime,
            index: OnceLock::new(),
            peers: OnceLock::new(),
            parent: OnceLock::new(),
        });
        shared.runtime.spawn_boxed(eviction::evict_under_pressure(budget, Arc::downgrade(&shared)));
        Self(shared)
    }

    /// Makes it the store of an engine's node.
    #[doc(hidden)]
    pub fn serve(&self, engine: &Engine) {
        let _ = engine.attached::<OnceLock<Self>>().set(self.clone());
    }

    /// The store of the node that an engine belongs to. Actors use `Store::of(ctx.engine())`. A
    /// process actor stores objects on its node, and [`objects`](Self::objects) lists none there.
    #[must_use]
    pub fn of(engine: &Engine) -> Option<Self> {
        engine.attached::<OnceLock<Self>>().get().cloned()
    }

    /// All objects that are kept on this node or referenced from it, in the order of their IDs.
    #[must_use]
    pub fn objects(&self) -> Vec<ObjectInfo> {
        self.state().catalog.iter().map(info).collect()
    }

    /// The current usage.
    #[must_use]
    pub fn usage(&self) -> StoreUsage {
        let spill = self.0.spill.as_ref();
        StoreUsage {
            objects: self.state().catalog.iter().count(),
            memory_bytes: self.0.budget.used(),
            memory_bytes_max: self.0.budget.bytes_max(),
            disk_bytes: spill.map_or(0, Spill::used),
            disk_bytes_max: spill.map_or(0, Spill::bytes_max),
        }
    }

    /// Registers a reference that arrived in a message.
    pub(super) fn received(&self, address: Address) -> ObjectRef {
        let (from, owner) = (wire::sender(), address.id.owner);
        let object = self.hold(address);
        if from == Some(self.0.node) {
            // It is still referenced, so this does not remove it.
            drop(self.state().catalog.arrived(object.id(), 1));
        }
        if let Some(peers) = self.peers().filter(|_| owner != self.0.node) {
            peers.received(object.address(), from == Some(owner));
        }
        object
    }

    /// Creates a counted reference.
    #[doc(hidden)]
    pub fn hold(&self, address: Address) -> ObjectRef {
        self.state().catalog.hold(&address);
        ObjectRef::held(self.clone(), address)
    }

    /// Notes that a reference was encoded into a message. If the message then waits for long, the object
    /// is kept again when it leaves, since the first lease may end before it arrives.
    pub(super) fn encoded(&self, id: ObjectId) {
        self.sent(id);
        let (store, encoded_at) = (self.clone(), tokio::time::Instant::now());
        wire::when_sent(move || {
            if encoded_at.elapsed() > LEASE / 3 {
                store.sent(id);
            }
        });
        let store = self.clone();
        wire::when_withdrawn(move || {
            // After a lease the count has been reset, and is that of other messages.
            if encoded_at.elapsed() < LEASE {
                let ended = store.state().catalog.arrived(id, 1);
                store.ended(ended);
            }
        });
    }

    /// Keeps an object until the receiver of a reference confirms it, or for one lease.
    fn sent(&self, id: ObjectId) {
        let until = self.now().after(LEASE);
        let mut state = self.state();
        state.catalog.sent(id, until);
        if let Some(Some(index)) = self.0.index.get().filter(|_| id.owner == self.0.node)
            && let Some(Entry { content: Some(Content::Large(block)), .. }) = state.catalog.get(id)
        {
            block.add_to(index, id.number);
        }
    }

    /// Notes that a reference was dropped, with all its clones.
    pub(super) fn release(&self, id: ObjectId) {
        let ended = self.state().catalog.release(id);
        self.ended(ended);
    }

    /// Removes objects that are no longer referenced.
    fn ended(&self, entries: impl IntoIterator<Item = Entry<Content, Arc<OnDisk>>>) {
        for entry in entries {
            let Entry { address, content, disk, .. } = entry;
            drop(content);
            if disk.is_some() {
                // The file system can take a while.
                self.0.runtime.spawn_blocking(move || drop(disk));
            }
            if address.id.owner != self.0.node || !address.copies.is_empty() {
                self.peers().into_iter().for_each(|peers| peers.release(&address));
            }
        }
    }

    fn peers(&self) -> Option<Arc<dyn Peers>> {
        self.0.peers.get().and_then(Weak::upgrade)
    }

    fn next_id(&self) -> ObjectId {
        ObjectId { owner: self.0.node, number: self.0.next.fetch_add(1, Ordering::Relaxed) }
    }

    fn now(&self) -> Time {
        Time::default().after(self.0.created_at.elapsed())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }
}

fn info(entry: &Entry<Content, Arc<OnDisk>>) -> ObjectInfo {
    ObjectInfo {
        id: entry.address.id,
        bytes: entry.address.bytes,
        in_memory: entry.content.is_some(),
        on_disk: entry.disk.is_some(),
        references: entry.held,
        on_way: entry.on_way,
        leases: entry.leases.keys().copied().collect(),
        copies: entry.address.copies.clone(),
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        // Ends the eviction task.
        self.budget.pressure.notify_one();
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Store({:?})", self.usage())
    }
}
