//! The part of `mobula node` that makes it a member that can be watched, scaled and given jobs.

use std::path::Path;
use std::time::Duration;

use clap::{Args, ValueEnum};
use mobula_command::PYTHON_MARK;
use mobula_http::Metrics;
use mobula_node::{Node, NodeBuilder, NodeConfig};

use super::declared::actor::DeclaredActor;
use super::declared::trial::{self, Depth};
use super::declared::{Declaration, extension, trial_time};
use super::run::REPLACEMENT_MARK;
use crate::error::{OperateError, Result};
use crate::launch::state::write_atomically;
use crate::providers::{JsonCommand, Kubernetes, LocalProcesses, SshHosts};
use crate::{Autoscaler, OperateBuilder, Recorder, env, scaling};

/// What the node of a script prints into its terminal: warnings, and the output of its own processes.
const DRIVER_LOG: &str = "warn,mobula::process=info";
/// The same for a private node, to which warnings about a cluster do not apply.
const PRIVATE_LOG: &str = "mobula::device=warn,mobula::serve=warn,mobula::process=info,mobula_operate::otlp=warn,opentelemetry=warn";

/// The flags of `mobula node` for services, jobs and autoscaling.
#[derive(Debug, Args)]
#[command(next_help_heading = "Jobs and autoscaling")]
pub struct OperateArgs {
    /// A service that the cluster always runs, as the arguments of `mobula serve` in one quoted text. May be
    /// given more than once.
    #[arg(long, value_name = "'FILE.py:NAME FLAGS'", help_heading = "Services", value_parser = Declaration::of_service)]
    serve: Vec<Declaration>,
    /// The same for a model server, as the arguments of `mobula llm`.
    #[arg(long, value_name = "'FLAGS -- COMMAND'", help_heading = "Services", allow_hyphen_values = true, value_parser = Declaration::of_model)]
    llm: Vec<Declaration>,
    /// A detached actor that the cluster always runs: a class with `@mobula.actor`, or the result of its `spec`. May be
    /// given more than once.
    #[arg(long = "actor", value_name = "FILE.py:NAME", help_heading = "Services", value_parser = DeclaredActor::parse)]
    actors: Vec<DeclaredActor>,
    /// Join without first loading each service and actor on trial, and start no temporary replica. A bad version then does not stop its rollout.
    #[arg(long, help_heading = "Services")]
    no_trial: bool,
    /// Import the services and actors, decode the checkpoints of the cluster, and exit.
    #[arg(long, hide = true)]
    only_import: bool,
    /// Refuse the programs of `mobula submit`.
    #[arg(long)]
    no_jobs: bool,
    /// Add nodes while work waits, and remove them when they are idle. Give every node the same flags.
    #[arg(long, value_name = "PROVIDER", group = "provider")]
    autoscale: Option<Provider>,
    /// The same with a program of your own, which answers requests in JSON.
    #[arg(long, value_name = "PROGRAM", group = "provider")]
    autoscale_with: Option<String>,
    /// The least number of added nodes, or on Kubernetes of all pods [default: 0, or -n of the manifest].
    #[arg(long, value_name = "N", requires = "provider")]
    min_nodes: Option<usize>,
    /// The largest such number [default: 8, or --max-nodes of the manifest].
    #[arg(long, value_name = "N", requires = "provider")]
    max_nodes: Option<usize>,
    /// How long an added node must be idle before it is removed [default: 300].
    #[arg(long, value_name = "SECONDS", requires = "provider")]
    idle_timeout: Option<u32>,
    /// How long an added node may take to join before it is removed [default: 600, and the --start-timeout of each
    /// declared service].
    #[arg(long, value_name = "SECONDS", requires = "provider")]
    node_start_timeout: Option<u32>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Provider {
    /// More processes on this machine, under `mobula run`.
    Local,
    /// The spare hosts of `mobula up`.
    Ssh,
    /// The pods of `mobula manifest --max-nodes`.
    Kubernetes,
}

impl OperateArgs {
    /// Returns the arguments of `mobula` that the declared services stand for.
    #[must_use]
    pub fn service_commands(&self) -> Vec<Vec<String>> {
        self.services().iter().map(Declaration::to_words).collect()
    }

