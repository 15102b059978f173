//! Workflows and entities in Python: hosts their code on a node, and answers the requests of Python programs.
//!
//! Internals: no promise of stability. The other side is `python/mobula/_durable`.

#[cfg(feature = "test-util")]
mod crash_test;
mod map;
mod requests;

use std::path::Path;

use mobula_actors::Fault;
use mobula_environments::{Installed, main_of};
use mobula_resources::process::Program;

#[cfg(feature = "test-util")]
pub use self::crash_test::crash_test;
use self::map::Map;
pub use self::requests::answer_driver;
use crate::service::Durable;
use crate::workflow::foreign::{self, App, Pool, Source};

/// Hosts the workflows and entities that these Python files or modules declare, with queues, schedules and
/// maps. Imports look in `folders` first.
///
/// # Errors
/// Fails if the code cannot be imported, or declares nothing.
pub async fn host_workflows(
    durable: Durable,
    interpreter: &Path,
    sources: Vec<String>,
    folders: Vec<String>,
) -> Result<Durable, Fault> {
    let durable = durable.queues().schedules().entity::<Map>();
    if sources.is_empty() {
        return Ok(durable);
    }
    let program = Program::new(interpreter).args(["-u", "-c", &main_of("mobula._durable.worker")]);
    let program = Installed::inherited().fold(program, |it, (name, value)| it.env(name, value));
    // A replay must find the strings of a set in the same order.
    let mut pool =
        Pool::new(program.env("PYTHONHASHSEED", "0"), App { sources, folders, snapshot: None });
    let declared = pool.describe().await;
    let declared =
        declared.map_err(|why| Fault::new(format!("cannot load the workflows: {why}")))?;
    Ok(foreign::add_hosts(durable, &declared, Source::Pool(Box::new(pool))))
}
