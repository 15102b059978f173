//! What a node does differently in a pod of `mobula manifest`.

mod gateway;

use std::net::SocketAddr;

use mobula_actors::SpawnBoxed;
use mobula_net::Identity;
use mobula_node::{Node, NodeBuilder, NodeConfig, WeakNode};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixListener;
use tokio::runtime::Handle;

use crate::error::{Context, OperateError, Result};

/// Applies the settings. The key of a pod is mounted read-only, so the node must not write beside it.
pub(crate) fn configure(builder: NodeBuilder, mut config: NodeConfig) -> Result<NodeBuilder> {
    let Some(file) = config.key_file.take_if(|_| gateway_address().is_some()) else {
        return Ok(builder.config(config));
    };
    if !file.exists() {
        return Err(OperateError::new(format!(
            "the manifest has no key for the pod {}: apply one from `mobula manifest` with this \
             many --nodes, or scale the StatefulSet down again",
            config.name.unwrap_or_default()
        )));
    }
    Ok(builder.config(config).key(Identity::load(&file).context(file.display())?))
}

/// Lets the commands in this pod, and those behind a forwarded port, reach the cluster.
pub(crate) async fn admit_commands(node: &Node) -> Result<()> {
    let key = NodeConfig::variable("MOBULA_KEY").map(std::path::PathBuf::from);
    let has_invitation = key.is_some_and(|key| key.with_extension("commands").exists());
    if let Some(name) = NodeConfig::variable("MOBULA_SOCKET").filter(|_| has_invitation) {
        let name = name + ".address";
        let listener = mobula_platform::sockets::listen_for_packets(name.as_bytes())
            .and_then(UnixListener::from_std)
            .context(format!("cannot open the socket {name}"))?;
        Handle::current().spawn_boxed(tell_address(node.downgrade(), listener));
    }
    match gateway_address() {
        Some(address) => gateway::open(node, &address).await,
        None => Ok(()),
    }
}

/// Whether the name by which pods find each other leads only to this one, as after `kubectl scale`.
pub(crate) async fn is_only_pod() -> bool {
    let (Some(_), Some(seed), Some(own)) = (
        gateway_address(),
        NodeConfig::variable("MOBULA_JOIN"),
        NodeConfig::variable("POD_IP").and_then(|ip| ip.parse::<std::net::IpAddr>().ok()),
    ) else {
        return false;
    };
    let found = tokio::net::lookup_host(seed).await.into_iter().flatten();
    let found: Vec<SocketAddr> = found.collect();
    !found.is_empty() && found.iter().all(|address| address.ip() == own)
}

/// Only a manifest sets it. The node's children inherit it, but not its name.
fn gateway_address() -> Option<String> {
    NodeConfig::variable("MOBULA_NAME").and_then(|_| NodeConfig::variable("MOBULA_GATEWAY"))
}

/// The address is no secret. The keys of the commands are in a file.
async fn tell_address(node: WeakNode, listener: UnixListener) {
    loop {
        let Ok((mut socket, _)) = listener.accept().await else {
            tokio::time::sleep(gateway::ACCEPT_PAUSE).await;
            continue;
        };
        let Some(address) = node.upgrade().and_then(|it| it.addresses().into_iter().next()) else {
            return;
        };
        // The command reports a missing answer.
        let _ = socket.write_all(address.as_bytes()).await;
    }
}
