//! The arguments of a supervisor, the same for all its runs.

use std::cell::LazyCell;
use std::fmt;
use std::sync::{Arc, OnceLock};

use mobula_actors::spawner::{Spawner, TreePath};
use mobula_actors::{Context, Fault};

use crate::child_entry::ChildEntry;
use crate::directory::Directory;
use crate::error::SuperviseError;
use crate::event::Event;
use crate::previous::PreviousChild;
use crate::spec::{Hook, SupervisorSpec};
use crate::stored::TreeStore;
use crate::strategy::Strategy;
use crate::supervisor::Supervisor;

/// The arguments of one supervisor.
#[derive(Clone)]
pub struct SupervisorArgs {
    pub(crate) spec: Arc<SupervisorSpec>,
    pub(crate) spawner: Arc<dyn Spawner>,
    pub(crate) directory: Arc<Directory>,
    /// Empty for the root; otherwise it ends with a slash.
    pub(crate) path: String,
    /// The name of the root.
    pub(crate) tree: Option<Arc<str>>,
    hook: Option<Hook>,
    pub(crate) store: Option<Arc<dyn TreeStore>>,
    /// The reason why the first start failed.
    pub(crate) failure: Arc<OnceLock<SuperviseError>>,
}

impl SupervisorArgs {
    pub(crate) fn root(
        spec: SupervisorSpec,
        spawner: Arc<dyn Spawner>,
        previous: Vec<PreviousChild>,
    ) -> Self {
        Self {
            hook: spec.hook.clone(),
            store: spec.store.clone(),
            tree: spec.name.as_deref().map(Into::into),
            spec: Arc::new(spec),
            spawner,
            directory: Arc::new(Directory::with(previous)),
            path: String::new(),
            failure: Arc::default(),
        }
    }

    pub(crate) fn below(&self, id: &str, spec: SupervisorSpec) -> Self {
        Self {
            hook: spec.hook.clone().or_else(|| self.hook.clone()),
            spec: Arc::new(spec),
            path: format!("{}{id}/", self.path),
            failure: Arc::default(),
            ..self.clone()
        }
    }
}

impl SupervisorArgs {
    /// Checks whether the supervisor is needed, and registers its name.
    pub(crate) fn admit(&self, ctx: &mut Context<Supervisor>) -> Result<(), Fault> {
        if self.spec.needed.as_ref().is_some_and(|needed| !needed()) {
            self.fail(SuperviseError::Ignored);
            return Err(ctx.ignore());
        }
        let Some(name) = &self.spec.name else { return Ok(()) };
        let named = ctx.engine().register(name, &ctx.me());
        named.map_err(|error| self.fail(SuperviseError::Name(error)))
    }

    /// Stores the error for the caller that starts the tree.
    pub(crate) fn fail(&self, error: SuperviseError) -> Fault {
        let fault = Fault::from(error.clone());
        let _ = self.failure.set(error);
        fault
    }

    /// The path of the supervisor; empty for the root.
    pub(crate) fn own_path(&self) -> &str {
        self.path.trim_end_matches('/')
    }

    /// The path of the child, or its actor id under a dynamic supervisor.
    pub(crate) fn name(&self, entry: &ChildEntry) -> String {
        match self.spec.strategy {
            Strategy::Dynamic => format!("{}{}", self.path, entry.actor),
            _ => self.path_of(&entry.id),
        }
    }

    pub(crate) fn path_of(&self, id: &str) -> String {
        [&self.path, id].concat()
    }

    /// Returns the position of a child, by which a later incarnation of the tree finds it. `None`
    /// if the tree has no name.
    pub(crate) fn tree_path(&self, id: &str) -> Option<TreePath> {
        let tree = self.tree.as_deref().filter(|_| self.spec.strategy != Strategy::Dynamic)?;
        Some(TreePath { tree: tree.into(), child: self.path_of(id) })
    }

    /// Logs an event and passes it to the hook. It is only built if someone is interested.
    pub(crate) fn emit(&self, event: impl FnOnce() -> Event) {
        let event = LazyCell::new(event);
        tracing::debug!(event = %*event, "supervision event");
        if let Some(hook) = &self.hook {
            hook(&event);
        }
    }
}

impl fmt::Debug for SupervisorArgs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SupervisorArgs({:?})", self.path)
    }
}
