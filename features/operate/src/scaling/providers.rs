//! The providers that come with Mobula.

use futures::{StreamExt, stream};
use rustix::process::Signal;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::process::Command;

pub use super::kubernetes::Kubernetes;
use super::provider::{Instance, Provider};
use crate::error::{Context, OperateError, Result};
use crate::launch::local;
use crate::launch::ssh::{HOSTS_AT_A_TIME, RemoteNode};
use crate::launch::state::StateDir;
use crate::launch::subprocess::{output, strings};

/// More processes of this program on this machine, under `mobula run`. Each offers as much capacity
/// as the others, so the machine is oversubscribed: this is for trying out autoscaling.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct LocalProcesses;

/// The hosts that are marked `spare = true` in the file of `mobula up`. The nodes need `ssh` access
/// to them, but not the key of the cluster.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct SshHosts;

/// Any program that reads one JSON request from its standard input and prints one JSON answer. An
/// exit status other than 0 is a failure, and its standard error the reason.
///
/// | request | answer |
/// |---|---|
/// | `{"action":"list"}` | `{"nodes":["a","b"]}` |
/// | `{"action":"add"}` | `{"name":"c"}` |
/// | `{"action":"remove","name":"c"}` | ignored |
#[derive(Debug)]
pub struct JsonCommand(Vec<String>);

impl LocalProcesses {
    const PREFIX: &str = "auto-";

    /// Creates the provider. Its calls fail unless `mobula run` has started the program.
    #[must_use]
    pub fn new() -> Self {
        Self
    }

    fn state() -> Result<StateDir> {
        let state = std::env::var_os("MOBULA_STATE").map(StateDir::at);
        state.ok_or_else(|| {
            OperateError::new("start the program with `mobula run` to add local nodes")
        })
    }
}

impl Provider for LocalProcesses {
    async fn list(&self) -> Result<Vec<Instance>> {
        let names = local::running(&Self::state()?).into_iter();
        Ok(names.filter(|name| name.starts_with(Self::PREFIX)).map(Instance::new).collect())
    }

    async fn add(&self) -> Result<String> {
        let state = Self::state()?;
        let earlier =
            state.node_names().iter().filter(|name| name.starts_with(Self::PREFIX)).count();
        let name = format!("{}{}", Self::PREFIX, earlier + 1);
        let mut command =
            Command::new(std::env::current_exe().context("cannot find this program")?);
        command.args(std::env::args_os().skip(1)).env("MOBULA_NODES", "2");
        // The nodes of the launcher have all GPUs of the host.
        command.env("MOBULA_NUMBER_ON_HOST", "0");
        let mut child = local::spawn(&state, &name, command)?;
        tokio::spawn(async move { child.wait().await });
        Ok(name)
    }

    async fn remove(&self, name: &str) -> Result<()> {
        local::signal(&Self::state()?, name, Signal::TERM);
        Ok(())
    }
}

impl SshHosts {
    /// Creates the provider. Its calls fail unless `mobula up` has started the program.
    #[must_use]
    pub fn new() -> Self {
        Self
    }

    /// Returns the spare hosts whose node is `running`, or `stopped`. A host that cannot be reached is
    /// neither, so it is not used, and not removed either.
    async fn with_status(wanted: &str) -> Result<Vec<RemoteNode>> {
        let spares =
            std::env::var("MOBULA_SPARES").context("start the program with `mobula up`")?;
        let spares: Vec<RemoteNode> = serde_json::from_str(&spares).context("MOBULA_SPARES")?;
        let calls: Vec<_> = spares.iter().map(|host| host.control("status")).collect();
        let statuses: Vec<_> = stream::iter(calls).buffered(HOSTS_AT_A_TIME).collect().await;
        if let Some(Err(error)) = statuses.first().filter(|_| statuses.iter().all(Result::is_err)) {
            return Err(error.clone());
        }
        let hosts = spares.into_iter().zip(statuses);
        Ok(hosts.filter_map(|(host, status)| (status.ok()? == wanted).then_some(host)).collect())
    }
}

impl Provider for SshHosts {
    async fn list(&self) -> Result<Vec<Instance>> {
        Ok(Self::with_status("running")
            .await?
            .iter()
            .map(|host| Instance::new(&host.name))
            .collect())
    }

    async fn add(&self) -> Result<String> {
        let host = Self::with_status("stopped").await?.into_iter().next();
        let host = host
            .ok_or_else(|| OperateError::new("all spare hosts are in use or cannot be reached"))?;
        host.control("start").await?;
        Ok(host.name)
    }

    async fn remove(&self, name: &str) -> Result<()> {
        let running = Self::with_status("running").await?;
        let Some(host) = running.iter().find(|host| host.name == name) else { return Ok(()) };
        host.control("stop").await.map(drop)
    }
}

impl JsonCommand {
    /// Runs this program with these arguments once for each request.
    pub fn new(command: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self(strings(command))
    }

    async fn send(&self, request: Value) -> Result<String> {
        output(&self.0, &[], format!("{request}\n").as_bytes()).await
    }

    async fn ask<T: DeserializeOwned>(&self, action: &str, field: &str) -> Result<T> {
        let answer = self.send(json!({ "action": action })).await?;
        let invalid = format!("the answer to {action:?} must be a JSON object with {field:?}");
        let answer: Value =
            serde_json::from_str(answer.trim_start_matches('\u{feff}')).context(&invalid)?;
        T::deserialize(&answer[field]).context(invalid)
    }
}

impl Provider for JsonCommand {
    async fn list(&self) -> Result<Vec<Instance>> {
        Ok(self.ask::<Vec<String>>("list", "nodes").await?.into_iter().map(Instance::new).collect())
    }

    async fn add(&self) -> Result<String> {
        self.ask("add", "name").await
    }

    async fn remove(&self, name: &str) -> Result<()> {
        self.send(json!({ "action": "remove", "name": name })).await.map(drop)
    }
}
