//! Workflows and entities in Python: hosts their code on a node, and answers the requests of Python programs.
//!
//! Internals: no promise of stability. The other side is `python/mobula/_durable`.

#[cfg(feature = "test-util")]
mod crash_test;
mod map;
mod requests;

use std::path::{Path, PathBuf};

use mobula_actors::Fault;
use mobula_environments::{Launch, Work};
use mobula_node::{Node, NodeConfig};

#[cfg(feature = "test-util")]
pub use self::crash_test::crash_test;
use self::map::Map;
pub use self::requests::answer_driver;
use crate::context::States;
use crate::service::Durable;
pub use crate::workflow::python::App;
use crate::workflow::python::{Declared, Pool, Source, Workers, add_hosts};

/// Python code that has been imported once, and what it declares.
#[derive(Debug)]
pub struct LoadedApp {
    /// What further processes need to import the same code.
    pub app: App,
    /// The definitions of its streams, each as JSON.
    pub streams: Vec<String>,
    declared: Vec<Declared>,
    launch: Launch,
}

/// Imports these Python files or modules. Imports look in `folders` first.
///
/// # Errors
/// Fails if the code cannot be imported, or declares nothing.
pub async fn load_app(
    interpreter: &Path,
    sources: Vec<String>,
    folders: Vec<String>,
) -> Result<LoadedApp, Fault> {
    let launch = Launch::new(interpreter, "mobula._durable.worker", Work::Workflows, "workflows");
    let app = App { sources, folders, snapshot: None };
    let found = app.describe(&launch).await;
    let found = found.map_err(|why| Fault::new(format!("cannot load the app: {why}")))?;
    let app = App { snapshot: found.snapshot, ..app };
    Ok(LoadedApp { app, streams: found.streams, declared: found.declared, launch })
}

/// Hosts the workflows and entities of an app, with queues, schedules and maps.
pub fn host_workflows(durable: Durable, app: Option<LoadedApp>) -> Durable {
    let mut durable = durable.queues().schedules().entity::<Map>();
    // An SQLite journal has its witness file beside it.
    if durable.journal.file.is_none()
        && let Some(file) = witness_file_under_launcher()
    {
        durable = durable.witness_file(file);
    }
    let Some(LoadedApp { app, declared, launch, .. }) = app else { return durable };
    if declared.is_empty() {
        return durable;
    }
    add_hosts(durable, &declared, Source::Pool(Box::new(Pool::new(launch, app))))
}

/// Imports the app of a node that has one, before anything needs it.
pub(crate) fn preload(states: &States, node: &Node) {
    if let Some(workers) = states.iter().find_map(|state| state.clone().downcast().ok()) {
        Workers::preload(workers, node.clone());
    }
}

fn witness_file_under_launcher() -> Option<PathBuf> {
    // `mobula run` empties the folders of its nodes when it starts, but keeps its state directory.
    let folder = ["MOBULA_STATE", "MOBULA_DIR"].into_iter().find_map(NodeConfig::variable)?;
    let name = NodeConfig::variable("MOBULA_NAME")?;
    Some(Path::new(&folder).join(format!("{name}.witness")))
}
