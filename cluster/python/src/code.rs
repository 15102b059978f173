//! Python code of a driver that runs as process actors: stages of pipelines, and replicas of services.

use std::any::Any;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::{Fault, Protocol};
use mobula_node::extension::engine;
use mobula_node::{Node, NodeBuilder};
use mobula_platform::files::{PrivateFolder, private_folder};
use mobula_resources::process::roster::Work;
use mobula_resources::process::{Prepared, Program};
use mobula_resources::store::{ObjectId, ObjectRef};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::environment::{Environment, Installed, fetch};
use crate::extension::Python;
use crate::process::launch::Launch;
use crate::process::memory_guard::admit_replica;

/// The purpose of the code travels among its variables, which nodes of all releases pass on.
const SERVICE_VARIABLE: &str = "MOBULA_SERVICE";
const STAGE_VARIABLE: &str = "MOBULA_STAGE";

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

/// The files of a program that runs [`PythonCode`]. Keep them for as long as it runs.
#[derive(Debug)]
pub struct CodeFiles {
    _installed: Installed,
    _folder: PrivateFolder,
}

/// The objects that [`PythonCode::copy_to`] has made on one node.
#[derive(Default)]
struct Copies(Mutex<HashSet<ObjectId>>);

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
    builder.host_program_with::<M, _, _>(kind, move |node, code: PythonCode| async move {
        let (program, files) = code.program(&node, module).await?;
        Ok(Prepared::new(program, files))
    })
}

impl PythonCode {
    /// Makes it the code of the replicas of this service, under whose name their output is logged.
    #[must_use]
    pub fn of_service(mut self, name: &str) -> Self {
        self.environment.set_variable(SERVICE_VARIABLE, name.replace('\0', " "));
        self
    }

    /// Makes it the code of this stage, under whose name its output is logged.
    #[must_use]
    pub fn of_stage(mut self, name: &str) -> Self {
        self.environment.set_variable(STAGE_VARIABLE, name.replace('\0', " "));
        self
    }

    /// Installs the environment, and returns the program `python -m MODULE PICKLE` with its files.
    ///
    /// # Errors
    /// Fails if the code cannot be fetched, if its environment cannot be installed, or if it is a replica for which
    /// the node has too little memory.
    pub async fn program(&self, node: &Node, module: &str) -> Result<(Program, CodeFiles), Fault> {
        let installed = self.environment.install(node, None).await?;
        let interpreter =
            installed.interpreter.as_ref().ok_or_else(|| Fault::new("this node runs no Python"))?;
        let folder = private_folder("mobula-code-")?;
        let file = folder.path().join("pickle");
        let (work, owner) = purpose_of(&installed);
        if work == Work::Replica {
            admit_replica(node, &owner, self.pickle.id())?;
        }
        let mut launch = Launch::new(interpreter, module, work, owner).arg(&file);
        if let Some(threads) = self.threads {
            launch = launch.threads(threads as usize);
        }
        // If the code uses tasks, actors or services, it needs no node of its own for that.
        if let Some(socket) =
            node.extension::<Python>().and_then(|python| python.socket.get().cloned())
        {
            launch = launch.env("MOBULA_SOCKET", socket);
        }
        let program = launch.within(&installed).program();
        let pickle = fetch(&self.pickle).await?;
        tokio::task::spawn_blocking(move || std::fs::write(file, pickle)).await??;
        Ok((program, CodeFiles { _installed: installed, _folder: folder }))
    }

    /// Returns the same code in objects of this node, which outlive the node that sent it.
    ///
    /// # Errors
    /// Fails if the objects cannot be read, or the store is full.
    pub async fn copy_to(mut self, node: &Node) -> Result<Self, Fault> {
        let copies = engine(node).attached::<Copies>();
        let Environment { package_files, folder_files, .. } = &mut self.environment;
        for object in [&mut self.pickle].into_iter().chain(package_files).chain(folder_files) {
            *object = node.put(fetch(object).await?.to_vec()).await?;
            copies.0.lock().insert(object.id());
        }
        let mut copies = copies.0.lock();
        let stored: HashSet<_> = node.store().objects().iter().map(|object| object.id).collect();
        copies.retain(|id| stored.contains(id));
        Ok(self)
    }

    /// Whether [`copy_to`](Self::copy_to) has made this object, so that other nodes have the same.
    #[must_use]
    pub fn is_copy(node: &Node, object: ObjectId) -> bool {
        engine(node).attached::<Copies>().0.lock().contains(&object)
    }
}

fn purpose_of(installed: &Installed) -> (Work, String) {
    let value_of = |wanted: &str| {
        let (_, value) = installed.variables.iter().find(|(name, _)| name == wanted)?;
        Some(value.to_string_lossy().into_owned())
    };
    match value_of(STAGE_VARIABLE) {
        Some(stage) => (Work::Stage, stage),
        None => (Work::Replica, value_of(SERVICE_VARIABLE).unwrap_or_else(|| "python".into())),
    }
}
