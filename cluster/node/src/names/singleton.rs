//! A role that one node of the cluster has at a time.

use std::time::Duration;

use mobula_actors::{ActorRef, NameError, OnPartition, Protocol};
use thiserror::Error;

use crate::members::quorum::Minority;
use crate::{Member, Node, Registration, Standing};

/// The pause between two attempts of [`Singleton::claim`].
pub const SINGLETON_INTERVAL: Duration = Duration::from_millis(250);

/// A role that one node has at a time: the node whose actor holds a name of the cluster.
///
/// Each node claims the role for an actor of its own. The holder keeps it until its [`Registration`]
/// ends, and others find the actor with [`Node::lookup`]. This is not a lock: a holder that is paused
/// or cut off learns only afterwards that it has a successor.
///
/// # Examples
/// ```
/// # use mobula_actors::{ActorRef, OnPartition, Protocol};
/// # use mobula_node::{ClaimError, Node, Singleton};
/// # async fn send_reminders() {}
/// # async fn run(node: Node, actor: ActorRef<impl Protocol>) -> Result<(), ClaimError> {
/// let singleton = Singleton::new("shop.reminders").on_partition(OnPartition::Wait);
/// loop {
///     let role = singleton.claim(&node, &actor).await?;
///     tokio::select! {
///         _ = role.ended() => {}
///         () = send_reminders() => role.give_up(),
///     }
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "it has no effect until it is claimed"]
pub struct Singleton {
    name: String,
    on_partition: OnPartition,
    oldest_with: Option<String>,
}

/// Why a node did not get the role of a [`Singleton`]. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ClaimError {
    /// The name is taken, or cannot be registered.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The singleton has [`OnPartition::Wait`], and this node reaches no majority.
    #[error("{seen} of {known} nodes answer, which is not a majority")]
    Minority {
        /// The nodes that answer, including this one.
        seen: usize,
        /// The nodes that are known, including those that were declared dead.
        known: usize,
    },
    /// The role is reserved for [another node](Singleton::on_oldest).
    #[error("this node is not the oldest one with the label of the singleton")]
    NotOldest,
    /// This node has stopped, or was declared dead.
    #[error("this node has stopped, or was declared dead")]
    Ended,
}

impl Singleton {
    /// Describes the role with this name. By default, the first node that claims it gets it.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), on_partition: OnPartition::Restart, oldest_with: None }
    }

    /// Sets whether a minority may take the role. With the default, [`OnPartition::Restart`], each side
    /// of a partition gets a holder. With [`OnPartition::Wait`], a claim needs answers from a majority
    /// of the known nodes. In both cases, a node that already has the role keeps it.
    pub fn on_partition(self, on_partition: OnPartition) -> Self {
        Self { on_partition, ..self }
    }

    /// Lets only the oldest node with this label claim the role, not counting nodes that are draining
    /// or unreachable. A holder that is no longer the [`candidate`](Self::candidate) should give it up.
    pub fn on_oldest(self, label: impl Into<String>) -> Self {
        Self { oldest_with: Some(label.into()), ..self }
    }

    /// Returns the member that [`on_oldest`](Self::on_oldest) selects in the view of `node`, if any.
    #[must_use]
    pub fn candidate(&self, node: &Node) -> Option<Member> {
        let label = self.oldest_with.as_ref()?;
        let answers = |it: &Member| matches!(it.standing, Standing::Alive | Standing::Suspect);
        let able = node.members().into_iter().filter(|it| answers(it) && !it.draining);
        able.filter(|it| it.labels.contains(label)).min_by_key(|it| (it.node.boot, it.node.key))
    }

    /// Waits until `actor` has the role.
    ///
    /// # Errors
    /// Returns [`ClaimError`] if waiting cannot help, for example because the node has ended.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim.
    pub async fn claim<M: Protocol>(
        &self,
        node: &Node,
        actor: &ActorRef<M>,
    ) -> Result<Registration, ClaimError> {
        loop {
            match self.try_claim(node, actor).await {
                Err(
                    ClaimError::Name(NameError::Taken(_) | NameError::Unreachable(_))
                    | ClaimError::Minority { .. }
                    | ClaimError::NotOldest,
                ) => tokio::time::sleep(SINGLETON_INTERVAL).await,
                result => return result,
            }
        }
    }

    /// Gives `actor` the role if that is possible now.
    ///
    /// # Errors
    /// Returns [`ClaimError`], with [`NameError::Taken`] if the role has a holder.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim.
    pub async fn try_claim<M: Protocol>(
        &self,
        node: &Node,
        actor: &ActorRef<M>,
    ) -> Result<Registration, ClaimError> {
        if node.0.engine.is_stopping() || node.is_fenced() {
            return Err(ClaimError::Ended);
        }
        if self.oldest_with.is_some() && self.candidate(node).map(|it| it.node) != node.id() {
            return Err(ClaimError::NotOldest);
        }
        if let Some(cluster) = node.cluster().filter(|_| self.on_partition == OnPartition::Wait) {
            // A standby must not ask all nodes in every attempt.
            if node.lookup::<M>(&self.name).await.is_ok() {
                return Err(NameError::Taken(self.name.clone()).into());
            }
            let majority = cluster.peers.has_sure_majority().await;
            majority.map_err(|Minority { seen, known }| ClaimError::Minority { seen, known })?;
        }
        Ok(node.register(&self.name, actor).await?)
    }
}
