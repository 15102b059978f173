//! The far end of `kubectl port-forward`: one port on loopback that leads to all members.
//!
//! A client names a member's address in one line, as `cluster/net/src/gateway.rs` describes. It is then
//! admitted by that member, like any other peer.
//!
//! - **GW-1** The gateway connects only to the addresses of members that are not gone.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::SpawnBoxed;
use mobula_node::{Node, Standing, WeakNode};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::error::{Context, OperateError, Result};

/// The pause after a failure to accept, which usually means that no file descriptor is free.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_secs(1);
/// How long a client may take to name a member, and that member to accept.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
const LINE_BYTES_MAX: u64 = 64;
const CONNECTIONS_MAX: usize = 4_096;

pub(super) async fn open(node: &Node, address: &str) -> Result<()> {
    let address = address.parse().ok().filter(|it: &SocketAddr| it.ip().is_loopback());
    let address = address.ok_or_else(|| {
        OperateError::new("MOBULA_GATEWAY must be on loopback, such as 127.0.0.1:7000")
    })?;
    let listener = TcpListener::bind(address).await;
    let listener = listener.context(format!("cannot open the gateway at {address}"))?;
    Handle::current().spawn_boxed(accept(node.downgrade(), listener));
    Ok(())
}

async fn accept(node: WeakNode, listener: TcpListener) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(place) = places.clone().acquire_owned().await {
        let Ok((client, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let node = node.clone();
        Handle::current().spawn_boxed(async move {
            if let Err(error) = forward(node, client).await {
                tracing::debug!(%error, "the gateway has closed a connection");
            }
            drop(place);
        });
    }
}

async fn forward(node: WeakNode, client: TcpStream) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut client = BufReader::new(client);
    let forwarded = async {
        let mut member = tokio::time::timeout(OPEN_TIMEOUT, connect(&node, &mut client)).await??;
        member.set_nodelay(true)?;
        tokio::io::copy_bidirectional(&mut client, &mut member).await.map(drop)
    };
    let result = forwarded.await;
    // Unread bytes would reset the connection, and `kubectl port-forward` ends after a reset.
    let _ = tokio::io::AsyncWriteExt::shutdown(&mut client).await;
    let mut nowhere = tokio::io::sink();
    let _ = tokio::time::timeout(OPEN_TIMEOUT, tokio::io::copy(&mut client, &mut nowhere)).await;
    result
}

async fn connect(node: &WeakNode, client: &mut BufReader<TcpStream>) -> io::Result<TcpStream> {
    let mut line = String::new();
    client.take(LINE_BYTES_MAX).read_line(&mut line).await?;
    let target = node.upgrade().and_then(|node| member_at(&node, line.strip_suffix('\n')?));
    TcpStream::connect(target.ok_or_else(|| io::Error::other("no member has that address"))?).await
}

/// GW-1. An empty text stands for this node.
fn member_at(node: &Node, wanted: &str) -> Option<SocketAddr> {
    let living = node.members().into_iter().filter(|member| member.standing != Standing::Gone);
    let addresses = node.addresses().into_iter().chain(living.map(|member| member.address));
    let mut addresses = addresses.filter_map(|it| match it.split('/').collect::<Vec<_>>()[..] {
        ["", _, host, "tcp", port, ..] => {
            Some(SocketAddr::new(host.parse().ok()?, port.parse().ok()?))
        }
        _ => None,
    });
    addresses.find(|address| wanted.is_empty() || address.to_string() == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// GW-1.
    #[tokio::test]
    async fn the_gateway_leads_to_members_only() {
        let node = Node::builder().listen("127.0.0.1:0").start().await.unwrap();
        let own = member_at(&node, "").unwrap();
        assert_eq!(member_at(&node, &own.to_string()), Some(own));
        let stranger = TcpListener::bind("127.0.0.1:0").await.unwrap();
        assert_eq!(member_at(&node, &stranger.local_addr().unwrap().to_string()), None);
    }
}
