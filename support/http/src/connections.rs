//! Serves one connection.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::accept::{IDLE_GRACE, SWEEP_INTERVAL};
use crate::activity::{Activity, WatchedBody, WatchedStream};
use crate::budget::Account;
use crate::endless::until_closing;
use crate::front::Front;
use crate::timeouts::Timed;
use crate::tunnel::{self, Tunnel};
use crate::upgrade::{self, CLOSING_GRACE};
use crate::warnings;

/// How long a request beyond the limit on connections waits for idle connections to be closed.
const PLACE_TIMEOUT: Duration = SWEEP_INTERVAL.saturating_mul(2);
/// How long input is discarded after the last response.
const LINGER: Duration = Duration::from_secs(1);
/// The smallest buffer that hyper accepts.
const HEADER_BYTES_MIN: usize = 8 << 10;

pub(crate) struct Connection {
    front: Arc<Front>,
    peer: SocketAddr,
    places: Arc<Semaphore>,
    /// Empty beyond the limit on connections.
    place: OnceLock<OwnedSemaphorePermit>,
    activity: Arc<Activity>,
    account: Arc<Account>,
    /// Where the bytes go after a 101, and how long they still do once the listener closes.
    tunnel: Mutex<Option<(DuplexStream, Duration)>>,
    closing: watch::Receiver<()>,
}

impl Connection {
    pub(crate) fn new(
        front: Arc<Front>,
        peer: SocketAddr,
        places: Arc<Semaphore>,
        closing: watch::Receiver<()>,
    ) -> Self {
        let place = places.clone().try_acquire_owned().map_or_default(OnceLock::from);
        let activity = Arc::new(Activity::new());
        let account = Arc::new(Account::new(front.budget.clone()));
        Self { front, peer, places, place, activity, account, tunnel: Mutex::new(None), closing }
    }

    pub(crate) fn activity(&self) -> Arc<Activity> {
        self.activity.clone()
    }

    pub(crate) async fn run(self, stream: TcpStream, tls: Option<TlsAcceptor>) {
        // This fails only on a broken socket, which the first read reports.
        let _ = stream.set_nodelay(true);
        let stream = Timed::new(stream, self.front.limits.write_timeout);
        let Some(tls) = tls else { return self.serve(stream).await };
        let handshake = tokio::select! {
            handshake = timeout(self.front.limits.header_timeout, tls.accept(stream)) => handshake,
            () = self.until_dismissed() => return,
        };
        match handshake.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(stream) => Box::pin(self.serve(stream)).await,
            Err(error) => {
                tracing::debug!(target: "mobula::http", peer = %self.peer, %error, "TLS failed");
            }
        }
    }

    async fn serve(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) {
        let answered = self.answer_requests(&mut stream).await;
        let tunnel = self.tunnel.lock().take();
        match (answered, tunnel) {
            (Ok(buffered), Some(tunnel)) => self.relay(&mut stream, &buffered, tunnel).await,
            (Ok(_), None) => {}
            (Err(error), _) if error.is_parse_too_large() => warnings::HEADER_SIZE.raise(),
            (Err(error), _) => {
                tracing::debug!(target: "mobula::http", peer = %self.peer, %error, "connection failed");
            }
        }
        // Closing with unread input resets the connection, and the client could miss a refusal.
        let linger = async {
            stream.shutdown().await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        // The connection is closed whatever the outcome.
        let _ = timeout(LINGER, linger).await;
    }

    /// Returns what was read beyond the last request.
    async fn answer_requests(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> hyper::Result<Bytes> {
        let stream = TokioIo::new(WatchedStream { stream, activity: &self.activity });
        let mut connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(self.front.limits.header_timeout)
            .max_buf_size(self.front.limits.header_bytes_max.max(HEADER_BYTES_MIN))
            .serve_connection(stream, service_fn(|request| self.answer(request)));
        tokio::select! {
            biased;
            result = &mut connection => result?,
            () = self.until_dismissed() => {
                std::pin::Pin::new(&mut connection).graceful_shutdown();
                (&mut connection).await?;
            }
        }
        Ok(connection.into_parts().read_buf)
    }

    async fn answer(&self, mut request: Request<Incoming>) -> Result<Response<WatchedBody>, !> {
        self.activity.begin().await;
        let upgraded = upgrade::offer(&mut request, &self.closing).await;
        let mut response = if self.place.get().is_some() || Box::pin(self.find_place()).await {
            self.front.answer(request, self.peer, &self.account).await
        } else {
            Box::pin(self.front.answer_beyond_limit(request)).await
        };
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let tunnel = Tunnel::take(&response).map(|tunnel| (tunnel, Duration::ZERO));
            *self.tunnel.lock() = tunnel.or_else(|| Some((upgraded?, CLOSING_GRACE)));
        } else if self.front.is_draining.load(Ordering::Relaxed)
            || self.closing.has_changed().is_err()
        {
            // The client takes its next request elsewhere before this listener is gone.
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        let response = until_closing(response, &self.closing);
        Ok(response.map(|body| WatchedBody {
            body,
            activity: self.activity(),
            account: self.account.clone(),
        }))
    }

    async fn find_place(&self) -> bool {
        let place = timeout(PLACE_TIMEOUT, self.places.clone().acquire_owned()).await;
        place.ok().and_then(Result::ok).is_some_and(|place| self.place.set(place).is_ok())
    }

    async fn relay(
        &self,
        stream: impl AsyncRead + AsyncWrite,
        buffered: &[u8],
        (tunnel, grace): (DuplexStream, Duration),
    ) {
        self.activity.begin().await;
        let closed = async {
            self.until_closing().await;
            sleep(grace).await;
        };
        tokio::select! {
            result = Box::pin(tunnel::relay(stream, buffered, tunnel)) => if let Err(error) = result {
                tracing::debug!(target: "mobula::http", peer = %self.peer, %error, "tunnel failed");
            },
            () = closed => {}
        }
    }

    /// Returns when the listener is closing and the connection has been idle for a while. A busy client may
    /// be sending its next request at any moment, and learns from the answer that it has to leave.
    async fn until_dismissed(&self) {
        self.until_closing().await;
        while !self.activity.has_rested(IDLE_GRACE) {
            sleep(SWEEP_INTERVAL).await;
        }
    }

    async fn until_closing(&self) {
        // The error is the signal.
        let _ = self.closing.clone().changed().await;
    }
}
