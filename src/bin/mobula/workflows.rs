//! The flags with which a node runs workflows and streams in Python.

use mobula::Node;
use mobula::actors::Fault;
#[cfg(feature = "durable")]
use mobula::durable::{Durable, DurableBuilder, Journal, JournalOptions, python};
use mobula::tasks::command::PythonNode;
use mobula_command::JournalFlags;

const JOURNAL_HELP: &str = "Where they are stored: an SQLite file, which only one node can have, or a \
    PostgreSQL URL. The default with --app is the variable MOBULA_JOURNAL. A node without one only \
    takes part in streams";

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Workflows and streams")]
#[command(mut_arg("journal", |arg| arg.help(JOURNAL_HELP)))]
pub(crate) struct WorkflowArgs {
    /// A Python file or module whose workflows, entities and streams this node runs. May be given more
    /// than once.
    #[arg(long, value_name = "FILE")]
    app: Vec<String>,
    #[command(flatten)]
    storage: JournalFlags,
    /// Show the inputs and results of workflows in the dashboard, to every observer of the cluster.
    #[arg(long, requires = "app")]
    show_values: bool,
    /// A folder of a script's `sys.path`.
    #[arg(long, hide = true)]
    app_folder: Vec<String>,
}

impl WorkflowArgs {
    fn is_unused(&self) -> bool {
        let has_journal = self.storage.journal.is_some() || self.storage.journal_key.is_some();
        !has_journal && self.app.is_empty() && self.app_folder.is_empty()
    }
}

#[cfg(feature = "durable")]
impl WorkflowArgs {
    /// Starts a node whose programs reach workflows and streams, and which hosts the workflows and
    /// streams of its apps.
    pub(crate) async fn start(
        &self,
        mut node: PythonNode,
        start: impl AsyncFnOnce(PythonNode) -> Result<Node, Fault>,
    ) -> Result<Node, Fault> {
        node.tasks = node.tasks.on_request("workflows", python::answer_driver);
        #[cfg(feature = "streams")]
        {
            node.tasks = node.tasks.on_request("streams", |request| async {
                let answer = mobula::streams::python::answer_driver(request).await;
                answer.map_err(super::missing::fault_with_remedy)
            });
        }
        if self.is_unused() {
            return start(node).await;
        }
        let interpreter = node.interpreter.clone().ok_or_else(|| {
            Fault::new("a node with `--cpus 0` runs no Python, so it cannot have a journal")
        })?;
        let app = match self.app.is_empty() {
            true => None,
            false => Some(
                python::load_app(&interpreter, self.app.clone(), self.app_folder.clone()).await?,
            ),
        };

        match app {
            #[cfg(feature = "streams")]
            Some(app) if !app.streams.is_empty() => {
                let streams = mobula::streams::python::PythonStreams::of(&app, &interpreter)?;
                // Without a journal, a node still takes its share of the streams.
                if self.storage.location().is_some() || self.storage.journal_key.is_some() {
                    node = self.with_journal(node, Some(app)).await?;
                }
                let node =
                    start(PythonNode { builder: streams.add_to(node.builder), ..node }).await?;
                streams.serve(&node).await?;
                Ok(node)
            }
            #[cfg(not(feature = "streams"))]
            Some(app) if !app.streams.is_empty() => Err(Fault::new(super::missing::NEEDS_STREAMS)),
            app => start(self.with_journal(node, app).await?).await,
        }
    }

    async fn with_journal(
        &self,
        node: PythonNode,
        app: Option<python::LoadedApp>,
    ) -> Result<PythonNode, Fault> {
        // A script learns at once that its database is away, whereas a lasting node has other work to do.
        let options =
            if node.is_driver { Journal::options() } else { Journal::options().may_be_away() };
        let durable = self.durable(options, app).await?;
        let (builder, tasks) = (node.builder.durable(durable), node.tasks.with_journal());
        Ok(PythonNode { builder, tasks, has_log: true, ..node })
    }

    async fn durable(
        &self,
        options: JournalOptions,
        app: Option<python::LoadedApp>,
    ) -> Result<Durable, Fault> {
        let location = self.storage.location().ok_or_else(|| {
            Fault::new("workflows need a journal: name it with --journal or MOBULA_JOURNAL")
        })?;
        let options = self.storage.journal_key.iter().fold(options, JournalOptions::key_file);
        let durable = Durable::new(options.open(location).await?).show_values(self.show_values);
        Ok(python::host_workflows(durable, app))
    }

    /// Replays the open workflows of the journal with the app, and returns the findings as JSON.
    pub(crate) fn replay(&self, interpreter: Option<std::path::PathBuf>) -> Result<String, Fault> {
        use mobula_node::check::{Effect, Finding};

        let interpreter = interpreter.unwrap_or_else(mobula_command::python_beside_program);
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let app =
                python::load_app(&interpreter, self.app.clone(), self.app_folder.clone()).await?;
            let remedy =
                "`mobula check -- mobula node --app FILE` compares them with a running cluster";
            let unchecked = (!app.streams.is_empty())
                .then(|| Finding::new(Effect::Unchecked, "streams", remedy));
            let durable = self.durable(Journal::options().must_exist(), Some(app)).await?;
            let mut findings = durable.check_workflows().await?;
            findings.extend(unchecked);
            Ok(serde_json::to_string(&findings)?)
        })
    }
}

#[cfg(not(feature = "durable"))]
impl WorkflowArgs {
    pub(crate) async fn start(
        &self,
        node: PythonNode,
        start: impl AsyncFnOnce(PythonNode) -> Result<Node, Fault>,
    ) -> Result<Node, Fault> {
        match self.is_unused() {
            true => start(node).await,
            false => Err(Fault::new(super::missing::NEEDS_DURABLE)),
        }
    }
}
