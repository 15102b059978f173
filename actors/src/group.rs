//! Process groups: named sets of equivalent actors, on one node or in the whole cluster.
//!
//! Invariants:
//! - **PG-1** A member leaves the group when its current run ends, unless that is because it moves.
//! - **PG-2** A watcher is notified of all changes since its last notice. A member that joined and
//!   left in between is not mentioned.
//! - **PG-3** No user code runs under a lock of the group.
//! - **PG-4** An actor can join on several nodes. It is listed once, and stays a member until it
//!   has left on all of them.

mod balance;
mod calls;
mod cluster;
mod moves;
mod overflow;
mod pool;
mod watch;

use std::any::Any;
use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock, RwLockWriteGuard, Weak};

use thiserror::Error;

use crate::cell::Cell;
use crate::engine::Engine;
use crate::error::NameError;
pub use crate::group::balance::{Balance, ByKey, LeastLoaded, Members, RoundRobin};
pub use crate::group::calls::{CallAll, SendAll};
use crate::group::cluster::ClusterLink;
pub use crate::group::cluster::{GroupBroadcast, GroupCarrier, GroupReplica};
use crate::group::overflow::Overflow;
pub use crate::group::watch::GroupChange;
use crate::group::watch::Watcher;
use crate::id::{ActorId, NodeId, PeerKey};

use crate::reference::{ActorRef, Route};

/// The maximum number of members of a group.
pub const GROUP_MEMBERS_MAX: usize = 4_096;

/// How long a node keeps announcing a member that has moved away, until all have heard from its new node.
const HANDOVER_OVERLAP: std::time::Duration = std::time::Duration::from_millis(500);

/// A failed attempt to join a group. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum GroupError {
    /// The group has the maximum number of members.
    #[error("the group has reached its limit of {GROUP_MEMBERS_MAX} members")]
    Full,
    /// The actor has ended.
    #[error("the actor has ended and cannot join the group")]
    Ended,
    /// This node has announced the maximum number of members.
    #[error("this node has reached its limit of members in cluster-wide groups")]
    TooMany,
    /// The address of a group cannot join a group.
    #[error("the address of a group cannot join a group; add its members instead")]
    Group,
}

/// A group of actors that take messages of type `M`. Cheap to clone. It exists as long as it has
/// members or is referenced.
///
/// # Examples
/// ```
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
/// use mobula_actors::RoundRobin;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let engine = Engine::new(1, tokio::runtime::Handle::current());
/// let counters = engine.group("counters")?;
/// for _ in 0..3 {
///     counters.join(&engine.spawn(Counter::spec(0)).await?)?;
/// }
///
/// // One address for all members: each message goes to the next one.
/// let address = counters.balance(RoundRobin);
/// for _ in 0..6 {
///     address.cast(CounterMsg::Add(1))?;
/// }
/// for (_, count) in counters.call_all(CounterMsg::Get).await {
///     assert_eq!(count?, 2);
/// }
/// # Ok(())
/// # }
/// ```
pub struct Group<M>(Arc<Shared<M>>);

struct Shared<M> {
    name: String,
    engine: Engine,
    id: ActorId,
    /// Receives messages when there is no member.
    nowhere: Arc<Cell<M>>,
    state: RwLock<State<M>>,
    overflow: Overflow<M>,
    /// For groups of the whole cluster.
    link: Option<ClusterLink<M>>,
}

/// Stands for this node in groups of a single node.
const HERE: NodeId = NodeId { key: PeerKey([0; 32]), boot: 0 };

struct State<M> {
    members: Arc<Vec<Member<M>>>,
    watchers: Vec<Watcher<M>>,
}

struct Member<M> {
    actor: ActorRef<M>,
    /// The nodes on which it joined, sorted.
    by: Vec<NodeId>,
    /// Keeps the monitor of this node active.
    token: Arc<()>,
}

impl<M> Member<M> {
    /// The node that is responsible for this member.
    fn owner(&self) -> Option<NodeId> {
        self.by.first().copied()
    }
}

impl<M> Clone for Member<M> {
    fn clone(&self) -> Self {
        Self { actor: self.actor.clone(), by: self.by.clone(), token: self.token.clone() }
    }
}

