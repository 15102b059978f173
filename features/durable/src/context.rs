//! What steps, handlers and sinks can reach: their node, and the state of the application.

use std::any::{Any, type_name};
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use mobula_actors::Fault;
use mobula_node::{Node, WeakNode, extension};

/// The values that were passed to [`Durable::state`](crate::Durable::state), oldest first.
pub(crate) type States = Vec<Arc<dyn Any + Send + Sync>>;

/// Cloning is cheap. Nothing in it changes, so a panic cannot leave it half changed.
#[derive(Default)]
pub(crate) struct Context(AssertUnwindSafe<Option<Arc<Parts>>>);

struct Parts {
    node: Option<WeakNode>,
    states: States,
}

impl Context {
    pub(crate) fn new(node: Option<&Node>, states: States) -> Self {
        Self(AssertUnwindSafe(Some(Arc::new(Parts { node: node.map(Node::downgrade), states }))))
    }

    pub(crate) fn node(&self) -> Result<Node, Fault> {
        let node = self.0.as_ref().and_then(|parts| parts.node.as_ref()).ok_or_else(|| {
            Fault::permanent("there is no node in a `CrashTest`: pass a mock with `Durable::state`")
        })?;
        node.upgrade().ok_or_else(|| Fault::new("the node has ended"))
    }

    pub(crate) fn state<T: Send + Sync + 'static>(&self) -> Result<Arc<T>, Fault> {
        let mut latest_first = self.0.iter().flat_map(|parts| &parts.states).rev();
        let state = latest_first.find_map(|state| state.clone().downcast().ok());
        let provided = || extension::engine(&self.node().ok()?).provided();
        state.or_else(provided).ok_or_else(|| {
            let name = type_name::<T>();
            Fault::new(format!("this node has no {name}: pass one to `Durable::state`"))
        })
    }
}

impl Clone for Context {
    fn clone(&self) -> Self {
        Self(AssertUnwindSafe(self.0.0.clone()))
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}
