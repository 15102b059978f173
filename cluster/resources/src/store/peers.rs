//! The interface between the stores of different nodes.

use std::ops::RangeBounds;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::NodeId;

use super::index::Index;
use super::object::{Address, HostId, ObjectId};
use super::{Content, LEASE, ObjectError, ObjectRef, SharedBlock, Store};

/// The operations that a store needs from other nodes. Only those that return a future may wait.
pub trait Peers: Send + Sync {
    /// A reference to an object of another node arrived; `from_owner` tells whether the owner sent
    /// it.
    fn received(&self, object: &Address, from_owner: bool);

    /// An object that other nodes keep is no longer referenced here.
    fn release(&self, object: &Address);

    /// Maps an object from the memory of its owner, if that is possible without waiting.
    fn map_now(&self, _object: &Address) -> Option<Content> {
        None
    }

    /// Fetches an object from one of the nodes that keep it.
    fn bring(self: Arc<Self>, object: Address) -> BoxFuture<'static, Result<Content, ObjectError>>;

    /// Copies an object to this many other nodes. Returns the nodes that have a copy, and the
    /// reason if there are fewer.
    fn copy(
        self: Arc<Self>,
        object: Address,
        copies: usize,
    ) -> BoxFuture<'static, (Vec<NodeId>, Option<String>)>;
}

/// Requests from other nodes.
impl Store {
    /// Connects the store to the other nodes. Only the first call has an effect.
    #[doc(hidden)]
    pub fn connect(&self, peers: Weak<dyn Peers>) {
        // A store belongs to one node.
        let _ = self.0.peers.set(peers);
    }

    /// `holder` holds an object here from now on, and `arrived` references to it have arrived there.
    #[doc(hidden)]
    pub fn lease(&self, id: ObjectId, holder: NodeId, arrived: u32) {
        let until = self.now().after(LEASE);
        let mut state = self.state();
        if state.catalog.lease(id, holder, until) {
            // It is held, so this cannot be its end.
            drop(state.catalog.arrived(id, arrived));
        }
    }

    /// `holder` does not hold it, or not any more.
    #[doc(hidden)]
    pub fn end_lease(&self, id: ObjectId, holder: NodeId, arrived: u32) {
        let mut state = self.state();
        let ended =
            state.catalog.end_lease(id, holder).or_else(|| state.catalog.arrived(id, arrived));
        drop(state);
        self.ended(ended);
    }

    /// Ends the leases that have run out, and those of a node that is `gone`.
    #[doc(hidden)]
    pub fn expire(&self, gone: Option<NodeId>) {
        let now = self.now();
        let ended = self.state().catalog.expire(now, gone);
        self.ended(ended);
        self.unmapped(..);
    }

    /// Keeps a copy of another node's object for that node.
    #[doc(hidden)]
    pub fn keep_copy(&self, address: Address) -> ObjectRef {
        let id = address.id;
        let copy = self.hold(address);
        self.state().catalog.keep(id);
        self.lease(id, id.owner, 0);
        copy
    }

    /// Copies whose keepers are all dead stay from now on.
    #[doc(hidden)]
    pub fn find_last_copies(&self, lives: impl Fn(NodeId) -> bool) {
        self.state().catalog.find_last_copies(lives);
    }

    /// Whether this node holds an object, not only keeps it for others.
    #[doc(hidden)]
    pub fn is_held(&self, id: ObjectId) -> bool {
        self.state().catalog.is_held(id)
    }

    /// The address of an object that is known here.
    #[doc(hidden)]
    pub fn address(&self, id: ObjectId) -> Option<Address> {
        self.state().catalog.get(id).map(|entry| entry.address.clone())
    }

    /// Waits for the end of a load that is in progress, and returns whether the object is in memory.
    #[doc(hidden)]
    pub async fn is_loaded(&self, id: ObjectId) -> bool {
        let loading = self.state().loading.get(&id).cloned();
        if let Some(mut loading) = loading {
            // The catalog has the outcome.
            drop(loading.wait_for(Option::is_some).await);
        }
        self.state().catalog.get(id).is_some_and(|entry| entry.content.is_some())
    }

    /// The objects that this node holds at other nodes.
    #[doc(hidden)]
    pub fn held_elsewhere(&self) -> Vec<Address> {
        let state = self.state();
        let objects = state.catalog.iter().map(|entry| &entry.address);
        let elsewhere =
            |object: &&Address| object.id.owner != self.0.node || !object.copies.is_empty();
        objects
            .filter(elsewhere)
            .filter(|object| state.catalog.is_held(object.id))
            .cloned()
            .collect()
    }

    /// The node that fetches an object for a host, unless that is `by`: see `Catalog::puller`.
    #[doc(hidden)]
    pub fn puller(&self, id: ObjectId, host: HostId, by: NodeId) -> Option<NodeId> {
        self.lease(id, by, 0);
        self.state().catalog.puller(id, host, by)
    }

    /// Shows a large object to another process, as soon as it is in memory.
    #[doc(hidden)]
    pub async fn lend(&self, id: ObjectId) -> Option<SharedBlock> {
        let address = self.state().catalog.get(id)?.address.clone();
        let object = self.hold(address);
        // With a view of it, it does not leave memory.
        let _view = object.get().await.ok()?;
        match self.state().catalog.touch(id)?.content.as_ref()? {
            Content::Large(block) => Some(SharedBlock::new(block.clone())),
            Content::Small(..) | Content::External(_) => None,
        }
    }

    /// The index in which another process finds the objects whose references are sent from now on.
    #[doc(hidden)]
    pub fn share_index(&self) -> Option<OwnedFd> {
        self.0.index.get_or_init(|| Index::new(self.0.pool.clone())).as_ref()?.share().ok()
    }

    /// Another process may have unmapped the objects with these numbers, which it had found in the index.
    #[doc(hidden)]
    pub fn unmapped(&self, numbers: impl RangeBounds<u64>) {
        if let Some(Some(index)) = self.0.index.get() {
            index.release(numbers);
            self.0.budget.eased();
        }
    }

    /// The bytes of an object that is here, for another node.
    #[doc(hidden)]
    pub async fn read(&self, id: ObjectId) -> Result<Bytes, ObjectError> {
        let address = {
            let state = self.state();
            let entry = state.catalog.get(id);
            // While an object of this node is loaded it can be in neither.
            let is_loading = id.owner == self.0.node && state.loading.contains_key(&id);
            let here =
                entry.filter(|entry| is_loading || entry.content.is_some() || entry.disk.is_some());
            here.map(|entry| entry.address.clone())
        };
        // Held, so that it does not end while it is read.
        self.hold(address.ok_or(ObjectError::Expired(id))?).get().await
    }
}
