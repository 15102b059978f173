//! Whether a connection is idle, so that a full or closing listener can close it without losing a request.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use axum::body::Body;
use hyper::body::{Bytes, Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::budget::Account;

/// A request or a tunnel is open.
const BUSY: u64 = u64::MAX;
/// The response is complete, but some of it may still be in a buffer.
const FLUSHING: u64 = u64::MAX - 1;
/// The listener is about to drop the connection.
const CONDEMNED: u64 = u64::MAX - 2;

/// The state of one connection. It is idle until the head of a request is complete, and again when
/// the whole response has been passed to the operating system.
pub(crate) struct Activity {
    opened: Instant,
    /// One of the constants, or the milliseconds after `opened` at which it became idle.
    state: AtomicU64,
}

impl Activity {
    pub(crate) fn new() -> Self {
        Self { opened: Instant::now(), state: AtomicU64::new(0) }
    }

    /// Marks the connection as busy. For a connection that is condemned this never returns, so that no
    /// handler is started only to be dropped.
    pub(crate) async fn begin(&self) {
        if self.state.swap(BUSY, Relaxed) == CONDEMNED {
            std::future::pending().await
        }
    }

    /// Condemns the connection if it has been idle for `grace`. The caller must then drop it.
    pub(crate) fn condemn(&self, now: Instant, grace: Duration) -> bool {
        let state = self.state.load(Relaxed);
        state < CONDEMNED
            && now.duration_since(self.opened) >= Duration::from_millis(state) + grace
            && self.state.compare_exchange(state, CONDEMNED, Relaxed, Relaxed).is_ok()
    }

    /// Whether the connection has been idle for `grace`.
    pub(crate) fn has_rested(&self, grace: Duration) -> bool {
        let state = self.state.load(Relaxed);
        state < CONDEMNED && self.opened.elapsed() >= Duration::from_millis(state) + grace
    }

    fn flushed(&self) {
        if self.state.load(Relaxed) == FLUSHING {
            self.state.store(self.opened.elapsed().as_millis() as u64, Relaxed);
        }
    }
}

/// The body of a response, which hyper drops when it has taken the last frame.
pub(crate) struct WatchedBody {
    pub(crate) body: Body,
    pub(crate) activity: Arc<Activity>,
    pub(crate) account: Arc<Account>,
}

impl hyper::body::Body for WatchedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for WatchedBody {
    fn drop(&mut self) {
        self.account.release();
        self.activity.state.store(FLUSHING, Relaxed);
    }
}

/// The stream of a connection, which hyper flushes when its own buffer is empty.
pub(crate) struct WatchedStream<'a, S> {
    pub(crate) stream: &'a mut S,
    pub(crate) activity: &'a Activity,
}

impl<S: AsyncRead + Unpin> AsyncRead for WatchedStream<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WatchedStream<'_, S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.activity.flushed();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
