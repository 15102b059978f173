//! One role on one node: its copy of the record, and what local code can do with it.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use mobula_actors::id::NodeId;
use mobula_actors::{Reply, SpawnBoxed};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};

use super::tenure::{Candidates, Tenure, Version};
use super::{Duty, RoleError};
use crate::Member;
use crate::extension::WeakNode;
use crate::members::peers::Peers;
use crate::members::watch::MemberWatch;

/// A role as one node has it. Clones refer to the same role.
pub struct Role<D: Duty>(pub(super) Arc<LocalRole<D>>);

/// Keeps a role on this node until it is dropped (RL-4).
#[derive(Debug)]
pub struct RoleLock<D: Duty> {
    role: Role<D>,
    /// `None` while the lock is being awaited.
    turn: Option<OwnedMutexGuard<()>>,
}

pub(super) struct LocalRole<D: Duty> {
    pub(super) name: String,
    pub(super) node: WeakNode,
    pub(super) peers: Arc<Peers>,
    pub(super) members: MemberWatch,
    pub(super) state: watch::Sender<RoleState<D::Record>>,
    /// Held by a lock, or by [`Duty::serve`].
    pub(super) turn: Arc<Mutex<()>>,
}

/// A record, with the nodes that keep it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct RoleCopy<R> {
    pub(super) tenure: Tenure,
    pub(super) record: R,
}

pub(super) struct RoleState<R> {
    pub(super) copy: Option<RoleCopy<R>>,
    /// The newest copy that is being received. No other copy is stored.
    pub(super) arriving: Option<Version>,
    /// The locks on this node, also those that are still being awaited.
    pub(super) locks: usize,
    /// Whether a task looks after the copy.
    has_task: bool,
    pub(super) holding: Holding,
}

/// What only the holder knows. Each term begins without it.
#[derive(Default)]
pub(super) struct Holding {
    /// The last version for which each standby has answered, and why it has not stored that. Refusals are remembered
    /// for other nodes too.
    pub(super) answers: BTreeMap<NodeId, (Version, Result<(), String>)>,
    /// The nodes that have asked for the role, in their order.
    pub(super) applicants: Vec<(NodeId, Reply<Result<(), String>>)>,
    pub(super) is_ending: bool,
}

impl<D: Duty> Role<D> {
    /// Returns the name of the role.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Reads this node's copy of the record. Returns `None` if it no longer has one.
    pub fn read<T>(&self, read: impl FnOnce(&D::Record) -> T) -> Option<T> {
        self.0.state.borrow().copy.as_ref().map(|copy| read(&copy.record))
    }

