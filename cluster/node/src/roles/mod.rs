//! Roles: a small record that one node holds and a few others keep, through deaths and drains.
//!
//! A feature describes one sort of role as a [`Duty`], and adds [`Roles`] to its nodes. Each [`Role`] has a name, a
//! *holder* and a *term*. Only the holder changes the record, and copies it to its *standbys*. `tenure` says who these
//! nodes are, `holder` and `standby` have what they do, and `protocol` has their messages.
//! `docs/internals/succession.md` specifies all of it. This module is unstable.
//!
//! Invariants:
//! - **RL-1** A role gets another holder only if its holder passes it on, or is gone.
//! - **RL-2** The next holder has the newest record that any living node has.
//! - **RL-3** A node drops its copy only when the standbys that replace it have theirs, or no node takes one.
//! - **RL-4** A role that is locked stays on its node, and is not served meanwhile.
//! - **RL-5** A drain waits until the roles of its node can continue without it, unless no other node can hold them.

mod holder;
mod protocol;
mod role;
mod standby;
mod tenure;

use std::collections::BTreeMap;
use std::fmt;
use std::future::{Future, ready};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use mobula_actors::Fault;
use mobula_actors::id::NodeId;
use mobula_actors::wire::Wire;
use mobula_net::Verb;
use parking_lot::Mutex;

pub use self::protocol::RoleMsg;
use self::role::LocalRole;
pub use self::role::{Role, RoleLock};
use crate::extension::{Extension, WeakNode};
use crate::members::peers::Peers;
use crate::{Member, Node};

/// One sort of role, such as that of a job.
pub trait Duty: Send + Sync + Sized + 'static {
    /// What the holder copies to its standbys after each change. Anything large should only be named in it, and be
    /// fetched in [`receive`](Self::receive).
    type Record: Wire + Clone + Sync;

    /// The name of the protocol, which decides what right its messages need.
    const PROTOCOL: &'static str;

    /// The number of nodes that keep a record beside its holder, if there are that many.
    const STANDBYS: usize;

    /// Whether a member can hold the role with this name. The role itself checks whether that member stays.
    fn may_hold(name: &str, member: &Member) -> bool;

    /// Makes a record that has arrived from another node independent of that node. `own` is the previous copy.
    ///
    /// # Errors
    /// If this fails, the holder chooses another standby. If there is none, it sends the record again later.
    fn receive(
        _node: Node,
        _from: NodeId,
        record: Self::Record,
        _own: Option<Self::Record>,
    ) -> impl Future<Output = Result<Self::Record, Fault>> + Send {
        ready(Ok(record))
    }

    /// Does the work of the holder. It starts when this node holds the role and nobody here has locked it, and is
    /// dropped when that ends (RL-4).
    fn serve(_node: WeakNode, _role: Role<Self>) -> impl Future<Output = ()> + Send {
        ready(())
    }
}

/// The extension that keeps the roles of one duty on a node.
pub struct Roles<D: Duty> {
    node: OnceLock<(WeakNode, Weak<Peers>)>,
    table: Mutex<BTreeMap<String, Weak<LocalRole<D>>>>,
}

/// Why a role could not be changed or locked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RoleError {
    /// Another node holds the role, or it has ended.
    #[error("another node has taken over")]
    NotHeld,
    /// A node did not store the record, for this reason.
    #[error("the node {0} keeps no copy: {1}")]
    Refused(NodeId, String),
    /// This node has stopped or was declared dead.
    #[error("the node has stopped")]
    Stopped,
}

impl<D: Duty> Roles<D> {
    /// Makes this node the holder of a new role, which is locked at first. If two roles of one name meet, the role
    /// with the later term remains, or else that of the holder with the greater id.
    ///
    /// # Errors
    /// Returns [`RoleError::NotHeld`] if this node has a role of that name already.
    pub async fn found(&self, name: &str, record: D::Record) -> Result<RoleLock<D>, RoleError> {
        let lock = self.open(name)?.lock_here().await;
        lock.found(record).map(|()| lock)
    }

    /// Brings a role to this node and keeps it here, after waiting for any other lock. Returns `None` if no node that
    /// can be reached has it.
    ///
    /// # Errors
    /// Fails if this node cannot store the record, lacks a right, or stops.
    pub async fn lock(&self, name: &str) -> Result<Option<RoleLock<D>>, RoleError> {
        let lock = self.open(name)?.lock_here().await;
        Ok(lock.bring_here().await?.then_some(lock))
    }

    /// Returns a role that this node holds or keeps a copy of.
    pub fn get(&self, name: &str) -> Option<Role<D>> {
        let role = self.table.lock().get(name)?.upgrade().map(Role)?;
        role.is_kept().then_some(role)
    }

    /// Returns all roles that this node holds or keeps a copy of.
    pub fn all(&self) -> Vec<Role<D>> {
        let roles = Vec::from_iter(self.table.lock().values().filter_map(Weak::upgrade));
        roles.into_iter().map(Role).filter(Role::is_kept).collect()
    }

    /// Returns this node's part of a role, which is empty until a record arrives.
    fn open(&self, name: &str) -> Result<Role<D>, RoleError> {
        let (node, peers) = self.node.get().ok_or(RoleError::Stopped)?;
        let peers = peers.upgrade().ok_or(RoleError::Stopped)?;
        let mut table = self.table.lock();
        if let Some(role) = table.get(name).and_then(Weak::upgrade) {
            return Ok(Role(role));
        }
        table.retain(|_, role| role.strong_count() > 0);
        let role = Role::new(name, node.clone(), peers);
        table.insert(name.to_owned(), Arc::downgrade(&role.0));
        Ok(role)
    }
}

impl<D: Duty> Extension for Roles<D> {
    type Msg = RoleMsg<D>;
    type Status = ();

    fn right(_: &RoleMsg<D>) -> Option<Verb> {
        None
    }

    async fn start(&self, weak: &WeakNode) -> Result<(), Fault> {
        let peers = weak.upgrade().and_then(|node| Some(Arc::downgrade(&node.cluster()?.peers)));
        self.node.get_or_init(|| (weak.clone(), peers.unwrap_or_default()));
        Ok(())
    }

    async fn handle(&self, from: NodeId, RoleMsg(name, request): RoleMsg<D>) {
        if let Ok(role) = self.open(&name) {
            role.answer(from, request);
        }
    }

    /// RL-5. The node applies the timeout.
    async fn drain(&self, _: Duration) {
        let Some(peers) = self.all().first().map(|role| role.0.peers.clone()) else { return };
        // A node that has just joined may be the only one that can take the roles.
        peers.hears_soon(|| peers.knows_all_records()).await;
        peers.watch_members();
        // A copy can still arrive from a holder that has not heard of the drain.
        while let Some(role) = self.all().into_iter().find(Role::delays_drain) {
            if role.wait_until(|| !role.delays_drain()).await.is_err() {
                return;
            }
        }
    }

    async fn stop(&self) {
        for role in self.all().iter().filter(|role| role.is_held() && role.delays_drain()) {
            let (duty, role) = (D::PROTOCOL, role.name());
            tracing::error!(
                target: "mobula::node", duty, role,
                "this node stops before another one has taken over a record, which may be lost: \
                 check that the other nodes are reachable and have room"
            );
        }
    }

    async fn status(&self) {}
}

impl<D: Duty> Default for Roles<D> {
    fn default() -> Self {
        Self { node: OnceLock::new(), table: Mutex::default() }
    }
}

impl<D: Duty> fmt::Debug for Roles<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Roles({})", D::PROTOCOL)
    }
}
