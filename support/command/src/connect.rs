//! Connecting to a running cluster as a client.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::{ArgGroup, Args};
use mobula_net::{Identity, Rights, Verb};
use mobula_node::{Node, NodeBuilder, NodeConfig, Observer, ObserverError};
use tokio::runtime::Runtime;

use crate::launched::{Launched, STATE_DEFAULT};
use crate::member::learn_members;
use crate::pod;
use crate::ticket::{INVITATION_VARIABLE, Ticket};

/// The help text of subcommands that take [`ObserveArgs`].
pub const OBSERVE_HELP: &str = "\
The command connects as an observer, and changes nothing in the cluster. In the directory of
`mobula run`, `up` or `manifest`, in a pod, or with MOBULA_INVITATION, it needs no arguments. A manifest's
cluster is reached through `kubectl port-forward NAME-0 7000`. Elsewhere the command needs its
own key (`mobula keygen`) and a certificate for it (`mobula admit PEER --may members` is enough).
Nodes that do not reply in time are listed. ADDRESS is HOST:PORT, or what a node's program gets from
`node.addresses()`. If several are given, the first node that answers is used.

  mobula status --address 10.0.0.1:7000 --key observer.key --certificate observer.cert";

/// How long a visitor waits for the cluster to answer.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The flags with which a client finds its cluster, and proves that it is a member.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Cluster")]
pub struct ConnectArgs {
    /// The state directory of `mobula run`, `up` or `manifest`. By default MOBULA_INVITATION is used, or else .mobula.
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// The address of a node, such as 10.0.0.1:7000. By default those in the state directory.
    #[arg(long)]
    address: Vec<String>,
    /// The local end of `kubectl port-forward POD 7000`. By default MOBULA_VIA, or 7000 beside a manifest.
    #[arg(long, value_name = "PORT", conflicts_with = "address")]
    via: Option<String>,
    /// A secret key that no running node or command uses. By default one is made and admitted.
    #[arg(long, value_name = "FILE", requires_all = ["address", "membership"])]
    key: Option<PathBuf>,
    /// The certificate for that key.
    #[arg(long, value_name = "FILE", group = "membership", requires = "key")]
    certificate: Option<PathBuf>,
    /// The allowlist, in a cluster without certificates.
    #[arg(long, value_name = "FILE", group = "membership", requires = "key")]
    allowlist: Option<PathBuf>,
    /// The revocation list, as written by `mobula revoke`.
    #[arg(long, value_name = "FILE", conflicts_with = "allowlist", requires = "key")]
    revocations: Option<PathBuf>,
}

/// The flags of a subcommand that asks a cluster one question.
#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("some_cluster")
    .args(["address", "state"])
    .multiple(true)
    .required(!has_default_cluster()))]
pub struct ObserveArgs {
    /// Time to wait for replies, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    timeout: u64,
    /// Print the result as one JSON object.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    cluster: ConnectArgs,
}

impl ConnectArgs {
    /// Returns the flags for the cluster of a state directory.
    #[must_use]
    pub fn of_state(state: PathBuf) -> Self {
        Self { state: Some(state), ..Self::default() }
    }

    /// Returns the builder of a client, which gets `rights` if its certificate is made here.
    ///
    /// # Errors
    ///
    /// Fails if the key cannot be read, or if the state directory has no cluster.
    pub fn builder(&self, rights: Rights) -> Result<NodeBuilder, String> {
        let Some(key) = &self.key else { return self.admitted(rights) };
        let mut config = NodeConfig::default();
        (config.join, config.certificate_file) = (self.address.clone(), self.certificate.clone());
        (config.allowlist_file, config.revocations_file) =
            (self.allowlist.clone(), self.revocations.clone());
        Ok(Node::builder().key(load(key)?).config(config))
    }

