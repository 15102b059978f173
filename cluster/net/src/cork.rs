//! Combines the frames that the muxer writes in one poll into few writes to the socket.
//!
//! Yamux flushes after every frame, which would cost a system call and a packet each time. It
//! does not give access to its socket either, so the socket is shared.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{AsyncRead, AsyncWrite};
use parking_lot::Mutex;

/// A buffered socket that is flushed by its [`Cork`], or when it is closed.
#[derive(Debug)]
pub(super) struct Corked<S>(Arc<Mutex<S>>);

#[derive(Debug)]
pub(super) struct Cork<S>(Arc<Mutex<S>>);

pub(super) fn cork<S>(socket: S) -> (Corked<S>, Cork<S>) {
    let socket = Arc::new(Mutex::new(socket));
    (Corked(Arc::clone(&socket)), Cork(socket))
}

impl<S: AsyncWrite + Unpin> Cork<S> {
    pub(super) fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_flush(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Corked<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Corked<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_close(cx)
    }
}
