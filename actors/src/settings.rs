//! The settings of an actor that do not depend on its type.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::exit::Exit;

use crate::demand::{Demand, Neighbour, Place, PlaceStrategy};

/// The default capacity of a mailbox, in messages.
pub const MAILBOX_MESSAGES_DEFAULT: usize = 1_024;
/// The default time limit for a start.
pub const START_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// The default time that a child has to stop before it is killed.
pub const SHUTDOWN_DEFAULT: Duration = Duration::from_secs(5);

/// When a supervisor restarts a child.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Restart {
    /// After every end.
    #[default]
    Permanent,
    /// After an abnormal end.
    Transient,
    /// Never.
    Temporary,
}

impl Restart {
    /// Whether a child of this type is restarted after `exit`.
    #[must_use]
    pub fn after(self, exit: &Exit) -> bool {
        match self {
            Self::Permanent => true,
            Self::Transient => exit.is_abnormal() || *exit == Exit::Drained,
            Self::Temporary => false,
        }
    }
}

/// What happens to the waiting messages in the mailbox of a child when it is restarted. The message
/// that was being handled is always dropped; if it is a call, the caller gets `Unknown(Dropped)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum OnRestart {
    /// The new run handles them.
    #[default]
    Keep,
    /// They are dropped before the new run starts. Calls are answered `Rejected(Restarted)`, and
    /// the supervisor is notified of the number of dropped messages.
    Drop,
}

/// What happens to a child whose run is lost while its supervisor may be in the minority of a
/// partitioned network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum OnPartition {
    /// The supervisor restarts it on its own side, even if it is alone there. The run on the other
    /// side may continue until the network heals, and then ends with
    /// [`Exit::Fenced`](crate::Exit::Fenced). Until then, side effects outside the cluster can
    /// happen twice.
    #[default]
    Restart,
    /// The supervisor restarts it elsewhere only while its node sees a majority of the known nodes.
    /// Nodes that are declared dead count as known; nodes that have left in an orderly way do not.
    /// Until then the child has no run, and the tree shows it as waiting. If half of the nodes or
    /// more are lost for good, it waits until new nodes have replaced them.
    Wait,
}

/// How a child is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Shutdown {
    /// It is killed immediately.
    Brutal,
    /// It is asked to stop, and killed after this time.
    After(Duration),
    /// It is asked to stop, without a time limit.
    Infinity,
}

impl Default for Shutdown {
    fn default() -> Self {
        Self::After(SHUTDOWN_DEFAULT)
    }
}

/// Where an actor runs. Its exits, monitors and kills work the same everywhere.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum Run {
    /// As a task on the runtime of the engine.
    #[default]
    Task,
    /// On a dedicated operating-system thread, for state that is bound to a thread, such as a GPU
    /// context.
    Thread,
    /// On the blocking threads of the runtime, for handlers that compute or block for a long time.
    /// The actor uses a thread only while it has messages. If all threads are in use (512 by
    /// default), it waits.
    Blocking,
}

/// The part of a [`Spec`](crate::Spec) that does not depend on the type of the actor.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// The capacity of the mailbox; `usize::MAX` for no limit.
    pub mailbox_messages: usize,
    /// The time limit for the start.
    pub start_timeout: Duration,
    /// When a supervisor restarts the actor.
    pub restart: Restart,
    /// How the actor is stopped.
    pub shutdown: Shutdown,
    /// Where the actor runs.
    pub run: Run,
    /// The resources that the actor needs.
    pub demand: Demand,
    /// The nodes on which the actor may run.
    pub place: Place,
    /// Which node is preferred among those with capacity.
    pub strategy: PlaceStrategy,
    /// Prefers the node of this actor or object.
    pub near: Option<Neighbour>,
    /// Avoids the node of this actor.
    pub away: Option<Neighbour>,
    /// How long to search for a node with capacity; `None` for the default.
    pub placed_within: Option<Duration>,
    /// The minimum and maximum delay of restarts after code faults; `None` for no delay, as in OTP.
    pub backoff: Option<(Duration, Duration)>,
    /// What happens to waiting messages during a restart.
    pub on_restart: OnRestart,
    /// What happens when the supervisor may be separated from most nodes.
    pub on_partition: OnPartition,
    /// Whether the end of the actor can end its supervisor, if that has an automatic shutdown.
    pub significant: bool,
    /// Whether the actor must never have two runs at the same time, whatever happens to nodes and
    /// network.
    pub exclusive: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            mailbox_messages: MAILBOX_MESSAGES_DEFAULT,
            start_timeout: START_TIMEOUT_DEFAULT,
            restart: Restart::default(),
            shutdown: Shutdown::default(),
            run: Run::default(),
            demand: Demand::default(),
            place: Place::default(),
            strategy: PlaceStrategy::default(),
            near: None,
            away: None,
            placed_within: None,
            backoff: None,
            on_restart: OnRestart::default(),
            on_partition: OnPartition::default(),
            significant: false,
            exclusive: false,
        }
    }
}
