//! Accepts connections, and serves each in a task of its own.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::IntoResponse;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::endless::until_closing;
use crate::error::HttpError;
use crate::files::Reloaded;
use crate::front::Front;
use crate::timeouts::Timed;

/// Connections beyond the limit that get a 503. Further ones are closed without an answer.
const REFUSING_MAX: usize = 128;
/// The pause after a failed `accept`, which usually means that no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long input is discarded after the last response.
const LINGER: Duration = Duration::from_secs(1);
/// The smallest buffer that hyper accepts.
const HEADER_BYTES_MIN: usize = 8 << 10;

/// Serves connections until `closing` changes, then waits for their open requests.
pub(crate) async fn accept(
    socket: TcpListener,
    front: Arc<Front>,
    tls: Option<Reloaded<TlsAcceptor>>,
    mut closing: watch::Receiver<()>,
) {
    let connections_max = front.limits.connections_max.min(Semaphore::MAX_PERMITS);
    let permits = Arc::new(Semaphore::new(connections_max));
    let mut tasks = JoinSet::new();
    loop {
        let (stream, peer) = tokio::select! {
            biased;
            _ = closing.changed() => break,
            Some(_) = tasks.join_next() => continue,
            accepted = next_stream(&socket) => accepted,
        };
        if tasks.len() < connections_max + REFUSING_MAX {
            let permit = permits.clone().try_acquire_owned().ok();
            let (front, closing) = (front.clone(), closing.clone());
            let tls = tls.as_ref().map(|tls| tls.read().clone());
            tasks.spawn(Connection { front, peer, permit, closing }.run(stream, tls));
        }
    }
    drop(socket);
    let all_closed = async { while tasks.join_next().await.is_some() {} };
    if timeout(front.limits.drain_timeout, all_closed).await.is_err() {
        let connections = tasks.len();
        tracing::warn!(target: "mobula::http", connections, "requests outlasted the drain timeout");
        tasks.shutdown().await;
    }
}

async fn next_stream(socket: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match socket.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                tracing::warn!(target: "mobula::http", %error, "cannot accept; check `ulimit -n`");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

struct Connection {
    front: Arc<Front>,
    peer: SocketAddr,
    /// `None` beyond the limit on connections.
    permit: Option<OwnedSemaphorePermit>,
    closing: watch::Receiver<()>,
}

impl Connection {
    async fn run(mut self, stream: TcpStream, tls: Option<TlsAcceptor>) {
        // This fails only on a broken socket, which the first read reports.
        let _ = stream.set_nodelay(true);
        let stream = Timed::new(stream, self.front.limits.write_timeout);
        let Some(tls) = tls else { return self.serve(stream).await };
        let handshake = tokio::select! {
            handshake = timeout(self.front.limits.header_timeout, tls.accept(stream)) => handshake,
            _ = self.closing.changed() => return,
        };
        match handshake.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(stream) => Box::pin(self.serve(stream)).await,
            Err(error) => {
                tracing::debug!(target: "mobula::http", peer = %self.peer, %error, "TLS failed");
            }
        }
    }

    async fn serve(mut self, mut stream: impl AsyncRead + AsyncWrite + Unpin) {
        if let Err(error) = self.answer_requests(&mut stream).await {
            tracing::debug!(target: "mobula::http", peer = %self.peer, %error, "connection failed");
        }
        // Closing with unread input resets the connection, and the client could miss a refusal.
        let linger = async {
            stream.shutdown().await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        // The connection is closed whatever the outcome.
        let _ = timeout(LINGER, linger).await;
    }

    async fn answer_requests(
        &mut self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
    ) -> hyper::Result<()> {
        let (front, peer, is_admitted) = (&*self.front, self.peer, self.permit.is_some());
        let closing = &self.closing.clone();
        let service = service_fn(move |request| async move {
            Ok::<_, Infallible>(match is_admitted {
                true => until_closing(front.answer(request, peer).await, closing),
                false => too_many_connections().into_response(),
            })
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(front.limits.header_timeout)
            .max_buf_size(front.limits.header_bytes_max.max(HEADER_BYTES_MIN))
            .keep_alive(is_admitted)
            .serve_connection(TokioIo::new(stream), service);
        let mut connection = pin!(connection);
        tokio::select! {
            biased;
            result = connection.as_mut() => return result,
            _ = self.closing.changed() => connection.as_mut().graceful_shutdown(),
        }
        connection.await
    }
}

fn too_many_connections() -> HttpError {
    HttpError::new(StatusCode::SERVICE_UNAVAILABLE, "the server has too many connections")
        .retry_after(Duration::from_secs(1))
}
