//! The subcommands `mobula serve` and `mobula llm`, and the same for a Python script on its cluster.
//!
//! Both end in a `deployment`: replicas and a listener. Without a cluster, `local` starts it. On a cluster,
//! the command becomes a script, whose requests `driver` hands to the `keeper` of a node. So does
//! `mobula services`, which changes the services that run.

mod args;
mod local;
mod on_cluster;
mod services;

use std::error::Error;

use mobula_node::NodeBuilder;
use tracing_subscriber::{Layer, Registry};

use self::args::{HostArgs, Target};
pub use self::args::{LLM_HELP, LlmArgs, SERVE_HELP, ServeArgs};
pub use self::services::{SERVICES_HELP, ServicesArgs, services};
/// Internals: no promise of stability.
#[doc(hidden)]
pub use crate::python::declared::add_declarations;
/// Internals: no promise of stability.
#[doc(hidden)]
pub use crate::python::driver::{add_keeper, answer_driver, host_replicas};
use crate::sidecar::ServerCommand;

/// Adds the export of traces to a private node, and returns the layers that record its spans.
pub type AddTraces = fn(NodeBuilder) -> Result<(NodeBuilder, Layers), Box<dyn Error>>;

type Layers = Vec<Box<dyn Layer<Registry> + Send + Sync>>;

/// Serves a Python class or an ASGI application until SIGTERM or SIGINT, blocking the calling thread.
/// SIGHUP starts a rolling update. On a cluster, a Python program that does the same replaces this
/// process.
///
/// # Errors
/// Fails if the code cannot be loaded or the listener cannot start.
pub fn serve(args: &ServeArgs, traces: Option<AddTraces>) -> Result<(), Box<dyn Error>> {
    run(&args.host, &args.target(), traces)
}

/// Like [`serve`], with the command of a model server as the replica.
///
/// # Errors
/// Fails if the server or the listener cannot start.
pub fn llm(args: &LlmArgs, traces: Option<AddTraces>) -> Result<(), Box<dyn Error>> {
    ServerCommand::model(&args.command).check().map_err(|fault| fault.to_string())?;
    run(&args.host, &Target::Command(args.command.clone()), traces)
}

fn run(host: &HostArgs, target: &Target, traces: Option<AddTraces>) -> Result<(), Box<dyn Error>> {
    if host.needs_script(target)? {
        match on_cluster::exec(host, target)? {}
    }
    local::serve(host, target, traces)
}
