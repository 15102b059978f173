//! Joining a cluster as a member.

use std::net::{IpAddr, ToSocketAddrs, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use mobula_node::{Member, Node, NodeConfig, Standing};

/// The flags that say who a node is and where its cluster is. They override the `MOBULA_*` variables.
#[derive(Clone, Debug, Args)]
pub struct MemberArgs {
    /// The address to listen on, such as 10.0.0.7:7000.
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<String>,
    /// The address that other nodes dial, if it differs from that.
    #[arg(long, value_name = "ADDRESS")]
    announce: Option<String>,
    /// The address of a node of the cluster. May be given more than once.
    #[arg(long, value_name = "ADDRESS")]
    join: Vec<String>,
    /// Forward the encrypted connections of members that have --relayed.
    #[arg(long)]
    relay: bool,
    /// Do not listen, as behind NAT, and be reached through members that have --relay.
    #[arg(long, conflicts_with_all = ["listen", "announce", "relay"])]
    relayed: bool,
    /// Find the members on the local network that have this flag too.
    #[arg(long)]
    mdns: bool,
    /// The secret key of this node.
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// The certificate for that key.
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// The allowlist, in a cluster without certificates.
    #[arg(long, value_name = "FILE", conflicts_with = "certificate")]
    allowlist: Option<PathBuf>,
    /// The revocation list, as written by `mobula revoke`.
    #[arg(long, value_name = "FILE", conflicts_with = "allowlist")]
    revocations: Option<PathBuf>,
    /// The name of the node in the dashboard, which becomes its label node=NAME.
    #[arg(long)]
    name: Option<String>,
    /// A label that work can require. May be given more than once.
    #[arg(long, value_name = "NAME")]
    label: Vec<String>,
}

impl MemberArgs {
    /// Returns the settings of these flags.
    ///
    /// # Errors
    /// Fails if the key file does not exist. A node would create one that its certificate is not for.
    pub fn config(&self) -> Result<NodeConfig, String> {
        if let Some(key) = self.key.as_ref().filter(|key| !key.exists()) {
            return Err(format!(
                "there is no key {}: make one with `mobula keygen`",
                key.display()
            ));
        }
        let (flags, mut config) = (self.clone(), NodeConfig::default());
        (config.name, config.labels) = (flags.name, flags.label);
        (config.listen, config.announce, config.join) = (flags.listen, flags.announce, flags.join);
        (config.relay, config.relayed, config.mdns) = (flags.relay, flags.relayed, flags.mdns);
        (config.key_file, config.certificate_file) = (flags.key, flags.certificate);
        (config.allowlist_file, config.revocations_file) = (flags.allowlist, flags.revocations);
        Ok(config)
    }
}

/// Waits until a node that is joining knows what the other members offer. Returns false if it has
/// met none of them within `timeout`. It waits as long again for the members that the first member it
/// has met knows.
pub async fn learn_members(node: &Node, timeout: Duration) -> bool {
    if !node.until(timeout, |members| members.iter().skip(1).any(has_record)).await {
        return false;
    }
    let first = node.members().into_iter().skip(1).find(has_record);
    let Some(first) = first else { return true };
    // Without the right to ask, gossip has to do.
    let mut expected = node.members_of(first.node).await.unwrap_or_default();
    expected.retain(has_record);
    let is_known = |members: &[Member], wanted: &Member| {
        let member = members.iter().find(|member| member.node == wanted.node);
        member.is_some_and(|member| member.standing != Standing::Alive || has_record(member))
    };
    node.until(timeout, |members| expected.iter().all(|wanted| is_known(members, wanted))).await;
    true
}

/// Returns the address of this machine from which it reaches one of these nodes. Nothing is sent.
#[must_use]
pub fn local_address_towards(nodes: &[String]) -> Option<IpAddr> {
    nodes.iter().find_map(|address| {
        let peer = match address.trim().split('/').collect::<Vec<_>>()[..] {
            ["", _, host, ..] => (host, 1).to_socket_addrs(),
            _ => address.trim().to_socket_addrs(),
        };
        let peer = peer.ok()?.next()?;
        let socket = UdpSocket::bind(if peer.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        socket.connect(peer).and_then(|()| socket.local_addr()).ok().map(|local| local.ip())
    })
}

/// Returns the Python that was installed with this program, or else the one on the `PATH`.
#[must_use]
pub fn python_beside_program() -> PathBuf {
    let beside = std::env::current_exe().map(|program| program.with_file_name("python3"));
    beside.ok().filter(|python| python.exists()).unwrap_or_else(|| "python3".into())
}

/// Whether it is a living member that offers something. Commands such as `mobula submit` do not.
fn has_record(member: &Member) -> bool {
    member.standing == Standing::Alive
        && !member.is_visitor()
        && member.cpu_milli.0 + member.memory_bytes.0 > 0
}
