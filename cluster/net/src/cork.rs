//! Combines the frames that the muxer writes in one poll into few writes to the socket.
//!
//! Yamux flushes after every frame, which would cost a system call and a packet each time. It
//! does not give access to its socket either, so the socket is shared.
//!
//! Yamux also measures the round trip whenever a connection is used after ten idle seconds, which
//! doubles the packets of a probe. With slow heartbeats, those pings wait for the next other frame.
//! The round trip then appears longer, so that receive windows reach their limit sooner.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures::{AsyncRead, AsyncWrite};
use parking_lot::Mutex;

/// A buffered socket that is flushed by its [`Cork`], or when it is closed.
#[derive(Debug)]
pub(super) struct Corked<S>(Arc<Mutex<Shared<S>>>);

#[derive(Debug)]
pub(super) struct Cork<S>(Arc<Mutex<Shared<S>>>);

#[derive(Debug)]
struct Shared<S> {
    socket: S,
    /// Whether anything but pings was written since the last flush.
    is_urgent: bool,
    /// Whether the last write was incomplete, so that the next one does not begin a frame.
    is_in_frame: bool,
}

pub(super) fn cork<S>(socket: S) -> (Corked<S>, Cork<S>) {
    let shared = Arc::new(Mutex::new(Shared { socket, is_urgent: true, is_in_frame: false }));
    (Corked(Arc::clone(&shared)), Cork(shared))
}

impl<S: AsyncWrite + Unpin> Cork<S> {
    pub(super) fn poll_flush(
        &self,
        hold_pings: bool,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut shared = self.0.lock();
        if shared.is_urgent || !hold_pings {
            ready!(Pin::new(&mut shared.socket).poll_flush(cx))?;
            shared.is_urgent = shared.is_in_frame;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Corked<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0.lock().socket).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Corked<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut shared = self.0.lock();
        let written = Pin::new(&mut shared.socket).poll_write(cx, bytes);
        shared.is_in_frame = !matches!(written, Poll::Ready(Ok(count)) if count == bytes.len());
        shared.is_urgent |= !is_ping(bytes);
        written
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().socket).poll_close(cx)
    }
}

/// A ping or its answer is a header of twelve bytes, with version 0 and type 2.
fn is_ping(frame: &[u8]) -> bool {
    frame.len() == 12 && frame.starts_with(&[0, 2])
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use futures::io::BufWriter;

    use super::*;

    #[test]
    fn a_ping_that_is_held_leaves_with_the_next_frame() {
        const PING: &[u8] = &[0, 2, 0, 1, 0, 0, 0, 0, 0, 0, 0, 7];
        const HEADER: &[u8] = &[0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 12];
        let (mut socket, cork) = cork(BufWriter::new(Vec::new()));
        let mut sent_after = |writes: &[&[u8]], hold_pings| {
            let cx = &mut Context::from_waker(Waker::noop());
            assert!(
                writes.iter().all(|bytes| Pin::new(&mut socket).poll_write(cx, bytes).is_ready())
            );
            assert!(cork.poll_flush(hold_pings, cx).is_ready());
            cork.0.lock().socket.get_ref().len()
        };
        assert_eq!(sent_after(&[PING], false), 12);
        assert_eq!(sent_after(&[PING], true), 12);
        assert_eq!(sent_after(&[HEADER, PING], true), 48, "a body may look like a ping");
    }
}