    /// Lets a Python program join the same cluster. Returns the arguments of its `mobula.init`, which are the addresses,
    /// the key and the certificate if a key was given.
    ///
    /// # Errors
    ///
    /// Fails if the state directory has no cluster, or for a flag that scripts have no argument for.
    pub fn pass_to(
        &self,
        script: &mut Command,
    ) -> Result<Option<(&[String], &Path, &Path)>, String> {
        if self.allowlist.is_some() || self.revocations.is_some() {
            return Err(
                "this command takes neither --allowlist nor --revocations: use a certificate"
                    .into(),
            );
        }
        if let Some((key, certificate)) = self.key.as_deref().zip(self.certificate.as_deref()) {
            return Ok(Some((&self.address, key, certificate)));
        }
        let state = self.state.clone().unwrap_or_else(|| STATE_DEFAULT.into());
        let cluster = if !self.address.is_empty() {
            Launched { state, addresses: self.address.clone() }
        } else if self.state.is_some()
            || NodeConfig::variable(INVITATION_VARIABLE).is_none() && self.via.is_some()
        {
            Launched::find(&state)?
        } else {
            script.envs(Launched::script_variables()?);
            script.envs(self.via.iter().map(|via| (pod::VIA_VARIABLE, via)));
            return Ok(None);
        };
        script.env_remove("MOBULA_SOCKET").envs(cluster.inviting_variables(self.via.clone())?);
        Ok(None)
    }

    fn admitted(&self, rights: Rights) -> Result<NodeBuilder, String> {
        if self.address.is_empty() {
            return Ticket::find_via(self.state.as_deref(), self.via.clone(), rights)
                .map(Ticket::builder);
        }
        let state = self.state.clone().unwrap_or_else(|| STATE_DEFAULT.into());
        Launched { state, addresses: self.address.clone() }.admit(rights)
    }
}

impl ObserveArgs {
    /// Returns how long to wait for replies.
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }

    /// Returns a builder with the key, the membership and the addresses of these flags.
    ///
    /// # Errors
    ///
    /// Fails if the key file does not exist, or if the state directory has no cluster.
    pub fn builder(&self) -> Result<NodeBuilder, String> {
        self.cluster.builder(Rights::of([Verb::Members]))
    }

    /// Connects as an observer and runs `query` with the timeout, blocking the calling thread.
    ///
    /// # Errors
    ///
    /// Fails if no node accepts the observer, or if the query fails.
    pub fn query<T>(
        &self,
        query: impl AsyncFnOnce(&Observer, Duration) -> Result<T, ObserverError>,
    ) -> Result<T, Box<dyn Error>> {
        let (runtime, observer) = self.connect()?;
        Ok(runtime.block_on(async move { query(&observer, self.timeout()).await })?)
    }

    /// Not generic, so that the start of an observer is compiled only in this crate.
    fn connect(&self) -> Result<(Runtime, Observer), Box<dyn Error>> {
        let builder = self.builder()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let observer = runtime.block_on(builder.observe(self.timeout()))?;
        Ok((runtime, observer))
    }
}

/// Joins a cluster as a visitor with these rights, runs `work`, and leaves. It blocks the calling thread.
///
/// # Errors
///
/// Fails if no node of the cluster answers, or if `work` fails.
pub fn as_visitor<T>(
    cluster: &ConnectArgs,
    rights: Rights,
    work: impl AsyncFnOnce(&Node) -> Result<T, Box<dyn Error>>,
) -> Result<T, Box<dyn Error>> {
    let builder = cluster.builder(rights)?.visitor();
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let node = builder.start().await?;
        let result = match learn_members(&node, JOIN_TIMEOUT).await {
            true => work(&node).await,
            false => Err("no node of the cluster answers".into()),
        };
        node.stop().await;
        result
    })
}

fn load(key: &Path) -> Result<Identity, String> {
    let file = key.display();
    if !key.exists() {
        return Err(format!(
            "{file}: the key file does not exist: create one with `mobula keygen`"
        ));
    }
    Identity::load(key).map_err(|error| format!("{file}: {error}"))
}

fn has_default_cluster() -> bool {
    Path::new(STATE_DEFAULT).is_dir()
        || NodeConfig::variable(INVITATION_VARIABLE).is_some()
        || pod::invitation_file().is_some()
}
