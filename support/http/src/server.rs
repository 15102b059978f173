//! A running listener.

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use axum::Router;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::accept::accept;
use crate::error::ListenError;
use crate::files::Reloaded;
use crate::front::Front;

/// A running listener. Dropping it closes the port; open requests finish in the background.
#[must_use = "dropping a server closes its port"]
pub struct Server {
    address: SocketAddr,
    scheme: &'static str,
    handle: ServerHandle,
}

/// Lets others watch and drain a [`Server`], and replace its routes. Dropping it has no effect.
#[derive(Clone)]
pub struct ServerHandle {
    /// Weak, since handlers may hold whoever has this handle.
    front: Weak<Front>,
    /// Taken to close the port and the idle connections.
    open: Arc<Mutex<Option<watch::Sender<()>>>>,
    /// Its sender is dropped when the last connection has ended.
    running: watch::Receiver<()>,
}

impl Server {
    /// Returns the bound address, with the chosen port if port 0 was asked for.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address as a URL, such as `http://127.0.0.1:8000`.
    pub fn url(&self) -> String {
        format!("{}://{}", self.scheme, self.address)
    }

    /// Fails `/readyz`, closes the port after [`drain_delay`](crate::Limits::drain_delay), and
    /// waits up to [`drain_timeout`](crate::Limits::drain_timeout) for open requests. From the start,
    /// responses have `Connection: close`. Other connections are closed once they have been idle for 1 s.
    ///
    /// # Cancel safety
    /// Dropping the future is like dropping the server.
    pub async fn drain(self) {
        self.handle.drain().await;
    }

    /// Returns a handle with which another part of the program can drain this server.
    pub fn handle(&self) -> ServerHandle {
        self.handle.clone()
    }

    /// Serves until SIGTERM or SIGINT, then [drains](Self::drain). A second signal ends the wait.
    ///
    /// # Errors
    /// Returns [`ListenError::Signal`].
    pub async fn drain_on_signal(self) -> Result<(), ListenError> {
        shutdown_signal().await?;
        tokio::select! {
            () = self.drain() => Ok(()),
            again = shutdown_signal() => again,
        }
    }

    pub(crate) fn spawn(
        (socket, address): (TcpListener, SocketAddr),
        front: Front,
        tls: Option<Reloaded<TlsAcceptor>>,
    ) -> Self {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let (front, (open, closing)) = (Arc::new(front), watch::channel(()));
        let (is_running, running) = watch::channel(());
        let open = Arc::new(Mutex::new(Some(open)));
        let handle = ServerHandle { front: Arc::downgrade(&front), open, running };
        tokio::spawn(async move {
            accept(socket, front, tls, closing).await;
            drop(is_running);
        });
        Self { address, scheme, handle }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.handle.open.lock().take();
    }
}

impl ServerHandle {
    /// Whether `/readyz` succeeds.
    pub fn is_ready(&self) -> bool {
        self.front.upgrade().is_some_and(|front| front.readiness().0.is_success())
    }

    /// Whether the port and all connections are closed.
    pub fn is_closed(&self) -> bool {
        self.running.has_changed().is_err()
    }

    /// Replaces the routes. Tokens, CORS and compression apply to `router` as to the first router, and
    /// open requests finish with the old routes. On a closed server this has no effect.
    ///
    /// # Examples
    /// ```no_run
    /// use mobula_http::Listener;
    /// use mobula_http::axum::{Router, routing::get};
    ///
    /// # async fn run() -> Result<(), mobula_http::ListenError> {
    /// let server = Listener::new("8000").start(Router::new()).await?;
    /// server.handle().set_router(Router::new().route("/", get(async || "loaded")));
    /// # Ok(())
    /// # }
    /// ```
    pub fn set_router(&self, router: Router) {
        if let Some(front) = self.front.upgrade() {
            front.routes.replace(router);
        }
    }

    /// Like [`Server::drain`]. Any number of callers can wait for it.
    pub async fn drain(&self) {
        if let Some(front) = self.front.upgrade() {
            front.is_draining.store(true, Ordering::Relaxed);
            tokio::time::sleep(front.limits.drain_delay).await;
        }
        self.open.lock().take();
        // The error is the signal.
        let _ = self.running.clone().changed().await;
    }
}

/// Waits for SIGTERM or SIGINT. From the first poll on, these no longer end the process.
///
/// # Errors
/// Returns [`ListenError::Signal`].
pub async fn shutdown_signal() -> Result<(), ListenError> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let mut terminate = signal(SignalKind::terminate()).map_err(ListenError::Signal)?;
        tokio::select! {
            _ = terminate.recv() => Ok(()),
            interrupt = tokio::signal::ctrl_c() => interrupt.map_err(ListenError::Signal),
        }
    }
    #[cfg(not(unix))]
    tokio::signal::ctrl_c().await.map_err(ListenError::Signal)
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Server").field(&self.url()).finish()
    }
}

impl fmt::Debug for ServerHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerHandle").finish_non_exhaustive()
    }
}
