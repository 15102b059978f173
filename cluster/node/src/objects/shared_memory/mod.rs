//! Gives nodes on the same host access to each other's objects without a copy.
//!
//! A node asks another one for the address of its socket and for a secret that is valid once, over the
//! connection on which both have proved their identity. Over the socket it receives the memory segments of
//! objects, and an index in which it finds later objects without asking.
//! Nodes that cannot reach each other in this way, or must not, transfer their objects as between hosts.
//!
//! Invariants:
//! - **NB-1** Memory that is shared with another process stays unchanged until that process has returned
//!   it, or its connection has ended. The process keeps the connection open for as long as it has any
//!   memory mapped, so the operating system reports processes that died.
//! - **NB-2** Objects are shared only with members that have the right to objects. A read from the index
//!   is checked when it ends, so a member that loses the right succeeds until the first refusal arrives.
//! - **NB-3** Only one node of a host transfers an object from another host, and shares it with the others.

mod client;
mod packets;
mod server;

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use mobula_actors::id::NodeId;
use mobula_resources::store::{
    Address, Content, HostId, ObjectError, SMALL_BYTES_MAX, Secret, SocketStream, secret,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use self::client::Client;
use crate::objects::{ObjectMsg, Objects};

/// Unused secrets that are kept. Beyond this number, all of them become invalid.
const TICKETS_MAX: usize = 1_024;

/// Connections to the other nodes on this host.
pub(crate) struct SharedMemory {
    /// `None` if objects are not shared with other nodes.
    host: Option<HostId>,
    door: OnceLock<Secret>,
    tickets: Mutex<HashMap<Secret, NodeId>>,
    /// The connection to each node that was asked for one; `None` for nodes on other hosts.
    clients: Mutex<HashMap<NodeId, Arc<OnceCell<Option<Arc<Client>>>>>>,
}

/// Admits another node to the socket.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Ticket {
    door: Secret,
    secret: Secret,
}

impl SharedMemory {
    pub(crate) fn new(is_shared: bool) -> Self {
        let host = if is_shared { host().ok() } else { None };
        let (tickets, clients) = (Mutex::default(), Mutex::default());
        Self { host, door: OnceLock::new(), tickets, clients }
    }

    /// Issues a ticket that admits a node on this host once.
    pub(crate) fn issue_ticket(&self, node: NodeId, host: HostId) -> Option<Ticket> {
        let door = *self.door.get().filter(|_| self.host == Some(host))?;
        let secret = secret().ok()?;
        let mut tickets = self.tickets.lock();
        if tickets.len() >= TICKETS_MAX {
            tickets.clear();
        }
        tickets.insert(secret, node);
        Some(Ticket { door, secret })
    }

    /// Maps an object from the index of its owner.
    pub(crate) fn map_now(&self, object: &Address) -> Option<Content> {
        let client = self.clients.lock().get(&object.id.owner)?.get()?.clone()?;
        Some(Content::External(Bytes::from_owner(client.map_now(object)?)))
    }

    pub(crate) fn node_is_gone(&self, node: NodeId) {
        let client = self.clients.lock().remove(&node);
        drop(client);
    }
}

/// An identifier that is equal for processes that run as the same user and can reach each other's sockets,
/// and differs for all others.
fn host() -> io::Result<HostId> {
    let mut digest = blake3::Hasher::new();
    digest.update(&mobula_platform::host::neighbourhood()?);
    let mut host = HostId::default();
    digest.finalize_xof().fill(&mut host);
    Ok(host)
}

impl Objects {
    /// Returns an object from the memory of another node on this host.
    pub(crate) async fn near(&self, keeper: NodeId, object: &Address) -> Option<Content> {
        let client = self.client(keeper).await?;
        let bytes = Bytes::from_owner(client.show(object.id).await?);
        (bytes.len() as u64 == object.bytes).then_some(Content::External(bytes))
    }

    /// Brings an object to this node in the cheapest way.
    pub(crate) async fn bring_object(&self, object: &Address) -> Result<Content, ObjectError> {
        let Some(host) = self.shared_memory.host.filter(|_| object.bytes > SMALL_BYTES_MAX as u64)
        else {
            return self.pull(object).await;
        };
        let keepers = object.keepers().filter(|keeper| *keeper != self.peers.id);
        for keeper in keepers.filter(|keeper| !self.peers.membership.is_gone(*keeper)) {
            if let Some(content) = self.near(keeper, object).await {
                return Ok(content);
            }
            // Another node may already be transferring it to this host (NB-3).
            let Some(service) = self.peers.module(keeper) else { break };
            let question = |puller| ObjectMsg::Beside { object: object.id, host, puller };
            if let Ok(Some(puller)) = service.call(question).await
                && self.peers.membership.is_living(puller)
                && let Some(content) = self.near(puller, object).await
            {
                return Ok(content);
            }
        }
        self.pull(object).await
    }

    /// Returns the connection to a node, or `None` if that node is on another host.
    async fn client(&self, node: NodeId) -> Option<Arc<Client>> {
        let host = self.shared_memory.host?;
        let slot = {
            let mut clients = self.shared_memory.clients.lock();
            let slot = clients.entry(node).or_default();
            let client = slot.get().and_then(Option::as_ref);
            if client.is_some_and(|client| client.is_over()) {
                *slot = Arc::default();
            }
            slot.clone()
        };
        let client = slot.get_or_try_init(|| self.connect(node, host)).await;
        client.ok()?.clone()
    }

    /// Returns an error if there was no answer. The node is then asked again next time.
    async fn connect(&self, node: NodeId, host: HostId) -> Result<Option<Arc<Client>>, ()> {
        let service = self.peers.module(node).ok_or(())?;
        let ticket = service.call(|ticket| ObjectMsg::Connect { host, ticket }).await;
        let Some(Ticket { door, secret }) = ticket.map_err(drop)? else { return Ok(None) };
        let runtime = self.peers.system.runtime().clone();
        let entering = async move { SocketStream::connect(&door) };
        let Ok(Ok(stream)) = runtime.spawn(entering).await else { return Ok(None) };
        stream.send(&secret, None).await.map_err(drop)?;
        Ok(Some(Client::start(stream, runtime)))
    }
}
