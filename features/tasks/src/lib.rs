//! Tasks: functions that run anywhere in a cluster, and are retried when a node dies.
//!
//! ```
//! use mobula_node::Node;
//! use mobula_tasks::{Tasks, TasksBuilder, TasksNode, task};
//!
//! fn add(a: u64, b: u64) -> u64 {
//!     a + b
//! }
//! task!(ADD = add(u64, u64) -> u64, "example.add/1");
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::builder().tasks(Tasks::new().host(ADD)).start().await?;
//! let three = node.run(ADD, (1, 2)).anywhere();
//! assert_eq!(node.run(ADD, (three, 4)).anywhere().await?, 7);
//! # node.stop().await;
//! # Ok(())
//! # }
//! ```
//!
//! The node that starts a task is its *owner*. It waits for the arguments, gets a *lease* from
//! placement, sends the task there, and keeps what is needed to compute a lost result again. The
//! Python package runs its tasks and actors through the same machinery.

mod actors;
mod arguments;
mod background;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod command;
mod direct;
mod error;
mod failures;
mod function;
mod host;
pub mod limits;
mod line;
mod map;
mod options;
mod ordered;
mod owner;
mod promise;
mod protocol;
mod python;
mod run;
mod schedule;
mod scope;
mod service;
mod stats;
mod timeline;
mod value;

use mobula_actors::Wire;
use mobula_node::Node;

pub use actors::python::interop::{InteropError, InteropNode};
pub use arguments::{IntoArgument, IntoArguments, Parameters};
pub use bytes::Bytes;
pub use error::TaskError;
pub use function::Task;
#[doc(hidden)]
pub use function::invoke;
pub use map::Map;
pub use promise::{Promise, Shared};
pub use run::Run;
pub use scope::current_node;
pub use service::{TaskService, Tasks, TasksBuilder};
pub use stats::TaskStatus;

/// Adds tasks to [`Node`].
pub trait TasksNode {
    /// Prepares a task with a tuple of arguments, each a value or something that
    /// [stands for one](IntoArgument).
    fn run<A: Parameters, T: Wire>(
        &self,
        task: Task<A, T>,
        arguments: impl IntoArguments<A>,
    ) -> Run<'_, A, T>;

    /// Runs a task for each tuple of arguments, and returns the results as a stream. Arguments are
    /// taken from the iterator only as results are read.
    fn map<A: Parameters, T: Wire, I: IntoIterator<Item: IntoArguments<A>>>(
        &self,
        task: Task<A, T>,
        arguments: I,
    ) -> Map<A, T, I::IntoIter>;

    /// Makes a value or a promise an argument for many tasks.
    ///
    /// # Panics
    /// Panics outside a tokio runtime.
    fn share<T: Wire>(&self, value: impl IntoArgument<T>) -> Shared<T>;

    /// Returns the tasks that this node has started, by name. Empty for a node that was built
    /// without [`TasksBuilder::tasks`].
    fn task_status(&self) -> Vec<TaskStatus>;
}

impl TasksNode for Node {
    fn run<A: Parameters, T: Wire>(
        &self,
        task: Task<A, T>,
        arguments: impl IntoArguments<A>,
    ) -> Run<'_, A, T> {
        let (arguments, options) = (arguments.into_arguments(), options::Options::default());
        Run { node: self, task, arguments, options }
    }

    fn map<A: Parameters, T: Wire, I: IntoIterator<Item: IntoArguments<A>>>(
        &self,
        task: Task<A, T>,
        arguments: I,
    ) -> Map<A, T, I::IntoIter> {
        Map::new(self.clone(), task, arguments.into_iter())
    }

    fn share<T: Wire>(&self, value: impl IntoArgument<T>) -> Shared<T> {
        Shared::new(self, value.into_argument().into_promise())
    }

    fn task_status(&self) -> Vec<TaskStatus> {
        service::owner_of(self).map_or_default(|owner| owner.stats.status())
    }
}
