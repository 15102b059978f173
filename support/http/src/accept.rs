//! Accepts connections, and makes room for new ones when the listener is full.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::{AbortHandle, Id, JoinSet};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::activity::Activity;
use crate::connections::Connection;
use crate::descriptors::Capacity;
use crate::files::Reloaded;
use crate::front::Front;
use crate::warnings;

/// The pause after a failed `accept`, which usually means that no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long a connection may be idle while the listener is full or closing. For connections beyond the
/// limit, this is thus the time for the handshake and the headers.
pub(crate) const IDLE_GRACE: Duration = Duration::from_secs(1);
/// How often a full listener looks for idle connections.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_millis(50);

/// Serves connections until `closing` changes, then waits for their open requests.
pub(crate) async fn accept(
    socket: TcpListener,
    front: Arc<Front>,
    tls: Option<Reloaded<TlsAcceptor>>,
    mut closing: watch::Receiver<()>,
) {
    let Capacity { regular, extra } = front.capacity;
    let places = Arc::new(Semaphore::new(regular.min(Semaphore::MAX_PERMITS)));
    let mut open = Open { front, tls, places, tasks: JoinSet::new(), by_task: HashMap::new() };
    let mut sweeps = interval(SWEEP_INTERVAL);
    sweeps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let count = open.tasks.len();
        tokio::select! {
            biased;
            _ = closing.changed() => break,
            Some(ended) = open.tasks.join_next_with_id() => {
                open.by_task.remove(&ended.map_or_else(|error| error.id(), |(id, ())| id));
            }
            _ = sweeps.tick(), if count > regular => open.close_idle(),
            // Without room, new clients wait in the backlog of the operating system.
            accepted = socket.accept(), if count < regular + extra => match accepted {
                Ok((stream, peer)) => open.add(stream, peer, closing.clone()),
                Err(error) => {
                    warnings::DESCRIPTORS.raise_for(&error);
                    open.close_idle();
                    sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
    open.add_waiting(socket, &closing);
    open.drain().await;
}

/// The open connections of a listener.
struct Open {
    front: Arc<Front>,
    tls: Option<Reloaded<TlsAcceptor>>,
    places: Arc<Semaphore>,
    tasks: JoinSet<()>,
    by_task: HashMap<Id, (Arc<Activity>, AbortHandle)>,
}

impl Open {
    fn add(&mut self, stream: TcpStream, peer: SocketAddr, closing: watch::Receiver<()>) {
        let connection = Connection::new(self.front.clone(), peer, self.places.clone(), closing);
        let activity = connection.activity();
        let tls = self.tls.as_ref().map(|tls| tls.read().clone());
        let task = self.tasks.spawn(connection.run(stream, tls));
        self.by_task.insert(task.id(), (activity, task));
    }

    /// Closes the port. The operating system would reset the connections that it has completed by now.
    fn add_waiting(&mut self, socket: TcpListener, closing: &watch::Receiver<()>) {
        let (Ok(socket), Capacity { regular, extra }) = (socket.into_std(), self.front.capacity)
        else {
            return;
        };
        let room = (regular + extra).saturating_sub(self.tasks.len());
        for (stream, peer) in std::iter::from_fn(|| socket.accept().ok()).take(room) {
            if let Ok(stream) =
                stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream))
            {
                self.add(stream, peer, closing.clone());
            }
        }
    }

    fn close_idle(&self) {
        let now = Instant::now();
        for (activity, task) in self.by_task.values() {
            if activity.condemn(now, IDLE_GRACE) {
                task.abort();
                warnings::IDLE.raise();
            }
        }
    }

    async fn drain(mut self) {
        let all_closed = async { while self.tasks.join_next().await.is_some() {} };
        if timeout(self.front.limits.drain_timeout, all_closed).await.is_err() {
            let connections = self.tasks.len();
            tracing::warn!(target: "mobula::http", connections, "requests outlasted the drain timeout");
            self.tasks.shutdown().await;
        }
    }
}
