//! The side that shares its objects with the other nodes on this host.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::SpawnBoxed;
use mobula_actors::id::NodeId;
use mobula_net::Verb;
use mobula_resources::store::{ObjectId, Secret, SharedBlock, SocketListener, SocketStream};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::packets::{INDEX, PACKET_BYTES_MAX, REFUSAL, Request, Shown, encode};
use crate::objects::Objects;

/// How long a client may take to send its secret.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before the next attempt when the operating system refuses a connection.
const REFUSED_PAUSE: Duration = Duration::from_millis(100);

/// The connection of a client, with the blocks that it has mapped.
struct Session {
    node: NodeId,
    stream: SocketStream,
    shown: Mutex<HashMap<u64, SharedBlock>>,
}

impl Objects {
    /// Accepts connections from nodes on this host, until this node stops.
    pub(crate) async fn keep_door(self: Arc<Self>) {
        if self.shared_memory.host.is_none() {
            return;
        }
        let door = match SocketListener::bind() {
            Ok(door) => door,
            Err(why) => {
                return tracing::info!(
                    target: "mobula::node", %why,
                    "cannot create a socket: objects are copied between the nodes on this host, not shared"
                );
            }
        };
        // Set only once.
        let _ = self.shared_memory.door.set(door.name());
        loop {
            match door.accept().await {
                Ok(stream) => {
                    drop(self.peers.system.runtime().spawn_boxed(self.clone().receive(stream)))
                }
                Err(why) => {
                    tracing::debug!(
                        target: "mobula::node", %why,
                        "cannot accept a connection from a node on this host"
                    );
                    tokio::time::sleep(REFUSED_PAUSE).await;
                }
            }
        }
    }

    /// Shares the objects that a client requests, until it disconnects.
    async fn receive(self: Arc<Self>, stream: SocketStream) {
        let mut packet = [0; PACKET_BYTES_MAX];
        let greeted = timeout(GREETING_TIMEOUT, stream.receive(&mut packet)).await;
        let Ok(Ok((bytes, _))) = greeted else { return };
        let secret = Secret::try_from(&packet[..bytes]);
        let node = secret.ok().and_then(|secret| self.shared_memory.tickets.lock().remove(&secret));
        let Some(node) = node else { return };
        let session = Arc::new(Session { node, stream, shown: Mutex::default() });
        session.answer(Shown { number: INDEX, part: None }, self.store.share_index()).await;
        self.serve_all(&session).await;
        self.store.unmapped(..);
    }

    async fn serve_all(self: &Arc<Self>, session: &Arc<Session>) {
        let mut packet = [0; PACKET_BYTES_MAX];
        loop {
            let request = match session.stream.receive(&mut packet).await {
                Ok((bytes @ 1.., _)) => postcard::from_bytes(&packet[..bytes]),
                // Only the end of the client guarantees that it has unmapped everything.
                Ok(_) => return session.return_all(),
                Err(why) if why.kind() == io::ErrorKind::ConnectionReset => {
                    return session.return_all();
                }
                Err(_) => return,
            };
            let Ok(request) = request else { return };
            self.serve(session, request).await;
        }
    }

    async fn serve(self: &Arc<Self>, session: &Arc<Session>, request: Request) {
        match request {
            Request::Show { number, object } => {
                let showing = self.clone().show_to(session.clone(), number, object);
                self.peers.system.runtime().spawn_boxed(showing);
            }
            Request::Unmapped { object } => {
                self.store.unmapped(object..=object);
                if !self.peers.grants(session.node, Verb::Objects) {
                    session.answer(Shown { number: REFUSAL, part: None }, None).await;
                }
            }
            Request::Seen { number } => {
                let seen = session.shown.lock().remove(&number);
                seen.into_iter().for_each(SharedBlock::give_back);
            }
        }
    }

    async fn show_to(self: Arc<Self>, session: Arc<Session>, number: u64, object: ObjectId) {
        let may = self.peers.grants(session.node, Verb::Objects);
        let lent = if may { self.store.lend(object).await } else { None };
        let place = lent.as_ref().and_then(SharedBlock::place);
        let part = place.map(|(_, at, bytes)| (at, bytes as u64));
        // A duplicate of the descriptor, so that the block can be recorded before it is shared.
        let segment = place.and_then(|(segment, ..)| segment.try_clone_to_owned().ok());
        if let Some(lent) = lent {
            session.shown.lock().insert(number, lent);
        }
        session.answer(Shown { number, part }, segment).await;
    }
}

impl Session {
    async fn answer(&self, shown: Shown, memory: Option<OwnedFd>) {
        // A client that has disconnected needs no answer.
        let _ = self.stream.send(&encode(&shown), memory.as_ref().map(AsFd::as_fd)).await;
    }

    /// Returns all memory after the client has ended and released it.
    fn return_all(&self) {
        let shown = std::mem::take(&mut *self.shown.lock());
        shown.into_values().for_each(SharedBlock::give_back);
    }
}
