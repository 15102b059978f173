//! Connects to a cluster through the state directory of its launcher, or with a key and addresses.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use mobula_command::{Launched, STATE_DEFAULT, Ticket};
use mobula_net::{Identity, Rights, Verb};
use mobula_node::{Node, NodeBuilder};

use crate::error::{Context, OperateError, Result};
use crate::launch::state::StateDir;
use crate::source::Source;

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Cluster")]
pub(super) struct ConnectArgs {
    /// The state directory of `mobula run` or `mobula up`. By default MOBULA_INVITATION is used, or else .mobula.
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// The address of a node, /ip4/HOST/tcp/PORT/p2p/KEY. By default those in the state directory.
    #[arg(long)]
    address: Vec<String>,
    /// A secret key that no running node or command uses. By default one is made and admitted.
    #[arg(long, value_name = "FILE", requires_all = ["address", "membership"])]
    key: Option<PathBuf>,
    /// The certificate for that key.
    #[arg(long, value_name = "FILE", requires = "key", group = "membership")]
    certificate: Option<PathBuf>,
    /// The allowlist, in a cluster without certificates.
    #[arg(long, alias = "allowlist", value_name = "FILE", requires = "key", group = "membership")]
    members: Option<PathBuf>,
}

impl ConnectArgs {
    pub(super) fn of(state: &StateDir) -> Self {
        Self { state: Some(state.path.clone()), ..Self::default() }
    }

    pub(super) async fn observe(&self) -> Result<Source> {
        let observer = self.builder(Rights::of([Verb::Members]))?.observe(CONNECT_TIMEOUT).await;
        observer.map(Source::observer).context("cannot reach the cluster")
    }

    /// Returns the builder of a peer, which gets `rights` if its certificate is made here.
    pub(super) fn builder(&self, rights: Rights) -> Result<NodeBuilder> {
        let Some(file) = &self.key else {
            return self.admitted(rights).map_err(OperateError::new);
        };
        let identity = Identity::load(file).context(file.display())?;
        let builder = Node::builder().key(identity).join(self.address.clone());
        Ok(match (&self.certificate, &self.members) {
            (Some(file), _) => builder.certificate(file),
            (None, Some(file)) => builder.allowlist_file(file),
            (None, None) => builder,
        })
    }

    fn admitted(&self, rights: Rights) -> Result<NodeBuilder, String> {
        if self.address.is_empty() {
            return Ticket::find(self.state.as_deref(), rights).map(Ticket::builder);
        }
        let state = self.state.clone().unwrap_or_else(|| STATE_DEFAULT.into());
        Launched { state, addresses: self.address.clone() }.admit(rights)
    }
}
