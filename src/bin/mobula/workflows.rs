//! The flags with which a node runs workflows in Python.

use std::ffi::OsString;
use std::path::PathBuf;

use mobula::actors::Fault;
use mobula::tasks::command::PythonNode;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Workflows")]
pub(crate) struct WorkflowArgs {
    /// A Python file or module whose workflows and entities this node runs. May be given more than once.
    #[arg(long, value_name = "FILE")]
    app: Vec<String>,
    /// Where they are stored: an SQLite file, which only one node can have, or a PostgreSQL URL. The
    /// default with --app is the variable MOBULA_JOURNAL.
    #[arg(long, value_name = "LOCATION")]
    journal: Option<OsString>,
    /// The key of an encrypted journal.
    #[arg(long, value_name = "FILE")]
    journal_key: Option<PathBuf>,
    /// A folder of a script's `sys.path`.
    #[arg(long, hide = true)]
    app_folder: Vec<String>,
}

impl WorkflowArgs {
    fn is_unused(&self) -> bool {
        let has_journal = self.journal.is_some() || self.journal_key.is_some();
        !has_journal && self.app.is_empty() && self.app_folder.is_empty()
    }
}

#[cfg(feature = "durable")]
impl WorkflowArgs {
    /// Lets the programs of a node reach workflows, and makes it a host of those of its apps.
    pub(crate) async fn apply(&self, mut node: PythonNode) -> Result<PythonNode, Fault> {
        use mobula::durable::{Durable, DurableBuilder, Journal, JournalOptions, python};

        node.tasks = node.tasks.on_request("workflows", python::answer_driver);
        if self.is_unused() {
            return Ok(node);
        }
        let Some(interpreter) = &node.interpreter else {
            return Err(Fault::new(
                "a node with `--cpus 0` runs no Python, so it cannot have a journal",
            ));
        };
        let Some(location) = self.journal.clone().or_else(|| std::env::var_os("MOBULA_JOURNAL"))
        else {
            return Err(Fault::new(
                "workflows need a journal: name it with --journal or MOBULA_JOURNAL",
            ));
        };
        let options = self.journal_key.iter().fold(Journal::options(), JournalOptions::key_file);
        let durable = Durable::new(options.open(location).await?);
        let (sources, folders) = (self.app.clone(), self.app_folder.clone());
        let app = match sources.is_empty() {
            true => None,
            false => Some(python::load_app(interpreter, sources, folders).await?),
        };
        let durable = python::host_workflows(durable, app);
        Ok(PythonNode { builder: node.builder.durable(durable), has_log: true, ..node })
    }
}

#[cfg(not(feature = "durable"))]
impl WorkflowArgs {
    pub(crate) async fn apply(&self, node: PythonNode) -> Result<PythonNode, Fault> {
        match self.is_unused() {
            true => Ok(node),
            false => Err(Fault::new("workflows need a build with the feature `durable`")),
        }
    }
}
