//! The errors of supervision trees.

use mobula_actors::id::NodeId;
use mobula_actors::{Exit, NameError, SpawnError};
use thiserror::Error;

/// A tree that failed to start. The children that had started have been stopped in reverse order.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SuperviseError {
    /// The spec is invalid; nothing has been started.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// A child failed to start.
    #[error("the child {id:?} failed to start: {reason}")]
    FailedToStartChild {
        /// The id of the child.
        id: String,
        /// The cause.
        reason: SpawnError,
    },
    /// Children ended too often before all of them had started.
    #[error("the supervisor gave up while starting: {0}")]
    GaveUp(Exit),
    /// [`SupervisorSpec::only_if`](crate::SupervisorSpec::only_if) returned `false`; nothing has
    /// been started.
    #[error("the supervisor is not needed")]
    Ignored,
    /// The name could not be registered; nothing has been started.
    #[error(transparent)]
    Name(NameError),
    /// The tree was to outlive its node
    /// ([`SupervisorSpec::on_cluster`](crate::SupervisorSpec::on_cluster)), but contains something
    /// that cannot move; nothing has been started.
    #[error("the tree cannot outlive its node: {0}")]
    Bound(String),
    /// The cluster already has a tree with this name. It takes this spec once all nodes that have tried
    /// to start it agree on that.
    #[error("the cluster already has a tree named {name:?}; its root is on node {node}")]
    Exists {
        /// The name of the tree.
        name: String,
        /// The last known node of its root.
        node: NodeId,
    },
    /// The supervisor itself failed to start.
    #[error(transparent)]
    Spawn(SpawnError),
    /// `Node::supervised` has no actor whose reference it could return.
    #[error("there is no actor to refer to: {0}")]
    NoActor(String),
}

/// An invalid supervisor spec.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SpecError {
    /// Two children of one supervisor have the same id.
    #[error("two children have the id {0:?}; ids must be unique")]
    DuplicateId(String),
    /// The id is empty or contains a slash, which separates ids in a path.
    #[error("invalid child id {0:?}: an id must not be empty or contain a slash")]
    BadId(String),
    /// The intensity has a period of zero.
    #[error("the period of a restart intensity must be longer than zero")]
    NoPeriod,
    /// A permanent child never ends for good, so it cannot be significant.
    #[error("the permanent child {0:?} cannot be significant; make it transient or temporary")]
    SignificantPermanent(String),
    /// The child is significant, but its supervisor has no automatic shutdown.
    #[error("the child {0:?} is significant, but its supervisor has no automatic shutdown")]
    SignificantForNothing(String),
    /// A permanent supervisor would be restarted after each automatic shutdown.
    #[error("the supervisor {0:?} has an automatic shutdown; make it transient or temporary")]
    PermanentAutoShutdown(String),
    /// A dynamic supervisor cannot have an automatic shutdown.
    #[error("a dynamic supervisor cannot have an automatic shutdown")]
    DynamicAutoShutdown,
    /// A dynamic supervisor has no static children, only those made by its template.
    #[error("a dynamic supervisor cannot have the static child {0:?}")]
    DynamicChild(String),
    /// Supervisors are nested too deeply.
    #[error("the supervisor {id:?} is nested more than {max} levels deep; make the tree flatter")]
    TooDeep {
        /// The supervisor that exceeds the limit.
        id: String,
        /// The limit.
        max: usize,
    },
    /// A dynamic supervisor has no template.
    #[error("a dynamic supervisor needs a template; create it with `Supervisor::dynamic`")]
    NoTemplate,
}

/// A failed request to a tree. Nothing has changed, unless stated otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TreeError {
    /// A child with this id is running.
    #[error("the child {0:?} is already started")]
    AlreadyStarted(String),
    /// A child with this id exists but is stopped. Restart or delete it.
    #[error("the child {0:?} already exists; restart or delete it")]
    AlreadyPresent(String),
    /// No child has this id.
    #[error("there is no child {0:?}")]
    Unknown(String),
    /// The child is running.
    #[error("the child {0:?} is running; terminate it first")]
    Running(String),
    /// The child is being started or stopped.
    #[error("the child {0:?} is being started or stopped; try again")]
    Busy(String),
    /// The supervisor has the maximum number of children.
    #[error("the supervisor has reached its limit of {max} children")]
    TooMany {
        /// The limit.
        max: usize,
    },
    /// The child failed to start. A new child is not kept.
    #[error(transparent)]
    Start(#[from] SpawnError),
    /// The child is running on another node, and its message type has no protocol.
    #[error("the child {0:?} is running, but its message type needs a `protocol!` to reach it")]
    Unreachable(String),
    /// The child reported that it is not needed, and has no run. It is kept unless it is temporary
    /// or belongs to a dynamic supervisor.
    #[error("the child {0:?} is not needed")]
    Ignored(String),
    /// The children of a dynamic supervisor have no ids. Use `start_child` and `end_child`.
    #[error("the children of a dynamic supervisor have no ids; use `start_child` and `end_child`")]
    Dynamic,
    /// The supervisor is not dynamic, or its template makes other children.
    #[error("the supervisor has no template for this kind of child")]
    NoTemplate,
    /// The spec of the new child is invalid.
    #[error(transparent)]
    Spec(#[from] SpecError),
    /// The tree has ended, or ended before it answered. A child may have been started or stopped.
    #[error("the tree has stopped")]
    Stopped,
}
