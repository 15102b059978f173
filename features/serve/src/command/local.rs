//! `mobula serve` and `mobula llm` without a cluster. Their private node starts replicas as any other does.

use std::error::Error;

use mobula_actors::Fault;
use mobula_command::print;
use mobula_environments::{Environment, Python, PythonCode};
use mobula_http::{Metrics, shutdown_signal};
use mobula_node::Node;
use mobula_node::limits::DRAIN_TIMEOUT_DEFAULT;
use serde_json::json;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use super::args::{HostArgs, Target};
use super::{AddTraces, Layers};
use crate::control::orders::Change;
use crate::control::version::Version;
use crate::python::code::{self, Code};
use crate::python::deployment::{Deployment, Plan};
use crate::python::servers;
use crate::python::settings::Interface;

/// Part of the error of a replica whose interface was guessed wrongly; see `_serving/files.py`.
const WRONG_INTERFACE: &str = ", and was started as ";

/// Serves until SIGTERM or SIGINT, blocking the calling thread.
pub(super) fn serve(
    host: &HostArgs,
    target: &Target,
    traces: Option<AddTraces>,
) -> Result<(), Box<dyn Error>> {
    let local = Local { host, target };
    // The replicas do most of the work. Further threads here would take their cores, only to wake each other.
    let threads = std::thread::available_parallelism()?.get().div_ceil(2);
    let runtime = Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    runtime.block_on(async {
        let (builder, layers) = match traces {
            Some(add_traces) => add_traces(Node::builder())?,
            None => (Node::builder(), Vec::new()),
        };
        log_to_stderr(layers, host.access_log);
        let hangups = signal(SignalKind::hangup())?;
        Metrics::install()?;
        let node = code::host(Python::add_to(builder, host.python())).start().await?;
        let served = local.run(&node, hangups).await;
        node.stop().await;
        Ok(served.map_err(|fault| fault.to_string())?)
    })
}

struct Local<'a> {
    host: &'a HostArgs,
    target: &'a Target,
}

impl Local<'_> {
    async fn run(&self, node: &Node, mut hangups: Signal) -> Result<(), Fault> {
        let mut shutdown = std::pin::pin!(node.shut_down_on_signal(DRAIN_TIMEOUT_DEFAULT));
        let (deployment, interface) = tokio::select! {
            biased;
            // Replicas that are still loading have no requests to finish.
            signalled = shutdown_signal() => return Ok(signalled?),
            stopped = &mut shutdown => return Ok(stopped?),
            started = self.start(node) => started?,
        };
        let updates = async {
            while hangups.recv().await.is_some() {
                match self.update(node, &deployment, interface).await {
                    Ok(()) => tracing::info!(target: "mobula::serve", "updated all replicas"),
                    Err(error) => {
                        tracing::error!(target: "mobula::serve", %error, "the old replicas stay")
                    }
                }
            }
        };
        tokio::select! {
            stopped = shutdown => Ok(stopped?),
            () = updates => Ok(()),
        }
    }

    async fn start(&self, node: &Node) -> Result<(Deployment, Interface), Fault> {
        let (code, mut interface) = self.read_sources(node).await?;
        let mut started = self.start_as(node, interface, code.as_ref()).await;
        if started.as_ref().is_err_and(|fault| fault.to_string().contains(WRONG_INTERFACE)) {
            interface =
                if interface == Interface::Asgi { Interface::Class } else { Interface::Asgi };
            started = self.start_as(node, interface, code.as_ref()).await;
        }
        let deployment = started?;
        let routes = deployment.set_routes(&deployment.describe().await?)?;
        print(&format!("listening on {}\n{routes}", deployment.server.url()))
            .map_err(Fault::new)?;
        Ok((deployment, interface))
    }

    async fn start_as(
        &self,
        node: &Node,
        interface: Interface,
        code: Option<&Code>,
    ) -> Result<Deployment, Fault> {
        let plan = self.plan(interface);
        Deployment::start(node, &plan, self.version(&plan, code)?).await
    }

    async fn update(
        &self,
        node: &Node,
        deployment: &Deployment,
        interface: Interface,
    ) -> Result<(), Fault> {
        let (code, _) = self.read_sources(node).await?;
        let version = self.version(&self.plan(interface), code.as_ref())?;
        deployment.change(Change::Update(version)).await?;
        deployment.refresh_routes().await;
        Ok(())
    }

    fn plan(&self, interface: Interface) -> Plan {
        let HostArgs { mut settings, needs, .. } = self.host.clone();
        if let Target::Command(words) = self.target {
            settings.concurrency.get_or_insert_with(|| servers::slots(words, &settings.replicas));
        }
        Plan { name: self.host.name(self.target), interface, settings, needs, is_detached: false }
    }

    /// Stores the sources as they are now, and guesses what they define. A model server has none.
    async fn read_sources(&self, node: &Node) -> Result<(Option<Code>, Interface), Fault> {
        if let Target::Command(_) = self.target {
            return Ok((None, Interface::Model));
        }
        let (host, request) = (self.host.clone(), json!(self.target).to_string());
        let read =
            move || host.run_python("mobula._serving.files", &[&request], "read the sources");
        let mut printed = tokio::task::spawn_blocking(read).await?.map_err(Fault::new)?;
        // The first line has the interface.
        let sources = printed.split_off(printed.iter().take_while(|byte| **byte != b'\n').count());
        let mut environment = Environment::default();
        for (name, value) in &self.host.variables {
            environment.set_variable(name, value);
        }
        let python = PythonCode { pickle: node.put(sources).await?, environment, threads: None };
        let python = python.of_service(&self.host.name(self.target));
        let code = Code { id: fastrand::u64(..), python, command: Vec::new(), given: Vec::new() };
        Ok((Some(code), serde_json::from_slice(&printed)?))
    }

    fn version(&self, plan: &Plan, code: Option<&Code>) -> Result<Version, Fault> {
        let Target::Command(words) = self.target else {
            return code
                .ok_or_else(|| Fault::new("the service has no code"))?
                .version_on(plan, None);
        };
        // A model server is started directly, so that it needs no Python.
        let mut command = servers::model(words, &plan.settings)?.inherit_env();
        for (name, value) in &self.host.variables {
            command = command.env(name, value);
        }
        Ok(Version::of(command.spec().start_timeout(plan.settings.start_timeout)))
    }
}

fn log_to_stderr(mut layers: Layers, logs_access: bool) {
    let access = if logs_access { LevelFilter::INFO } else { LevelFilter::OFF };
    let filter = Targets::new()
        .with_default(Level::WARN)
        .with_targets([("mobula::serve", Level::INFO), ("mobula::process", Level::INFO)])
        .with_target("mobula::http::access", access);
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(false);
    layers.push(lines.with_filter(filter).boxed());
    // A subscriber that the program has already installed is just as good.
    let _ = tracing_subscriber::registry().with(layers).try_init();
}
