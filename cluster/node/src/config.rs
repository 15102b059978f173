//! The settings that tell a node who it is and where its cluster is.

use std::path::PathBuf;
use std::time::Duration;

use crate::builder::NodeBuilder;
use crate::error::NodeError;

/// The settings that differ between the nodes of one program, as plain data. They come from flags, or
/// from the `MOBULA_*` variables that launchers set.
///
/// # Examples
/// ```no_run
/// use mobula_node::{Node, NodeConfig};
///
/// # async fn run() -> Result<(), mobula_node::NodeError> {
/// let mut flags = NodeConfig::default();
/// flags.listen = Some("10.0.0.7:7000".into());
/// let node = Node::builder().config(flags.or(NodeConfig::from_env()?)).start().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeConfig {
    /// The name that people see, which becomes the label `node=NAME`.
    pub name: Option<String>,
    /// See [`NodeBuilder::listen`].
    pub listen: Option<String>,
    /// See [`NodeBuilder::announce`].
    pub announce: Option<String>,
    /// See [`NodeBuilder::join`].
    pub join: Vec<String>,
    /// See [`NodeBuilder::join_timeout`].
    pub join_timeout: Option<Duration>,
    /// See [`NodeBuilder::retire_after`].
    pub retire_after: Option<Duration>,
    /// See [`NodeBuilder::relay`].
    pub relay: bool,
    /// See [`NodeBuilder::relayed`].
    pub relayed: bool,
    /// See [`NodeBuilder::mdns`].
    pub mdns: bool,
    /// See [`NodeBuilder::key_file`].
    pub key_file: Option<PathBuf>,
    /// See [`NodeBuilder::certificate`].
    pub certificate_file: Option<PathBuf>,
    /// See [`NodeBuilder::allowlist_file`].
    pub allowlist_file: Option<PathBuf>,
    /// See [`NodeBuilder::revocations`].
    pub revocations_file: Option<PathBuf>,
    /// See [`NodeBuilder::label`].
    pub labels: Vec<String>,
    /// See [`NodeBuilder::nodes_on_host`].
    pub nodes_on_host: Option<u32>,
}

impl NodeConfig {
    /// The prefix of the label that carries the name of a node.
    pub const NAME_LABEL: &str = crate::members::member::NAME_LABEL;

    /// The variables that describe one node. A process that the node starts must not inherit them,
    /// or a node in that process would take its place.
    pub const VARIABLES: [&str; 18] = [
        "MOBULA_ANNOUNCE",
        "MOBULA_CERTIFICATE",
        "MOBULA_DASHBOARD",
        "MOBULA_DIR",
        "MOBULA_FIRST",
        "MOBULA_JOIN",
        "MOBULA_KEY",
        "MOBULA_LABELS",
        "MOBULA_LISTEN",
        "MOBULA_MDNS",
        "MOBULA_NAME",
        "MOBULA_NODES",
        "MOBULA_NODES_ON_HOST",
        "MOBULA_NUMBER_ON_HOST",
        "MOBULA_PROBES",
        "MOBULA_RELAY",
        "MOBULA_RELAYED",
        "MOBULA_REVOCATIONS",
    ];

    /// Reads the variables that `docs/reference/clusters.md` lists. Variables that are empty count as not set.
    ///
    /// # Errors
    /// Returns [`NodeError::Variable`] if `MOBULA_NODES_ON_HOST`, `MOBULA_JOIN_TIMEOUT` or `MOBULA_RETIRE_AFTER` is
    /// not a whole number, and the errors of [`switch`](Self::switch).
    pub fn from_env() -> Result<Self, NodeError> {
        let seconds = |count: u32| Duration::from_secs(count.into());
        Ok(Self {
            name: Self::variable("MOBULA_NAME"),
            listen: Self::variable("MOBULA_LISTEN"),
            announce: Self::variable("MOBULA_ANNOUNCE"),
            join: list("MOBULA_JOIN"),
            join_timeout: Self::count("MOBULA_JOIN_TIMEOUT")?.map(seconds),
            retire_after: Self::count("MOBULA_RETIRE_AFTER")?.map(seconds),
            relay: Self::switch("MOBULA_RELAY")?,
            relayed: Self::switch("MOBULA_RELAYED")?,
            mdns: Self::switch("MOBULA_MDNS")?,
            key_file: Self::variable("MOBULA_KEY").map(PathBuf::from),
            certificate_file: Self::variable("MOBULA_CERTIFICATE").map(PathBuf::from),
            allowlist_file: None,
            revocations_file: Self::variable("MOBULA_REVOCATIONS").map(PathBuf::from),
            labels: list("MOBULA_LABELS"),
            nodes_on_host: Self::count("MOBULA_NODES_ON_HOST")?,
        })
    }