/// The groups of an engine by name: its own, and those of the whole cluster.
#[derive(Default)]
pub(crate) struct Groups {
    here: HashMap<String, Box<dyn Listed>>,
    shared: HashMap<String, Box<dyn Listed>>,
}

/// An entry that does not keep its group alive.
trait Listed: Send + Sync {
    fn is_alive(&self) -> bool;
    fn as_any(&self) -> &dyn Any;
}

impl<M: Send + 'static> Listed for Weak<Shared<M>> {
    fn is_alive(&self) -> bool {
        self.strong_count() > 0
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

impl Engine {
    /// Returns the group with this name on this node, and creates it if necessary.
    ///
    /// # Errors
    /// Returns [`NameError::OtherProtocol`] if the group takes other messages.
    pub fn group<M: Send + 'static>(&self, name: &str) -> Result<Group<M>, NameError> {
        self.group_with(name, None)
    }

    fn group_with<M: Send + 'static>(
        &self,
        name: &str,
        link: Option<ClusterLink<M>>,
    ) -> Result<Group<M>, NameError> {
        let mut groups = self.groups().lock().unwrap_or_else(PoisonError::into_inner);
        let groups = if link.is_some() { &mut groups.shared } else { &mut groups.here };
        if let Some(listed) = groups.get(name).filter(|listed| listed.is_alive()) {
            let shared = listed.as_any().downcast_ref::<Weak<Shared<M>>>();
            let shared = shared.ok_or_else(|| NameError::OtherProtocol(name.into()))?;
            if let Some(shared) = shared.upgrade() {
                return Ok(Group(shared));
            }
        }
        if groups.len() == groups.capacity() {
            groups.retain(|_, listed| listed.is_alive());
        }
        let id = self.next_id();
        let shared = Arc::new(Shared {
            name: name.to_owned(),
            engine: self.clone(),
            id,
            nowhere: Cell::ended(self.clone(), id),
            state: RwLock::new(State { members: Arc::default(), watchers: Vec::new() }),
            overflow: Overflow::default(),
            link,
        });
        groups.insert(name.to_owned(), Box::new(Arc::downgrade(&shared)));
        Ok(Group(shared))
    }
}

impl<M: Send + 'static> Group<M> {
    /// Returns the name of the group.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Adds `actor` until it leaves or its current run ends. It stays a member when it moves. Does
    /// nothing if it is already a member.
    ///
    /// # Errors
    /// Returns [`GroupError`]; nothing has changed.
    pub fn join(&self, actor: &ActorRef<M>) -> Result<(), GroupError> {
        if matches!(actor.0, Route::Routed(_)) {
            return Err(GroupError::Group);
        }
        let (id, me, token) = (actor.id(), self.0.me(), Arc::new(()));
        let member = Arc::downgrade(&token);
        // Other nodes need its address.
        let address = self.0.link.as_ref().and_then(|link| link.address(actor));
        let idle = {
            let mut state = self.0.state();
            match state.member(id) {
                Some(member) if member.by.contains(&me) => return Ok(()),
                None if state.members.len() >= GROUP_MEMBERS_MAX => return Err(GroupError::Full),
                _ => {}
            }
            if let (Some(link), Some(address)) = (&self.0.link, address) {
                link.joined(&self.0.name, address)?;
            }
            state.add(actor, me, Some(token))
        };
        idle.iter().for_each(Watcher::wake);
        self.follow(actor, member, false);
        // An actor that had already ended has been removed by now.
        let joined = self.0.state().member(id).is_some_and(|member| member.by.contains(&me));
        joined.ok_or(GroupError::Ended)
    }

    /// Removes `actor` if it joined on this node.
    pub fn leave(&self, actor: &ActorRef<M>) {
        self.0.take(actor.id(), self.0.me(), |_| true);
    }

    /// Returns the current members in the order in which they joined.
    #[must_use]
    pub fn members(&self) -> Vec<ActorRef<M>> {
        self.0.members().iter().map(|member| member.actor.clone()).collect()
    }

    /// Returns an address that sends each message to one member, selected by `how`. Capacity and
    /// deadlines are those of the mailbox of that member; without members, messages are refused
    /// with `Stopped`. Stopping, killing or linking the address has no effect on the members, and a
    /// monitor reports `NoProc`. The address cannot be sent to other nodes: send the address of a
    /// member, or of an actor that forwards messages.
    #[must_use]
    pub fn balance(&self, how: impl Balance<M>) -> ActorRef<M> {
        ActorRef(Route::Routed(Arc::new(balance::router(self, how))))
    }
}

