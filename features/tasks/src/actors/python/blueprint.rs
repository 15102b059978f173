//! A supervisor with Python actors, as a program asks for it and as a node starts it.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::spawner::{IntoSeed, Seed};
use mobula_actors::{Actor, Exit, Restart, Settings, SpawnError};
use mobula_node::Node;
use mobula_resources::store::Secret;
use mobula_supervision::{
    AutoShutdown, Strategy, SuperviseError, Supervisor, SupervisorSpec, Tree,
};
use serde::{Deserialize, Serialize};

use super::child::{ActorArgs, PythonActor};
use super::run::Origin;
use crate::error::TaskError;
use crate::owner::handle::Handle;
use crate::owner::placing::{Plan, explain_shortage};
use crate::protocol::LeaseMsg;

/// Stands for a time without a limit. A start then fails only if no node could ever hold its actor.
const FOREVER: Duration = Duration::from_secs(10 * 365 * 86_400);
/// The pause before a start is repeated whose node has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// What a supervisor does when a child ends.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Rules {
    strategy: Strategy,
    restarts: u32,
    /// The seconds within which restarts count; `None` for the whole life of the supervisor.
    period: Option<f64>,
    /// Whether the children end with their first process or node.
    pub(super) is_temporary: bool,
    /// Whether all children start a new run when one of them moves, and end when one of them does.
    pub(super) is_group: bool,
    /// The id of a reservation that ends with the supervisor.
    pub(super) reservation: Option<u64>,
}

/// An actor that a program asks for.
pub(crate) struct Wanted {
    pub(crate) id: String,
    pub(crate) secret: Secret,
    pub(crate) plan: Arc<Plan>,
    /// The inputs of the call of its constructor.
    pub(crate) inputs: Vec<Handle>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Blueprint {
    pub(super) rules: Rules,
    pub(super) children: Vec<Child>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Child {
    pub(super) id: String,
    pub(super) args: ActorArgs,
    settings: Settings,
}

impl Wanted {
    pub(super) fn child(&self, rules: &Rules, origin: Origin) -> Child {
        let Plan { name, role, class, .. } = &*self.plan;
        let args = ActorArgs { name: name.clone(), secret: self.secret, role: *role, origin };
        let spec = class.place(PythonActor::spec(args.clone()).significant());
        let (_, mut settings) = spec.placement_timeout(FOREVER).into_seed();
        settings.restart = if rules.is_temporary { Restart::Temporary } else { Restart::Transient };
        Child { id: self.id.clone(), args, settings }
    }
}

impl Blueprint {
    /// Starts the supervisor, and returns once all children have found room. `finish` completes its spec.
    pub(super) async fn start(
        &self,
        node: &Node,
        finish: impl Fn(SupervisorSpec) -> SupervisorSpec,
    ) -> Result<Tree, SuperviseError> {
        loop {
            match node.supervise(finish(self.spec())).await {
                Err(SuperviseError::FailedToStartChild {
                    reason:
                        SpawnError::Node(_) | SpawnError::Start(Exit::NodeDead(_) | Exit::Killed),
                    ..
                }) => tokio::time::sleep(RETRY_PAUSE).await,
                started => return started,
            }
        }
    }

    /// Converts the error of [`start`](Self::start).
    pub(super) fn explain(&self, error: SuperviseError) -> TaskError {
        let failed = match &error {
            SuperviseError::FailedToStartChild { id, reason } => {
                self.children.iter().find(|child| child.id == *id).zip(Some(reason))
            }
            _ => None,
        };
        match failed {
            Some((child, SpawnError::NoCapacity(why))) => {
                TaskError::rejected(&child.args.name, explain_shortage(&child.settings.demand, why))
            }
            Some((child, reason)) => TaskError::rejected(&child.args.name, reason),
            None => TaskError::rejected("of a supervisor", error),
        }
    }

    fn spec(&self) -> SupervisorSpec {
        let Rules { strategy, restarts, period, .. } = self.rules;
        let period = period.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        let spec = Supervisor::spec(strategy).intensity(restarts, period.unwrap_or(FOREVER));
        let spec = spec.auto_shutdown(AutoShutdown::AllSignificant);
        self.children.iter().fold(spec, |spec, child| spec.child(&child.id, child.clone()))
    }
}

impl IntoSeed for Child {
    type Msg = LeaseMsg;

    fn into_seed(self) -> (Arc<dyn Seed>, Settings) {
        (PythonActor::spec(self.args).anywhere().into_seed().0, self.settings)
    }
}
