//! Unix sockets through which processes of one host share memory.
//!
//! A listener has a random name that cannot be guessed, and no path in the file system. Each packet
//! is a message, and may carry a file descriptor.
//!
//! Invariant DO-1: the process at the other end of a connection runs as the same user.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

pub use mobula_platform::host::secret;
use mobula_platform::sockets;
use rustix::process::geteuid;
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};

/// A random value that cannot be guessed.
pub type Secret = [u8; 16];

/// Accepts connections from other processes.
#[derive(Debug)]
pub struct SocketListener {
    socket: UnixListener,
    name: Secret,
}

/// A connection with another process of this host.
#[derive(Debug)]
pub struct SocketStream(UnixStream);

impl SocketListener {
    /// Listens under a new random name.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn bind() -> io::Result<Self> {
        let name = secret()?;
        Ok(Self { socket: UnixListener::from_std(sockets::listen_for_packets(&name)?)?, name })
    }

    /// The name under which processes of this user can connect.
    pub fn name(&self) -> Secret {
        self.name
    }

    /// Accepts the next connection. Cancel safe.
    pub async fn accept(&self) -> io::Result<SocketStream> {
        SocketStream::new(self.socket.accept().await?.0)
    }
}

impl SocketStream {
    /// Connects to the listener with this name.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn connect(name: &Secret) -> io::Result<Self> {
        Self::new(UnixStream::from_std(sockets::connect_for_packets(name)?)?)
    }

    /// DO-1.
    fn new(socket: UnixStream) -> io::Result<Self> {
        if socket.peer_cred()?.uid() != geteuid().as_raw() {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(Self(socket))
    }

    /// The id of the process at the other end.
    pub fn peer_process(&self) -> Option<i32> {
        self.0.peer_cred().ok()?.pid()
    }

    /// Sends a packet, with an optional file descriptor. Cancel safe.
    pub async fn send(&self, packet: &[u8], shown: Option<BorrowedFd<'_>>) -> io::Result<()> {
        self.0.async_io(Interest::WRITABLE, || send(&self.0, packet, shown)).await
    }

    /// Sends a packet if that is possible without waiting.
    pub fn send_now(&self, packet: &[u8]) -> io::Result<()> {
        send(&self.0, packet, None)
    }

    /// Receives a packet, and returns its size, which is 0 at the end, and its file descriptor.
    /// Cancel safe.
    pub async fn receive(&self, into: &mut [u8]) -> io::Result<(usize, Option<OwnedFd>)> {
        let receive = || {
            let mut shown = None;
            let bytes = sockets::receive(self.0.as_fd(), into, |it| shown = Some(it))?;
            Ok((bytes, shown))
        };
        self.0.async_io(Interest::READABLE, receive).await
    }
}

fn send(socket: &UnixStream, packet: &[u8], shown: Option<BorrowedFd<'_>>) -> io::Result<()> {
    sockets::send(socket.as_fd(), packet, shown.as_slice()).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// DO-1 holds here; who runs as somebody else cannot be played without being root.
    #[tokio::test]
    async fn packets_and_descriptors_go_through_a_door_until_one_side_ends() {
        if mobula_platform::is_portable() {
            return;
        }
        let socket = SocketListener::bind().unwrap();
        let inside = SocketStream::connect(&socket.name()).unwrap();
        let outside = socket.accept().await.unwrap();
        let file = std::fs::File::open("/proc/self/exe").unwrap();
        inside.send(b"look", Some(file.as_fd())).await.unwrap();
        inside.send_now(b"again").unwrap();
        let mut packet = [0; 9];
        let (bytes, shown) = outside.receive(&mut packet).await.unwrap();
        assert_eq!(&packet[..bytes], b"look");
        let ino =
            |file: std::fs::File| std::os::unix::fs::MetadataExt::ino(&file.metadata().unwrap());
        assert_eq!(ino(shown.unwrap().into()), ino(file));
        let (bytes, shown) = outside.receive(&mut packet).await.unwrap();
        assert!(&packet[..bytes] == b"again" && shown.is_none());
        drop(inside);
        assert_eq!(outside.receive(&mut packet).await.unwrap().0, 0);
        assert!(SocketStream::connect(&secret().unwrap()).is_err(), "nobody is there");
    }
}
