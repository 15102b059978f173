//! Python code of a driver that runs as process actors: stages of pipelines, and replicas of services.

use std::any::Any;
use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::{Fault, Protocol};
use mobula_node::{Node, NodeBuilder};
use mobula_resources::process::{Prepared, Program};
use mobula_resources::store::ObjectRef;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::environment::{Environment, fetch};
use crate::install::Installed;

/// Pickled code, and the environment that it needs. Nodes never unpickle it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PythonCode {
    /// The pickle.
    pub pickle: ObjectRef,
    /// The environment.
    pub environment: Environment,
    /// The default size of the thread pools of numerical libraries, unless the demand decides.
    pub threads: Option<u32>,
}

/// A request of a Python driver to a feature of its node.
#[derive(Debug)]
pub struct DriverRequest {
    /// The node of the driver.
    pub node: Node,
    /// What it asks for, as JSON.
    pub json: Bytes,
    /// The code that it refers to by position.
    pub code: Vec<PythonCode>,
    /// What lasts longer than the request.
    pub state: DriverState,
}

/// Values by name, which are dropped when their driver ends.
pub type DriverState = Arc<Mutex<HashMap<String, Box<dyn Any + Send>>>>;

/// Hosts a kind whose arguments are [`PythonCode`], and whose processes run `python -m MODULE PICKLE`.
///
/// # Panics
/// Panics unless the kind begins with `mobula.code.`, which makes it need the right to send code.
pub fn host_module<M: Protocol>(
    builder: NodeBuilder,
    kind: &'static str,
    module: &'static str,
) -> NodeBuilder {
    assert!(kind.starts_with("mobula.code."), "{kind} would let any member run code");
    builder.host_program_with::<M, _, _>(kind, move |node, code| prepare(node, code, module))
}

async fn prepare(node: Node, code: PythonCode, module: &str) -> Result<Prepared, Fault> {
    let installed = code.environment.install(&node, None).await?;
    let interpreter =
        installed.interpreter.as_ref().ok_or_else(|| Fault::new("this node runs no Python"))?;
    let (file, pickle) = (NamedTempFile::with_prefix("mobula-code-")?, fetch(&code.pickle).await?);
    let file =
        tokio::task::spawn_blocking(move || std::fs::write(&file, pickle).map(|()| file)).await??;
    let program = Program::new(interpreter)
        .args(["-u", "-c", &crate::python::main_of(module)])
        .arg(file.path());
    let threads =
        code.threads.map(|threads| ("OMP_NUM_THREADS".into(), threads.to_string().into()));
    // Placement chooses the GPU.
    let inherited = Installed::inherited().filter(|(name, _)| name != "CUDA_VISIBLE_DEVICES");
    let variables = threads.into_iter().chain(inherited).chain(installed.variables.clone());
    let program = variables.fold(program, |program, (name, value)| program.env(name, value));
    let program = installed.folder.iter().fold(program, Program::folder);
    Ok(Prepared::new(program, (installed, file)))
}