    /// Whether this node is the holder.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.version().is_some_and(|version| version.holder == self.0.peers.id)
    }

    /// Changes the record, and begins to copy it to the standbys.
    ///
    /// # Errors
    /// Returns [`RoleError::NotHeld`] unless this node is the holder.
    pub fn change<T>(&self, change: impl FnOnce(&mut D::Record) -> T) -> Result<T, RoleError> {
        self.update(|state| {
            let copy = state.held_by(self.0.peers.id).ok_or(RoleError::NotHeld)?;
            copy.tenure.version.revision = copy.tenure.version.revision.saturating_add(1);
            Ok(change(&mut copy.record))
        })
    }

    /// Waits until the standbys have the record as it is now, or a later version. A standby that refuses it is
    /// replaced.
    ///
    /// # Errors
    /// Fails if all other nodes refuse it, or this node is no longer the holder.
    pub async fn replicated(&self) -> Result<(), RoleError> {
        let version = self.version().filter(|_| self.is_held()).ok_or(RoleError::NotHeld)?;
        self.wait_for(|| self.0.state.borrow().outcome_of(version)).await?
    }

    /// Whether this node holds the role, and [`replicated`](Self::replicated) would wait.
    #[must_use]
    pub fn has_unconfirmed_change(&self) -> bool {
        let state = self.0.state.borrow();
        state.version().is_some_and(|version| {
            version.holder == self.0.peers.id && state.outcome_of(version).is_none()
        })
    }

    /// Waits until a condition holds for this node's copy of the record, or that is gone.
    pub async fn until(&self, holds: impl Fn(&D::Record) -> bool + Sync) {
        // The copy also goes with its node.
        let _ = self.wait_until(|| self.read(&holds).unwrap_or(true)).await;
    }

    /// Makes all nodes forget the role. This has no effect unless this node is the holder.
    pub fn end(&self) {
        self.update(|state| state.holding.is_ending = state.held_by(self.0.peers.id).is_some());
    }

    pub(super) fn new(name: &str, node: WeakNode, peers: Arc<Peers>) -> Self {
        let holding = Holding::default();
        let state = RoleState { copy: None, arriving: None, locks: 0, has_task: false, holding };
        Self(Arc::new(LocalRole {
            name: name.to_owned(),
            node,
            members: peers.watch_members(),
            peers,
            state: watch::Sender::new(state),
            turn: Arc::default(),
        }))
    }

    pub(super) fn is_kept(&self) -> bool {
        let state = self.0.state.borrow();
        state.copy.is_some() && !state.holding.is_ending
    }

    pub(super) fn tenure(&self) -> Option<Tenure> {
        self.0.state.borrow().copy.as_ref().map(|copy| copy.tenure.clone())
    }

    pub(super) fn version(&self) -> Option<Version> {
        self.0.state.borrow().version()
    }

    /// Waits for the turn of this caller among the callers on this node.
    pub(super) async fn lock_here(self) -> RoleLock<D> {
        self.update(|state| (state.locks, state.holding.is_ending) = (state.locks + 1, false));
        let mut lock = RoleLock { role: self, turn: None };
        lock.turn = Some(lock.0.turn.clone().lock_owned().await);
        lock
    }

    pub(super) fn found(&self, record: D::Record) -> Result<(), RoleError> {
        let (members, tenure) = (self.members(), Tenure::first(self.0.peers.id));
        let candidates = self.candidates(&members);
        self.update(|state| {
            state.copy.is_none().ok_or(RoleError::NotHeld)?;
            self.set_copy(state, RoleCopy { tenure, record });
            state.arrange(&candidates, D::STANDBYS);
            Ok(())
        })
    }

    /// RL-5. A locked role cannot move, but its standbys can take over when this node has left.
    pub(super) fn delays_drain(&self) -> bool {
        let available = self.candidates(&self.members()).available;
        let (state, me) = (self.0.state.borrow(), self.0.peers.id);
        let Some(version) = state.version() else { return false };
        let is_locked_here = state.locks > 0 && version.holder == me;
        available.iter().any(|node| *node != me)
            && !(is_locked_here && state.outcome_of(version).is_some())
    }

    pub(super) fn members(&self) -> Arc<[Member]> {
        self.0.members.borrow().clone()
    }

    pub(super) fn candidates<'a>(&self, members: &'a [Member]) -> Candidates<'a> {
        Candidates::new(self.name(), members, &|member| D::may_hold(self.name(), member))
    }

    /// Changes the state, and wakes all that wait for it.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut RoleState<D::Record>) -> T) -> T {
        let mut result = None;
        self.0.state.send_modify(|state| result = Some(change(state)));
        result.unwrap_or_else(|| unreachable!("`send_modify` calls its function"))
    }

    /// Stores a copy, and starts the task that looks after it.
    pub(super) fn set_copy(&self, state: &mut RoleState<D::Record>, copy: RoleCopy<D::Record>) {
        self.give_way(state);
        state.copy = Some(copy);
        if !std::mem::replace(&mut state.has_task, true) {
            self.0.peers.system.runtime().spawn_boxed(self.clone().look_after_copy());
        }
    }

    /// Waits until a condition on the state or on the members holds.
    pub(super) async fn wait_until(&self, holds: impl Fn() -> bool) -> Result<(), RoleError> {
        self.wait_for(|| holds().then_some(())).await
    }

    async fn wait_for<T>(&self, find: impl Fn() -> Option<T>) -> Result<T, RoleError> {
        let (mut state, mut members) = (self.0.state.subscribe(), self.0.members.clone());
        loop {
            if let Some(found) = find() {
                return Ok(found);
            }
            tokio::select! {
                biased;
                changed = members.changed() => changed.map_err(|_| RoleError::Stopped)?,
                _ = state.changed() => {}
            }
        }
    }

    /// Acts as the holder or as a standby, for as long as this node has a copy.
    async fn look_after_copy(self) {
        let next_tenure = |state: &mut RoleState<D::Record>| {
            state.has_task = state.copy.is_some();
            state.copy.as_ref().map(|copy| copy.tenure.clone())
        };
        let mut is_holder = false;
        while let Some(tenure) = self.update(next_tenure) {
            let was_holder =
                std::mem::replace(&mut is_holder, tenure.version.holder == self.0.peers.id);
            let is_replaced = || self.version().is_none_or(|now| !now.is_same_term(tenure.version));
            let act = async {
                if is_holder {
                    tokio::join!(self.keep_standbys(), self.serve_while_unlocked());
                } else if was_holder {
                    self.pass_on(&tenure).await;
                }
                self.stand_by(tenure.version).await;
            };
            tokio::select! {
                biased;
                replaced = self.wait_until(is_replaced) => if replaced.is_err() {
                    self.update(RoleState::drop_copy);
                },
                () = act => {}
            }
        }
    }
}

