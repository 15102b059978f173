//! Dials through a gateway: one port, such as that of `kubectl port-forward`, that leads to all members.
//!
//! The dialler sends one line with the address that it wants, and then speaks to that member as always. The
//! gateway therefore sees only encrypted bytes. An empty line stands for the gateway's own node.

use std::io;
use std::net::SocketAddr;

use libp2p::{Multiaddr, multiaddr::Protocol, tcp};
use tokio::{io::AsyncWriteExt, net::TcpStream};

use super::admission::host;

/// Returns the host and the port of a plain TCP address.
pub(super) fn target_of(address: &Multiaddr) -> Option<SocketAddr> {
    let Some(Protocol::Tcp(port)) = address.iter().nth(1) else { return None };
    Some(SocketAddr::new(host(address)?, port))
}

pub(super) async fn dial(
    gateway: SocketAddr,
    target: SocketAddr,
) -> io::Result<tcp::tokio::TcpStream> {
    // A gateway that refuses must not pass for a member that has crashed.
    let mut socket = TcpStream::connect(gateway)
        .await
        .map_err(|error| io::Error::other(format!("the gateway {gateway} failed: {error}")))?;
    socket.set_nodelay(true)?;
    let line = if target == gateway { "\n".to_owned() } else { format!("{target}\n") };
    socket.write_all(line.as_bytes()).await?;
    Ok(tcp::tokio::TcpStream(socket))
}