    /// Takes the settings that are missing here from `other`. Addresses to join and labels are added.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self {
            name: self.name.or(other.name),
            listen: self.listen.or(other.listen),
            announce: self.announce.or(other.announce),
            join: [self.join, other.join].concat(),
            join_timeout: self.join_timeout.or(other.join_timeout),
            retire_after: self.retire_after.or(other.retire_after),
            relay: self.relay || other.relay,
            relayed: self.relayed || other.relayed,
            mdns: self.mdns || other.mdns,
            key_file: self.key_file.or(other.key_file),
            certificate_file: self.certificate_file.or(other.certificate_file),
            allowlist_file: self.allowlist_file.or(other.allowlist_file),
            revocations_file: self.revocations_file.or(other.revocations_file),
            labels: [self.labels, other.labels].concat(),
            nodes_on_host: self.nodes_on_host.or(other.nodes_on_host),
        }
    }

    /// Reads an environment variable without the spaces around it; `None` if nothing else is there.
    #[must_use]
    pub fn variable(name: &str) -> Option<String> {
        let value = std::env::var(name).ok()?;
        Some(value.trim().to_owned()).filter(|value| !value.is_empty())
    }

    /// Reads an environment variable that turns an option on, with `1` or `true`.
    ///
    /// # Errors
    /// Returns [`NodeError::Switch`] if it holds neither these nor `0` or `false`.
    pub fn switch(name: &'static str) -> Result<bool, NodeError> {
        let Some(value) = Self::variable(name) else { return Ok(false) };
        match value.to_ascii_lowercase().as_str() {
            "1" | "true" => Ok(true),
            "0" | "false" => Ok(false),
            _ => Err(NodeError::Switch { name, value }),
        }
    }

    /// Reads an environment variable that holds a number.
    ///
    /// # Errors
    /// Returns [`NodeError::Variable`] if it holds something else.
    pub fn count(name: &'static str) -> Result<Option<u32>, NodeError> {
        let parse = |value: String| value.parse().map_err(|_| NodeError::Variable { name, value });
        Self::variable(name).map(parse).transpose()
    }
}

impl NodeBuilder {
    /// Applies the settings that `config` has, in place of earlier ones.
    pub fn config(mut self, config: NodeConfig) -> Self {
        let name = config.name.map(|name| format!("{}{name}", NodeConfig::NAME_LABEL));
        self = name.into_iter().chain(config.labels).fold(self, Self::label);
        self = config.listen.into_iter().fold(self, Self::listen);
        self = config.announce.into_iter().fold(self, Self::announce);
        self = config.join_timeout.into_iter().fold(self, Self::join_timeout);
        self = config.retire_after.into_iter().fold(self, Self::retire_after);
        self = if config.relay { self.relay() } else { self };
        self = if config.relayed { self.relayed() } else { self };
        self = if config.mdns { self.mdns() } else { self };
        self = config.key_file.into_iter().fold(self, Self::key_file);
        self = config.certificate_file.into_iter().fold(self, Self::certificate);
        self = config.allowlist_file.into_iter().fold(self, Self::allowlist_file);
        self = config.revocations_file.into_iter().fold(self, Self::revocations);
        config.nodes_on_host.into_iter().fold(self, Self::nodes_on_host).join(config.join)
    }
}

fn list(name: &str) -> Vec<String> {
    let items = NodeConfig::variable(name).unwrap_or_default();
    items.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}
