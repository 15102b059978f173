//! Connecting to a running cluster as an observer.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args};
use mobula_net::{Rights, Verb};
use mobula_node::{Node, NodeBuilder, NodeConfig, Observer, ObserverError};

use crate::launched::STATE_DEFAULT;
use crate::ticket::{INVITATION_VARIABLE, Ticket};

/// The help text of subcommands that take [`ObserveArgs`].
pub const OBSERVE_HELP: &str = "\
The command connects as an observer, and changes nothing in the cluster. In the directory of
`mobula run` or `mobula up`, or with MOBULA_INVITATION, it needs no arguments. Elsewhere it needs its
own key (`mobula keygen`) and a certificate for it (`mobula admit PEER --may members` is enough).
Nodes that do not reply in time are listed. ADDRESS is an address that a node's program gets from
`node.addresses()`. If several are given, the first node that answers is used.

  mobula status /ip4/10.0.0.1/tcp/7000/p2p/12D3... --key observer.key --certificate observer.cert";

/// The node to connect to, and the identity to use.
#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("cluster").required(!has_default_cluster()))]
pub struct ObserveArgs {
    /// The address of a node, /ip4/HOST/tcp/PORT/p2p/KEY.
    #[arg(value_name = "ADDRESS", group = "cluster", requires_all = ["key", "membership"])]
    addresses: Vec<String>,
    /// The state directory of `mobula run` or `mobula up`, by default .mobula.
    #[arg(long, value_name = "DIR", group = "cluster", conflicts_with_all = ["key", "membership", "revocations"])]
    state: Option<PathBuf>,
    /// The secret key of this observer. It must not be the key of a running node.
    #[arg(long, value_name = "FILE", requires = "addresses")]
    key: Option<PathBuf>,
    /// The certificate for that key.
    #[arg(long, value_name = "FILE", group = "membership", requires = "key")]
    certificate: Option<PathBuf>,
    /// The allowlist, in a cluster without certificates.
    #[arg(long, alias = "allowlist", value_name = "FILE", group = "membership", requires = "key")]
    members: Option<PathBuf>,
    /// The revocation list, as written by `mobula revoke`.
    #[arg(long, value_name = "FILE", conflicts_with = "members", requires = "key")]
    revocations: Option<PathBuf>,
    /// Time to wait for replies, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    timeout: u64,
    /// Print the result as one JSON object.
    #[arg(long)]
    pub json: bool,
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
        let Some(key) = &self.key else {
            return Ticket::find(self.state.as_deref(), Rights::of([Verb::Members]))
                .map(Ticket::builder);
        };
        if !key.exists() {
            let key = key.display();
            return Err(format!(
                "{key}: the key file does not exist: create one with `mobula keygen`"
            ));
        }
        let mut peer = Node::builder().key_file(key).join(self.addresses.clone());
        if let Some(file) = &self.certificate {
            peer = peer.certificate(file);
        }
        if let Some(file) = &self.members {
            peer = peer.allowlist_file(file);
        }
        if let Some(file) = &self.revocations {
            peer = peer.revocations(file);
        }
        Ok(peer)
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
        let peer = self.builder()?;
        let timeout = self.timeout();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(async { query(&peer.observe(timeout).await?, timeout).await })?)
    }
}

fn has_default_cluster() -> bool {
    Path::new(STATE_DEFAULT).is_dir() || NodeConfig::variable(INVITATION_VARIABLE).is_some()
}