impl<M: Send + 'static> State<M> {
    fn member(&self, id: ActorId) -> Option<&Member<M>> {
        self.members.iter().find(|member| member.actor.id() == id)
    }

    /// Replaces the reference to a member.
    fn replace(&mut self, actor: &ActorRef<M>) {
        let mut members = Arc::make_mut(&mut self.members).iter_mut();
        if let Some(member) = members.find(|member| member.actor.id() == actor.id()) {
            member.actor = actor.clone();
        }
    }

    /// Adds a membership on the node `by`; `token` is set if that is this node. Returns the
    /// watchers to wake.
    fn add(&mut self, actor: &ActorRef<M>, by: NodeId, token: Option<Arc<()>>) -> Vec<Watcher<M>> {
        let id = actor.id();
        let members = Arc::make_mut(&mut self.members);
        if let Some(member) = members.iter_mut().find(|member| member.actor.id() == id) {
            if let Err(place) = member.by.binary_search(&by) {
                member.by.insert(place, by);
                member.token = token.unwrap_or_else(|| member.token.clone());
            }
            return Vec::new();
        }
        let token = token.unwrap_or_default();
        members.push(Member { actor: actor.clone(), by: vec![by], token });
        self.note(|watcher| watcher.joined(actor))
    }

    /// Removes the membership of `id` on the node `by` if `is_meant` accepts it. Returns the member
    /// if this was its last membership, and the watchers to wake; `None` if nothing has changed.
    fn take(
        &mut self,
        id: ActorId,
        by: NodeId,
        is_meant: impl Fn(&Member<M>) -> bool,
    ) -> Option<(Option<Member<M>>, Vec<Watcher<M>>)> {
        let meant = |member: &Member<M>| member.actor.id() == id && member.by.contains(&by);
        let place = self.members.iter().position(|member| meant(member) && is_meant(member))?;
        let members = Arc::make_mut(&mut self.members);
        members[place].by.retain(|node| *node != by);
        if !members[place].by.is_empty() {
            return Some((None, Vec::new()));
        }
        let gone = members.remove(place);
        let idle = self.note(|watcher| watcher.left(&gone.actor));
        Some((Some(gone), idle))
    }

    /// Records a change for all active watchers, and returns those to wake.
    fn note(&mut self, mut note: impl FnMut(&Watcher<M>) -> bool) -> Vec<Watcher<M>> {
        self.watchers.retain(Watcher::listens);
        self.watchers.iter().filter(|watcher| note(watcher)).cloned().collect()
    }
}

impl<M> Shared<M> {
    fn members(&self) -> Arc<Vec<Member<M>>> {
        self.state.read().unwrap_or_else(PoisonError::into_inner).members.clone()
    }

    /// Returns the id of this node in the group.
    fn me(&self) -> NodeId {
        self.link.as_ref().map_or(HERE, |link| link.group_carrier.node())
    }

    fn state(&self) -> RwLockWriteGuard<'_, State<M>> {
        // No user code runs under this lock, so the data is consistent even if it is poisoned.
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<M: Send + 'static> Shared<M> {
    fn take(&self, id: ActorId, by: NodeId, is_meant: impl Fn(&Member<M>) -> bool) {
        let (gone, idle) = {
            let mut state = self.state();
            let Some(taken) = state.take(id, by, is_meant) else { return };
            if let Some(link) = self.link.as_ref().filter(|link| link.group_carrier.node() == by) {
                link.group_carrier.left(&self.name, id);
            }
            taken
        };
        idle.iter().for_each(Watcher::wake);
        drop(gone);
    }
}

impl<M> Clone for Group<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<M> fmt::Debug for Group<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let members = self.0.members().len();
        f.debug_struct("Group").field("name", &self.0.name).field("members", &members).finish()
    }
}
