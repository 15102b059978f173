//! Lets a handler take over its connection with `hyper::upgrade`, as axum's WebSockets do.
//!
//! The listener keeps the socket, so that its limits and its drain still apply. The handler gets one end of
//! a [`Tunnel`](crate::Tunnel) instead. Only a connection of hyper can make an `OnUpgrade`, so one upgrade is
//! played through in memory, and its result takes the place of the real one.

use std::future::ready;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;

use crate::tunnel::BUFFER_BYTES;

/// How long an upgraded connection stays open after its listener has begun to close.
pub(crate) const CLOSING_GRACE: Duration = Duration::from_secs(1);

const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nconnection: upgrade\r\nupgrade: tunnel\r\n\r\n";
/// More than the head of the response to that request.
const RESPONSE_BYTES_MAX: usize = 256;

/// The extension of a request for an upgrade, which tells its handler that the listener is closing. The
/// handler then has one second to say goodbye, such as with the close frame of a WebSocket.
///
/// # Examples
/// ```
/// use mobula_http::Closing;
/// use mobula_http::axum::extract::ws::{Message, WebSocketUpgrade};
/// use mobula_http::axum::{Extension, response::Response};
///
/// async fn wait(upgrade: WebSocketUpgrade, Extension(closing): Extension<Closing>) -> Response {
///     upgrade.on_upgrade(async move |mut socket| {
///         closing.begun().await;
///         let _ = socket.send(Message::Close(None)).await; // the client may have left
///     })
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Closing(watch::Receiver<()>);

impl Closing {
    /// Waits until the listener is being drained or has been dropped.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn begun(&self) {
        // The error is the signal.
        let _ = self.0.clone().changed().await;
    }
}

/// Prepares a request that asks for an upgrade, and returns the listener's end of its tunnel.
pub(crate) async fn offer<B>(
    request: &mut Request<B>,
    closing: &watch::Receiver<()>,
) -> Option<DuplexStream> {
    request.extensions().get::<OnUpgrade>()?;
    let (near, upgrade) = Box::pin(upgrade_in_memory()).await?;
    request.extensions_mut().insert(upgrade);
    request.extensions_mut().insert(Closing(closing.clone()));
    Some(near)
}

async fn upgrade_in_memory() -> Option<(DuplexStream, OnUpgrade)> {
    let (mut near, far) = tokio::io::duplex(BUFFER_BYTES);
    near.write_all(REQUEST).await.ok()?;
    let upgrade = Mutex::new(None);
    let switch = service_fn(|mut request| {
        *upgrade.lock() = Some(hyper::upgrade::on(&mut request));
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        ready(Ok::<_, !>(response))
    });
    http1::Builder::new().serve_connection(TokioIo::new(far), switch).with_upgrades().await.ok()?;
    // All of the response has been written, so one read removes it.
    near.read(&mut [0; RESPONSE_BYTES_MAX]).await.ok().filter(|bytes| *bytes > 0)?;
    Some((near, upgrade.into_inner()?))
}
