//! What the keepers of different nodes tell each other.

use mobula_actors::{Reply, protocol};
use serde::{Deserialize, Serialize};

use crate::control::version::StoredSpec;
use crate::python::code::Code;
use crate::python::settings::Interface;

/// An answer as JSON, or an error.
pub(in crate::python) type Outcome = Result<String, String>;

/// A plan travels as JSON, so that it can gain settings.
#[derive(Serialize, Deserialize)]
pub(in crate::python) enum KeeperMsg {
    /// Starts a detached service.
    Start(String, Code, Reply<Outcome>),
    /// Answers `None` if the service has its controller elsewhere, or is about to get a new one.
    Order(String, Order, Reply<Option<Outcome>>),
    /// Stores the versions of a detached service, and makes this node a standby once it has started.
    Copy(String, Box<Versions<Code>>, Reply<Result<(), String>>),
    /// Asks for the names of the services that this node keeps.
    List(Reply<Vec<String>>),
    /// Asks what this node has declared under a name.
    Declaration(String, Reply<Option<NodeDeclaration>>),
}
// Because of this prefix, a sender needs the right to send code.
protocol!(KeeperMsg = "mobula.code.services/1", cold);

#[derive(Clone, Serialize, Deserialize)]
pub(in crate::python) enum Order {
    Update(Code),
    Canary(Code, f64),
    CanaryShare(f64),
    Promote,
    Discard,
    Rollback,
    Status,
    Stop,
    Scale(usize, usize),
    /// Returns to what the nodes have declared.
    Declare {
        code: Code,
        range: (usize, usize),
        /// Whether the nodes have declared something else before.
        is_deploy: bool,
    },
}

/// What one node has declared.
#[derive(Serialize, Deserialize)]
pub(in crate::python) struct NodeDeclaration {
    /// The spec of the replicas on the nodes with this version.
    pub(in crate::python) spec: StoredSpec,
    pub(in crate::python) interface: Interface,
    pub(in crate::python) target: String,
    pub(in crate::python) range: (usize, usize),
    /// Why the node does not run it.
    pub(in crate::python) problem: Option<String>,
}

/// The code that a service runs, or may have to run.
#[derive(Clone, Serialize, Deserialize)]
pub(in crate::python) struct Versions<C> {
    /// Tells this service from an earlier one of the same name.
    pub(super) service: u64,
    /// Grows with each change.
    pub(super) revision: u64,
    pub(super) current: C,
    pub(super) previous: Option<C>,
    pub(super) canary: Option<C>,
    /// What an update or a new canary is starting.
    pub(super) candidate: Option<C>,
    /// What the routes are made of; `None` until the first replicas have started.
    pub(super) description: Option<String>,
}

impl<C> Versions<C> {
    pub(super) fn new(current: C) -> Self {
        let service = fastrand::u64(..);
        Self {
            service,
            revision: 0,
            current,
            previous: None,
            canary: None,
            candidate: None,
            description: None,
        }
    }

    pub(super) fn codes(&self) -> impl Iterator<Item = &C> {
        [&self.current].into_iter().chain(&self.previous).chain(&self.canary).chain(&self.candidate)
    }

    pub(super) fn map<D>(&self, convert: impl Fn(&C) -> D) -> Versions<D> {
        Versions {
            service: self.service,
            revision: self.revision,
            current: convert(&self.current),
            previous: self.previous.as_ref().map(&convert),
            canary: self.canary.as_ref().map(&convert),
            candidate: self.candidate.as_ref().map(&convert),
            description: self.description.clone(),
        }
    }
}
