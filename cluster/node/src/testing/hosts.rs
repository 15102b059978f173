//! Where the nodes of a test run: on threads and loopback, unless the cluster is simulated.

use std::fmt::Debug;
use std::sync::mpsc;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::{Node, NodeBuilder};

/// A fault that lasts until this is dropped.
pub(super) type Lasting = Box<dyn Send + Sync>;

/// Provides the nodes of a test with hosts and a network.
pub(super) trait Site: Debug + Send + Sync {
    fn new_host(&self) -> Box<dyn Host>;

    /// Gives a node the network and the resources of this site.
    fn equip(&self, builder: NodeBuilder) -> NodeBuilder;

    /// Applies the settings of a program, as far as they make sense here.
    fn configure(
        &self,
        builder: NodeBuilder,
        program: &dyn Fn(NodeBuilder) -> NodeBuilder,
    ) -> NodeBuilder {
        program(builder)
    }

    /// Whether its nodes read each other's certificates.
    fn checks_rights(&self) -> bool;
}

/// Runs the tasks of one node. They end when this is dropped.
pub(super) trait Host: Send + Sync {
    fn runtime(&self) -> Handle;

    fn pause(&self, node: &Node) -> Lasting;
}

#[derive(Debug)]
pub(super) struct Loopback;

/// The actors of the node share one thread.
struct Threads {
    handle: Handle,
    runtime: Option<Runtime>,
}

impl Site for Loopback {
    fn new_host(&self) -> Box<dyn Host> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime =
            runtime.unwrap_or_else(|error| panic!("there is no thread for a node: {error}"));
        Box::new(Threads { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    fn equip(&self, builder: NodeBuilder) -> NodeBuilder {
        builder
    }

    fn checks_rights(&self) -> bool {
        true
    }
}

impl Host for Threads {
    fn runtime(&self) -> Handle {
        self.handle.clone()
    }

    fn pause(&self, node: &Node) -> Lasting {
        Box::new([&self.handle, node.0.system.runtime()].map(|runtime| {
            let (pause, end) = mpsc::channel::<()>();
            // Nothing is sent, so this returns when the sender is dropped.
            runtime.spawn(async move { end.recv() });
            pause
        }))
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // The node ends with the runtime of its actors.
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}
