//! Starting one task.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::Wire;
use mobula_actors::demand::Place;
use mobula_actors::id::NodeId;
use mobula_node::Node;

use crate::arguments::{Argument, IntoArgument, Parameters};
use crate::direct;
use crate::error::TaskError;
use crate::function::Task;
use crate::options::{Options, option_setters};
use crate::owner::Owner;
use crate::owner::cell::Source;
use crate::promise::Promise;
use crate::service::owner_of;

/// A task with its arguments, made by [`TasksNode::run`](crate::TasksNode::run).
///
/// [`here`](Self::here), [`anywhere`](Self::anywhere) and [`on`](Self::on) start it. Awaiting it, or
/// passing it to another task, starts it here. Starting panics outside a tokio runtime.
#[must_use = "the task starts with `here`, `anywhere` or `on`, or when it is awaited"]
pub struct Run<'a, A: Parameters, T> {
    pub(crate) node: &'a Node,
    pub(crate) task: Task<A, T>,
    pub(crate) arguments: A::Arguments,
    pub(crate) options: Options,
}

impl<A: Parameters, T: Wire> Run<'_, A, T> {
    option_setters!();

    /// Starts the task on this node. Without a demand, nothing is encoded or reserved.
    pub fn here(self) -> Promise<T> {
        self.start(Place::Here)
    }

    /// Starts the task on any node that hosts it, preferably the one with its large arguments.
    pub fn anywhere(self) -> Promise<T> {
        self.start(Place::Anywhere)
    }

    /// Starts the task on the given node.
    pub fn on(self, node: NodeId) -> Promise<T> {
        self.start(Place::On(node))
    }

    /// Starts the task on this node and waits for it; see [`Promise::timeout`].
    ///
    /// # Errors
    /// Returns [`TaskError::Deadline`], or the error of the task.
    pub async fn timeout(self, timeout: Duration) -> Result<T, TaskError> {
        self.here().timeout(timeout).await
    }

    pub(crate) fn start(self, place: Place) -> Promise<T> {
        let owner = owner_of(self.node);
        let node = match (place, self.node.id()) {
            // A node without a cluster has no placement.
            (Place::Here | Place::Anywhere, None) => return self.direct(None),
            (Place::Here, _) if self.options.demand.is_none() => return self.direct(owner),
            (Place::Here, here) => here,
            (Place::Anywhere, _) => None,
            (Place::On(node), _) => Some(node),
        };
        let Some(owner) = owner else {
            let why = "this node places no tasks: add `.tasks(Tasks::new())` to its builder";
            return Promise::encoded(Source::ready(Err(TaskError::rejected(
                self.task.name(),
                why,
            ))));
        };
        let plan = self.options.plan(&owner, self.task.name(), node);
        Promise::encoded(owner.submit(Arc::new(plan), A::encode(self.arguments, &owner.store).0))
    }

    fn direct(self, owner: Option<Arc<Owner>>) -> Promise<T> {
        let stats = owner.map(|owner| owner.stats.of(self.task.name()));
        direct::start(self.node, self.task, self.arguments, stats)
    }
}

impl<A: Parameters, T: Wire> IntoFuture for Run<'_, A, T> {
    type Output = Result<T, TaskError>;
    type IntoFuture = Promise<T>;

    fn into_future(self) -> Promise<T> {
        self.here()
    }
}

impl<A: Parameters, T: Wire> IntoArgument<T> for Run<'_, A, T> {
    fn into_argument(self) -> Argument<T> {
        Argument::Promise(self.here())
    }
}

impl<A: Parameters, T> fmt::Debug for Run<'_, A, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Run").field("task", &self.task).finish_non_exhaustive()
    }
}