impl<R> RoleState<R> {
    pub(super) fn version(&self) -> Option<Version> {
        self.copy.as_ref().map(|copy| copy.tenure.version)
    }

    pub(super) fn held_by(&mut self, node: NodeId) -> Option<&mut RoleCopy<R>> {
        self.copy.as_mut().filter(|copy| copy.tenure.version.holder == node)
    }

    pub(super) fn begin_term(&mut self, holder: NodeId) {
        self.holding = Holding::default();
        if let Some(copy) = &mut self.copy {
            copy.tenure = copy.tenure.next_term(holder);
        }
    }

    pub(super) fn drop_copy(&mut self) {
        (self.copy, self.holding) = (None, Holding::default());
    }

    /// Returns `None` until the standbys have answered for a version of this holder, and fails if all of them have
    /// refused it. A standby that has refused before is awaited only if no other standby has the version.
    pub(super) fn outcome_of(&self, version: Version) -> Option<Result<(), RoleError>> {
        let copy = self.copy.as_ref().filter(|copy| copy.tenure.version.is_same_term(version));
        let Some(copy) = copy else { return Some(Err(RoleError::NotHeld)) };
        let (standbys, holding) = (&copy.tenure.standbys, &self.holding);
        let answer = |node: &NodeId| {
            holding
                .answers
                .get(node)
                .filter(|(answered, _)| *answered >= version)
                .map(|(_, stored)| stored)
        };
        let is_stored = standbys.iter().filter_map(answer).any(Result::is_ok);
        if standbys
            .iter()
            .any(|node| answer(node).is_none() && !(is_stored && holding.has_refused(node)))
        {
            return None;
        }
        let refusal = standbys
            .iter()
            .find_map(|node| Some(RoleError::Refused(*node, answer(node)?.clone().err()?)));
        Some(refusal.filter(|_| !is_stored).map_or(Ok(()), Err))
    }
}

impl Holding {
    pub(super) fn has_refused(&self, node: &NodeId) -> bool {
        self.answers.get(node).is_some_and(|(_, stored)| stored.is_err())
    }
}

impl<D: Duty> Deref for RoleLock<D> {
    type Target = Role<D>;

    fn deref(&self) -> &Role<D> {
        &self.role
    }
}

impl<D: Duty> Drop for RoleLock<D> {
    fn drop(&mut self) {
        self.role.update(|state| state.locks -= 1);
    }
}

impl<D: Duty> Clone for Role<D> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<D: Duty> fmt::Debug for Role<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Role({})", self.name())
    }
}
