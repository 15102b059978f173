//! The node's end of the socket of a Python process.
//!
//! A tokio socket always asks for write events, so the node would wake up each time the process reads.
//! These halves ask for them only while the socket is full.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream as StdStream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::net::{SendFlags, Shutdown, send, shutdown};
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;

/// The pause between writes to a full socket while the node has no free descriptor.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

pub(super) struct ReadHalf(Arc<pipe::Receiver>);

/// Dropping it ends the input of the process.
pub(super) struct WriteHalf(Arc<pipe::Receiver>);

impl ReadHalf {
    pub(super) fn new(socket: StdStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self(Arc::new(pipe::Receiver::from_owned_fd_unchecked(socket.into())?)))
    }

    pub(super) fn write_half(&self) -> WriteHalf {
        WriteHalf(self.0.clone())
    }
}

impl AsyncRead for ReadHalf {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.0.poll_read_ready(cx))?;
            match self.0.try_read(buffer.initialize_unfilled()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read.map(|bytes| buffer.advance(bytes))),
            }
        }
    }
}

impl WriteHalf {
    pub(super) async fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match send(&*self.0, bytes, SendFlags::NOSIGNAL) {
                Ok(written) => bytes = &bytes[written..],
                Err(rustix::io::Errno::AGAIN) => match self.0.as_fd().try_clone_to_owned() {
                    Ok(copy) => return UnixStream::from_std(copy.into())?.write_all(bytes).await,
                    Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
                },
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

impl Drop for WriteHalf {
    fn drop(&mut self) {
        // An error means that the process has gone.
        let _ = shutdown(&*self.0, Shutdown::Write);
    }
}
