//! Lets the nodes of one host share the port of a detached service, but only within their cluster.
//!
//! The kernel would also share it with the listener of another cluster, which would then answer a part of the requests. So a
//! node that listens leaves a mark on its host, and a port that is in use must have the mark of a member.

use std::collections::HashMap;
use std::io;
use std::os::unix::net::UnixListener;

use mobula_actors::Fault;
use mobula_actors::id::NodeId;
use mobula_http::ListenError;
use mobula_node::{Node, extension};
use mobula_platform::sockets;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};

/// The marks of a node by their ports. It is attached to the engine.
#[derive(Default)]
struct Marks(Mutex<HashMap<String, UnixListener>>);

/// Marks the port of an address as one that this node listens on.
///
/// # Errors
/// Fails if a program that is no member listens there.
pub(super) async fn claim(node: &Node, listen: &str) -> Result<(), Fault> {
    let ((host, port), Some(own)) = (host_and_port(listen), node.id()) else { return Ok(()) };
    let mark = |member: NodeId| sockets::listen(&format!("mobula-port-{port}-{}", member.key));
    let may_listen = |member| mark(member).is_err_and(|it| it.kind() == io::ErrorKind::AddrInUse);
    let is_used = TcpStream::connect(format!("{host}:{port}")).await.is_ok();
    if is_used && !node.members().iter().any(|member| may_listen(member.node)) {
        let cause = "another program or cluster listens there";
        let error = io::Error::new(io::ErrorKind::AddrInUse, cause);
        return Err(ListenError::Address { address: listen.to_owned(), error }.into());
    }
    // It fails if this node has the mark from an earlier start of the service.
    if let Ok(mark) = mark(own) {
        extension::engine(node).attached::<Marks>().0.lock().insert(port.to_owned(), mark);
    }
    Ok(())
}

/// Refuses the port of another service of this cluster too, and chooses one port for all nodes in place of 0.
pub(super) async fn free_address(listen: &str) -> Result<String, Fault> {
    let (host, port) = host_and_port(listen);
    let bound = TcpListener::bind(format!("{host}:{port}")).await.and_then(|it| it.local_addr());
    let bound =
        bound.map_err(|error| ListenError::Address { address: listen.to_owned(), error })?;
    Ok(format!("{host}:{}", bound.port()))
}

fn host_and_port(listen: &str) -> (&str, &str) {
    let (host, port) = listen.rsplit_once(':').unwrap_or(("", listen));
    (if host.is_empty() { "127.0.0.1" } else { host }, port)
}
