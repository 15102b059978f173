//! The Python of a node.

use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use metrics::counter;
use mobula_actors::id::NodeId;
use mobula_actors::{Fault, protocol};
use mobula_net::Verb;
use mobula_node::{Extension, NodeBuilder, StatusTable, WeakNode, extension};
use mobula_resources::process::roster::Roster;
use mobula_resources::store::secret;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::SetOnce;

use crate::environment::Environment;
use crate::process::memory_guard::{KILLS_METRIC, MemoryGuard};
use crate::process::report::{self, Gauges};

/// The extension of a node that runs Python. It has the interpreter and what jobs pass on to their tasks,
/// and it watches the processes.
pub struct Python {
    interpreter: PathBuf,
    /// The name of the socket at which the node serves drivers, if it does.
    pub socket: SetOnce<String>,
    lent: Mutex<HashMap<String, Weak<Environment>>>,
    /// Set once the node has started.
    roster: OnceLock<Arc<Roster>>,
    guard: Mutex<Option<MemoryGuard>>,
    gauges: Mutex<Gauges>,
}

/// Lets a process refer to an environment by an id, until this is dropped.
#[derive(Debug)]
pub struct Loan {
    /// The id, which cannot be guessed.
    pub id: String,
    _environment: Arc<Environment>,
}

/// These services exchange no messages.
#[derive(Debug, Serialize, Deserialize)]
pub struct PythonMsg;
protocol!(PythonMsg = "mobula.python/1", cold);

impl Python {
    /// The label of the nodes that have this service.
    pub const LABEL: &str = "mobula.python";

    /// Adds the service to a node. `interpreter` must be able to import the package `mobula`.
    pub fn add_to(builder: NodeBuilder, interpreter: PathBuf) -> NodeBuilder {
        // Its processes may get another working directory.
        let is_relative = interpreter.components().count() > 1;
        let absolute = std::path::absolute(&interpreter).ok().filter(|_| is_relative);
        let interpreter = absolute.unwrap_or(interpreter);
        builder.label(Self::LABEL).with(Self {
            interpreter,
            socket: SetOnce::new(),
            lent: Mutex::default(),
            roster: OnceLock::new(),
            guard: Mutex::default(),
            gauges: Mutex::default(),
        })
    }

    /// Lends an environment to a job, whose tasks inherit it.
    ///
    /// # Errors
    /// Fails if the system provides no random numbers.
    pub fn lend(&self, environment: Environment) -> std::io::Result<Loan> {
        let (id, environment) =
            (format!("{:x}", u128::from_le_bytes(secret()?)), Arc::new(environment));
        let mut lent = self.lent.lock();
        lent.retain(|_, environment| environment.strong_count() > 0);
        lent.insert(id.clone(), Arc::downgrade(&environment));
        Ok(Loan { id, _environment: environment })
    }

    /// Returns the environment of a [`Loan`].
    pub fn borrow(&self, id: &str) -> Option<Environment> {
        self.lent.lock().get(id)?.upgrade().map(Arc::unwrap_or_clone)
    }

    /// Returns the Python with which the node starts its processes.
    #[must_use]
    pub fn interpreter(&self) -> &Path {
        &self.interpreter
    }
}

impl Extension for Python {
    type Msg = PythonMsg;
    type Status = ();

    fn right(_: &PythonMsg) -> Option<Verb> {
        None
    }

    async fn handle(&self, _: NodeId, _: PythonMsg) {}

    async fn status(&self) {}

    async fn start(&self, node: &WeakNode) -> Result<(), Fault> {
        let Some(node) = node.upgrade() else { return Ok(()) };
        self.roster.get_or_init(|| extension::engine(&node).attached());
        *self.guard.lock() = Some(MemoryGuard::start(&node)?);
        Ok(())
    }

    async fn tables(&self) -> Vec<StatusTable> {
        let mut tables = Vec::from_iter(self.guard.lock().as_ref().and_then(MemoryGuard::table));
        if let Some(roster) = self.roster.get().filter(|roster| !roster.is_empty()).cloned() {
            tables
                .extend(tokio::task::spawn_blocking(move || report::table(roster.census())).await);
        }
        tables
    }

    fn report_metrics(&self) {
        if let Some(roster) = self.roster.get() {
            self.gauges.lock().report(roster.census());
            // An alert sees the first kill only if the counter existed before.
            counter!(KILLS_METRIC).increment(0);
        }
    }

    async fn stop(&self) {
        self.guard.lock().take();
    }
}

impl fmt::Debug for Python {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Python").field(&self.interpreter).finish()
    }
}
