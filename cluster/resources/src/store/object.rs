//! References to objects.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use mobula_actors::demand::{Near, Neighbour};
use mobula_actors::id::NodeId;
use mobula_actors::interchange::{Kept, is_reading, is_writing};
use mobula_actors::wire;
use serde::de::Error as _;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::child_process::WireRef;
use super::{Get, REPLICAS_MAX, Store};

/// Identifies an object in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectId {
    /// The node that it was stored on.
    pub owner: NodeId,
    /// That node's number for it.
    pub number: u64,
}

/// The blake3 digest of an object.
pub(super) type Digest = [u8; 32];

/// Identifies a host: processes with the same ID can share memory.
pub type HostId = [u8; 16];

/// The content of a reference.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "ObjectRef")]
pub struct Address {
    /// Which object.
    pub id: ObjectId,
    /// Its size.
    pub bytes: u64,
    /// Other nodes that keep a copy for its owner.
    pub copies: Vec<NodeId>,
    /// Verifies data that comes from another node than the owner.
    pub digest: Option<Digest>,
}

impl Address {
    /// The nodes that keep it, beginning with the owner.
    pub fn keepers(&self) -> impl Iterator<Item = NodeId> + '_ {
        std::iter::once(self.id.owner).chain(self.copies.iter().copied())
    }
}

/// A reference to immutable data that is too large for a message.
///
/// A reference is small and can be sent in messages. The data is kept as long as there is a
/// reference to it on any node; cloning a reference is free. A node that cannot be reached for
/// longer than [`LEASE`](super::LEASE) loses the objects that it referenced.
///
/// ```
/// # use mobula::prelude::*;
/// # #[tokio::main]
/// # async fn main() -> Result<(), ObjectError> {
/// let node = Node::local();
/// let weights = node.put(vec![7; 1 << 20]).await?;
/// assert_eq!(weights.get().await?[..3], [7, 7, 7]);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct ObjectRef(Arc<Held>);

struct Held {
    address: Address,
    /// `None` if it was read outside of a message.
    store: Option<Store>,
    /// What has the node keep it, if this process is none.
    kept: Option<Kept>,
}

impl ObjectRef {
    /// A reference that `store` has counted.
    pub(super) fn held(store: Store, address: Address) -> Self {
        Self(Arc::new(Held { address, store: Some(store), kept: None }))
    }

    /// A reference in a process to what its node keeps.
    pub(super) fn kept_elsewhere(store: Store, address: Address, kept: Kept) -> Self {
        Self(Arc::new(Held { address, store: Some(store), kept: Some(kept) }))
    }

    /// The ID of the object.
    #[must_use]
    pub fn id(&self) -> ObjectId {
        self.0.address.id
    }

    /// The size of the object in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.address.bytes
    }

    /// Reads the data. Data in the memory of this host is not copied; otherwise it is read from
    /// disk or pulled from another node, once for all callers. A process actor gets a new copy each
    /// time: keep the `Bytes`.
    pub fn get(&self) -> Get {
        Get::new(self.clone())
    }

    pub(super) fn address(&self) -> &Address {
        &self.0.address
    }

    pub(crate) fn store(&self) -> Option<&Store> {
        self.0.store.as_ref()
    }

    pub(super) fn kept(&self) -> Option<&Kept> {
        self.0.kept.as_ref()
    }
}

impl Near for ObjectRef {
    fn neighbour(&self) -> Neighbour {
        Neighbour { actor: None, node: Some(self.id().owner) }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let (Some(store), None) = (&self.store, &self.kept) {
            store.release(self.address.id);
        }
    }
}

impl Serialize for ObjectRef {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if wire::engine().is_none() {
            return Err(S::Error::custom(
                "an object reference can be serialized only in a message between actors",
            ));
        }
        if is_writing() {
            return WireRef::new(self).serialize(serializer);
        }
        if let Some(store) = self.store() {
            store.encoded(self.id());
        }
        self.address().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ObjectRef {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if is_reading() {
            let store = wire::engine().and_then(|engine| Store::of(&engine));
            return WireRef::deserialize(deserializer)?.received(store).map_err(D::Error::custom);
        }
        let address = Address::deserialize(deserializer)?;
        if address.copies.len() > REPLICAS_MAX {
            return Err(D::Error::custom("an object reference with too many copies"));
        }
        // Without a message there is no node; a type that is being traced has none either.
        let store = wire::engine().and_then(|engine| Store::of(&engine));
        Ok(match store {
            Some(store) => store.received(address),
            None => Self(Arc::new(Held { address, store: None, kept: None })),
        })
    }
}

impl PartialEq for ObjectRef {
    fn eq(&self, other: &Self) -> bool {
        self.id() == other.id()
    }
}

impl Eq for ObjectRef {}

impl Hash for ObjectRef {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.id().hash(state);
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "object {} of {}", self.number, self.owner)
    }
}

impl fmt::Debug for ObjectRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ObjectRef({}, {} bytes)", self.id(), self.bytes())
    }
}
