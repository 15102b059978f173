//! The messages about a role, how they are sent, and how a node answers them.

use std::fmt;
use std::time::Duration;

use mobula_actors::id::NodeId;
use mobula_actors::{CallError, DEADLINE_MAX, Protocol, Reply, SpawnBoxed, Why};
use serde::{Deserialize, Serialize};

use super::Duty;
use super::role::{Role, RoleCopy, RoleState};
use super::tenure::{Tenure, Version};

/// The pause before a message is sent again that has got no answer.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A request about the role with this name.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub struct RoleMsg<D: Duty>(pub(super) String, pub(super) RoleRequest<D::Record>);

impl<D: Duty> Protocol for RoleMsg<D> {
    const NAME: &'static str = D::PROTOCOL;
    const IS_COLD: bool = true;
}

/// Repeating a request has no effect.
#[derive(Serialize, Deserialize)]
pub(super) enum RoleRequest<R> {
    /// The holder sends its record to a standby.
    Store(RoleCopy<R>, Reply<Result<(), Refusal>>),
    /// The holder makes a standby that has the present record the holder of this next term.
    Pass(Tenure, Reply<()>),
    /// The holder tells an earlier standby to drop any copy up to this version.
    Retire(Version, Reply<()>),
    /// Asks for the tenure of the copy. If a node is named, the answer waits until that is gone.
    Survey(Option<NodeId>, Reply<Option<Tenure>>),
    /// Asks the holder for the role. It answers when it no longer has it, or if the sender cannot store the record.
    Apply(Reply<Result<(), String>>),
}

/// Why a standby has not stored a record.
#[derive(Serialize, Deserialize)]
pub(super) enum Refusal {
    /// It has the record of a later holder.
    Outdated,
    Failed(String),
}

impl<D: Duty> Role<D> {
    /// Repeats a request until it is answered, or returns `None` if the node is gone or has no such roles. The error
    /// says why it does not take the request.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        node: NodeId,
        request: impl Fn(Reply<T>) -> RoleRequest<D::Record>,
    ) -> Result<Option<T>, String> {
        let peers = &self.0.peers;
        let Some(roles) = peers.module::<RoleMsg<D>>(node) else { return Ok(None) };
        let answered = async {
            loop {
                let message = |reply| RoleMsg(self.name().to_owned(), request(reply));
                match roles.call(message).timeout(DEADLINE_MAX).await {
                    Ok(answer) => return Ok(Some(answer)),
                    Err(CallError::Rejected(Why::Stopped | Why::NoRoute)) => return Ok(None),
                    Err(CallError::Rejected(
                        why @ (Why::Denied(_) | Why::Incompatible(_) | Why::TooLarge { .. }),
                    )) => return Err(why.to_string()),
                    Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
                }
            }
        };
        tokio::select! {
            biased;
            _ = self.wait_until(|| !peers.membership.is_living(node)) => Ok(None),
            answer = answered => answer,
        }
    }

    /// A request whose reply is dropped is sent again.
    pub(super) fn answer(self, from: NodeId, request: RoleRequest<D::Record>) {
        let runtime = self.0.peers.system.runtime().clone();
        match request {
            RoleRequest::Store(copy, reply) => {
                self.update(|state| state.arriving = state.arriving.max(Some(copy.tenure.version)));
                runtime.spawn_boxed(self.store(from, copy, reply));
            }
            RoleRequest::Pass(tenure, reply) => {
                if self.update_for(from, |state| state.inherit(tenure)).is_some() {
                    reply.send(());
                }
            }
            RoleRequest::Retire(version, reply) => {
                self.update(|state| state.drop_up_to(version));
                reply.send(());
            }
            RoleRequest::Survey(gone, reply) => drop(runtime.spawn_boxed(async move {
                let is_gone = || gone.is_none_or(|node| !self.0.peers.membership.is_living(node));
                if self.wait_until(is_gone).await.is_ok() {
                    reply.send(self.tenure());
                }
            })),
            RoleRequest::Apply(reply) => {
                self.update(|state| match state.held_by(self.0.peers.id) {
                    Some(_) => state.holding.applicants.push((from, reply)),
                    None => reply.send(Ok(())),
                })
            }
        }
    }

    async fn store(
        self,
        from: NodeId,
        copy: RoleCopy<D::Record>,
        reply: Reply<Result<(), Refusal>>,
    ) {
        let (RoleCopy { tenure, record }, Some(node)) = (copy, self.0.node.upgrade()) else {
            return;
        };
        let version = tenure.version;
        if self.version().is_none() && !self.is_still_held(from, version).await {
            return self.update(|state| state.drop_up_to(version));
        }
        let record = match D::receive(node, from, record, self.read(Clone::clone)).await {
            Ok(record) => record,
            Err(fault) => return reply.send(Err(Refusal::Failed(fault.to_string()))),
        };
        let stored = self.update_for(from, |state| match state.version() {
            Some(own) if own >= version => Some(own.is_same_term(version).ok_or(Refusal::Outdated)),
            _ if state.arriving != Some(version) => None,
            _ => {
                self.set_copy(state, RoleCopy { tenure, record });
                Some(Ok(()))
            }
        });
        if let Some(stored) = stored.flatten() {
            reply.send(stored);
        }
    }

    /// A node without a copy cannot tell whether a later holder has retired it while the record was on its way (RL-3).
    async fn is_still_held(&self, holder: NodeId, version: Version) -> bool {
        match self.ask(holder, |reply| RoleRequest::Survey(None, reply)).await {
            Ok(tenure) => tenure.flatten().is_some_and(|it| it.version.is_same_term(version)),
            // This node may not ask, which leaves it nothing better than to believe the record.
            Err(_) => true,
        }
    }

    /// Changes the state unless the sender is gone, since a survey may have relied on it by then (RL-2).
    fn update_for<T>(
        &self,
        sender: NodeId,
        change: impl FnOnce(&mut RoleState<D::Record>) -> T,
    ) -> Option<T> {
        self.update(|state| self.0.peers.membership.is_living(sender).then(|| change(state)))
    }
}

impl<R> RoleState<R> {
    fn inherit(&mut self, tenure: Tenure) {
        if let Some(copy) = self.copy.as_mut().filter(|copy| copy.tenure.version < tenure.version) {
            copy.tenure = tenure;
        }
    }

    fn drop_up_to(&mut self, version: Version) {
        self.arriving.take_if(|arriving| *arriving <= version);
        if self.version().is_some_and(|own| own <= version) {
            self.drop_copy();
        }
    }
}

impl<D: Duty> fmt::Debug for RoleMsg<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RoleMsg({})", self.0)
    }
}
