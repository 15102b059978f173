//! Unix sockets through which processes of one host share memory.
//!
//! A listener has a random name that cannot be guessed, and no path in the file system. Each packet
//! is a message, and may carry a file descriptor.
//!
//! Invariant DO-1: the process at the other end of a connection runs as the same user.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};

use rustix::cmsg_space;
use rustix::net::sockopt::socket_peercred;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType, bind, connect,
    listen, recvmsg, sendmsg, socket_with,
};
use rustix::process::geteuid;
use rustix::rand::{GetRandomFlags, getrandom};
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};

/// A random value that cannot be guessed.
pub type Secret = [u8; 16];

const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);
/// Connections that wait to be accepted.
const BACKLOG: i32 = 128;

/// Accepts connections from other processes.
#[derive(Debug)]
pub struct SocketListener {
    socket: UnixListener,
    name: Secret,
}

/// A connection with another process of this host.
#[derive(Debug)]
pub struct SocketStream(UnixStream);

/// Generates a random secret.
pub fn secret() -> io::Result<Secret> {
    let mut secret = Secret::default();
    // So few bytes come whole.
    getrandom(&mut secret, GetRandomFlags::empty())?;
    Ok(secret)
}

impl SocketListener {
    /// Listens under a new random name.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn bind() -> io::Result<Self> {
        let (socket, name) = (new_socket()?, secret()?);
        bind(&socket, &SocketAddrUnix::new_abstract_name(&name)?)?;
        listen(&socket, BACKLOG)?;
        Ok(Self { socket: UnixListener::from_std(socket.into())?, name })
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
        let socket = new_socket()?;
        connect(&socket, &SocketAddrUnix::new_abstract_name(name)?)?;
        Self::new(UnixStream::from_std(socket.into())?)
    }

    /// DO-1.
    fn new(socket: UnixStream) -> io::Result<Self> {
        if socket_peercred(&socket)?.uid != geteuid() {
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
            let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let into = &mut [IoSliceMut::new(into)];
            let received = recvmsg(&self.0, into, &mut control, RecvFlags::CMSG_CLOEXEC)?;
            let shown = control.drain().find_map(|message| match message {
                RecvAncillaryMessage::ScmRights(mut shown) => shown.next(),
                _ => None,
            });
            Ok((received.bytes, shown))
        };
        self.0.async_io(Interest::READABLE, receive).await
    }
}

fn new_socket() -> io::Result<OwnedFd> {
    Ok(socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, FLAGS, None)?)
}

fn send(socket: &UnixStream, packet: &[u8], shown: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if shown.is_some() {
        // There is space for one.
        control.push(SendAncillaryMessage::ScmRights(shown.as_slice()));
    }
    sendmsg(socket, &[IoSlice::new(packet)], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    /// DO-1 holds here; who runs as somebody else cannot be played without being root.
    #[tokio::test]
    async fn packets_and_descriptors_go_through_a_door_until_one_side_ends() {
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
