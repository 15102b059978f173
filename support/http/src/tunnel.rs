//! Connections that leave HTTP after a 101 response.

use std::io;
use std::sync::Arc;

use axum::response::Response;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, DuplexStream, copy, split};

/// What a tunnel holds in each direction before its writer waits.
pub(crate) const BUFFER_BYTES: usize = 64 << 10;

/// The extension of a 101 response that joins its connection to a stream of raw bytes, as a
/// proxy needs. The WebSockets of axum work without it.
///
/// The request must have the header `Upgrade`. After the head of the response, the listener copies
/// bytes both ways until either side ends or the listener closes. Until then the connection counts
/// towards [`connections_max`](crate::Limits::connections_max), and is never closed for being idle.
/// With any other status than 101, the stream just ends.
///
/// # Examples
/// ```
/// use mobula_http::Tunnel;
/// use mobula_http::axum::{Extension, http::StatusCode, response::IntoResponse};
///
/// async fn echo() -> impl IntoResponse {
///     let (tunnel, stream) = Tunnel::new();
///     let (mut input, mut output) = tokio::io::split(stream);
///     tokio::spawn(async move { tokio::io::copy(&mut input, &mut output).await });
///     let headers = [("connection", "upgrade"), ("upgrade", "echo")];
///     (StatusCode::SWITCHING_PROTOCOLS, headers, Extension(tunnel))
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Tunnel(Arc<Mutex<Option<DuplexStream>>>);

impl Tunnel {
    /// Returns the extension for one response, and the stream that leads to its client. Each
    /// direction buffers 64 KiB.
    pub fn new() -> (Self, DuplexStream) {
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        (Self(Arc::new(Mutex::new(Some(near)))), far)
    }

    /// Takes the listener's end out of a response that switches protocols.
    pub(crate) fn take(response: &Response) -> Option<DuplexStream> {
        response.extensions().get::<Self>()?.0.lock().take()
    }
}

/// Copies both ways until either side ends. `buffered` came from the client with its request.
pub(crate) async fn relay(
    client: impl AsyncRead + AsyncWrite,
    buffered: &[u8],
    handler: DuplexStream,
) -> io::Result<()> {
    let (from_client, mut to_client) = split(client);
    let (mut from_handler, mut to_handler) = split(handler);
    let inward = async {
        match copy(&mut buffered.chain(from_client), &mut to_handler).await {
            // The handler has left, but its last bytes may still be on their way out.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::future::pending().await,
            result => result,
        }
    };
    tokio::select! {
        result = inward => result.map(drop),
        result = copy(&mut from_handler, &mut to_client) => result.map(drop),
    }
}