    /// Loads each actor and each service once that a node with this Python and these settings could run. The first nodes of
    /// `mobula run` skip that, since they all have the same files.
    ///
    /// # Errors
    /// Fails if a service cannot be loaded.
    pub async fn try_services(&self, python: &Path, config: &NodeConfig) -> Result<()> {
        let services = self.services();
        Declaration::check_distinct(&services).map_err(OperateError::new)?;
        let dir =
            NodeConfig::variable("MOBULA_STATE").and_then(|_| NodeConfig::variable("MOBULA_DIR"));
        let is_among_first =
            dir.is_some_and(|dir| !Path::new(&dir).join(REPLACEMENT_MARK).exists());
        let depth = if self.only_import { Depth::Import } else { Depth::Start };
        if (services.is_empty() && self.actors.is_empty()) || self.no_trial || is_among_first {
            services.iter().for_each(Declaration::accept_as_proven);
        } else {
            Box::pin(trial::run(&services, &self.actors, python, config, depth)).await?;
        }
        if self.only_import {
            std::process::exit(0);
        }
        Ok(())
    }

    /// Adds the services, jobs and the autoscaler, and lets the Python programs beside the launcher find the node.
    ///
    /// # Errors
    /// Fails if the provider does not fit the launcher.
    pub fn apply(&self, builder: NodeBuilder) -> Result<NodeBuilder> {
        if self.only_import {
            return Err(OperateError::new("a node with `--cpus 0` runs no Python"));
        }
        let builder = self.autoscaler()?.into_iter().fold(builder, NodeBuilder::autoscale);
        let builder = extension::add(builder, &self.services(), &self.actors);
        if let Some(dir) = NodeConfig::variable("MOBULA_DIR") {
            write_atomically(&Path::new(&dir).join(PYTHON_MARK), "")?;
        }
        Ok(if self.no_jobs { builder } else { builder.accept_jobs() })
    }

    fn services(&self) -> Vec<Declaration> {
        [self.serve.clone(), self.llm.clone()].concat()
    }

    fn autoscaler(&self) -> Result<Option<Autoscaler>> {
        let needs = |variable, launcher| {
            let wrong =
                || OperateError::new(format!("this --autoscale works only under `{launcher}`"));
            NodeConfig::variable(variable).ok_or_else(wrong)
        };
        let mut autoscaler = match (self.autoscale, &self.autoscale_with) {
            (Some(Provider::Local), _) => {
                needs("MOBULA_STATE", "mobula run").map(|_| Autoscaler::new(LocalProcesses))?
            }
            (Some(Provider::Ssh), _) => {
                needs("MOBULA_SPARES", "mobula up").map(|_| Autoscaler::new(SshHosts))?
            }
            (Some(Provider::Kubernetes), _) => {
                let name = needs("MOBULA_STATEFUL_SET", "mobula manifest --max-nodes N")?;
                Autoscaler::new(Kubernetes::stateful_set(name))
            }
            (None, Some(program)) => Autoscaler::new(JsonCommand::new([program])),
            (None, None) => return Ok(None),
        };
        autoscaler = self.min_nodes.into_iter().fold(autoscaler, Autoscaler::min_nodes);
        autoscaler = self.max_nodes.into_iter().fold(autoscaler, Autoscaler::max_nodes);
        let start_timeout =
            self.node_start_timeout.map(|seconds| Duration::from_secs(seconds.into()));
        let default = || scaling::START_TIMEOUT_DEFAULT + trial_time(&self.services());
        autoscaler = autoscaler.start_timeout(start_timeout.unwrap_or_else(default));
        let idle_timeout = self.idle_timeout.map(|seconds| Duration::from_secs(seconds.into()));
        Ok(Some(idle_timeout.into_iter().fold(autoscaler, Autoscaler::idle_timeout)))
    }
}

/// Starts a node as [`OperateBuilder::start_from_env`] does, but with these settings, and
/// with metrics beside its probes.
///
/// # Errors
/// Fails if a variable is invalid or the node cannot start.
pub async fn start_member(builder: NodeBuilder, config: NodeConfig) -> Result<Node> {
    if NodeConfig::variable("MOBULA_PROBES").is_some() {
        env::served(Metrics::shared());
    }
    env::start(builder, config).await
}

/// Starts the node of a script, so that the dashboard and the autoscaler see its work.
///
/// # Errors
/// Fails if a variable is invalid or the node cannot start.
pub async fn start_driver(builder: NodeBuilder) -> Result<Node> {
    let builder = env::observed(scaling::report_demand(builder), Recorder::new(), DRIVER_LOG)?;
    builder.start().await.map_err(OperateError::new)
}

/// Starts the node of a Python program that has neither a cluster nor a dashboard, and so no recorder.
///
/// # Errors
/// Fails if a variable is invalid or the node cannot start.
pub async fn start_private(builder: NodeBuilder) -> Result<Node> {
    env::observed_privately(builder, PRIVATE_LOG)?.start().await.map_err(OperateError::new)
}
