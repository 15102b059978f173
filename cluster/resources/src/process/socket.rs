//! The socket between a node and a child: many frames with one system call, and descriptors beside
//! them.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use mobula_platform::sockets;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::sync::Notify;

use super::frames::{Frame, HEADER_BYTES, JOIN, ProtocolError, SEGMENT, header, length};

/// What is read at once, unless a frame is larger.
const READ_BYTES: usize = 64 << 10;
/// A buffer that grew beyond this for one frame is freed afterwards.
const KEPT_BYTES: usize = 1 << 20;
/// Descriptors that may wait for their frames.
const DESCRIPTORS_MAX: usize = 64;
/// Bytes that may wait for a child that does not read; beyond that it is killed.
pub const UNREAD_BYTES_MAX: usize = 256 << 20;

/// What was read and not yet taken.
pub(super) struct Incoming {
    bytes: Vec<u8>,
    taken: usize,
    filled: usize,
    descriptors: VecDeque<OwnedFd>,
}

impl Incoming {
    pub(super) fn new() -> Self {
        let bytes = vec![0; READ_BYTES];
        Self { bytes, taken: 0, filled: 0, descriptors: VecDeque::new() }
    }

    /// The next whole frame, with its descriptor if it comes with one.
    pub(super) fn next(&mut self) -> Result<Option<(Frame<'_>, Option<OwnedFd>)>, ProtocolError> {
        let Some(frame) = Frame::first(&self.bytes[self.taken..self.filled])? else {
            return Ok(None);
        };
        self.taken += frame.bytes();
        let has_descriptor = matches!(frame.kind, SEGMENT | JOIN);
        let descriptor = if has_descriptor { self.descriptors.pop_front() } else { None };
        Ok(Some((frame, descriptor)))
    }

    /// Reads what there is; false when the other side has closed the socket.
    pub(super) async fn fill(&mut self, socket: &UnixStream) -> Result<bool, ProtocolError> {
        self.make_room()?;
        let (room, descriptors) = (&mut self.bytes[self.filled..], &mut self.descriptors);
        let receive = || sockets::receive(socket.as_fd(), room, |it| descriptors.push_back(it));
        let read = socket.async_io(Interest::READABLE, receive);
        let count = match read.await {
            // It died with something unread.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => 0,
            read => read?,
        };
        self.filled += count;
        if self.descriptors.len() > DESCRIPTORS_MAX {
            return Err(ProtocolError::Segment("arrived as a file descriptor without its frame"));
        }
        Ok(count > 0)
    }

    /// Has room for the rest of the frame that has begun, and for some more.
    fn make_room(&mut self) -> Result<(), ProtocolError> {
        let waiting = self.filled - self.taken;
        let begun = length(&self.bytes[self.taken..self.filled])?;
        let needed = begun.map_or(0, |len| len + HEADER_BYTES).max(READ_BYTES);
        let wasteful = self.bytes.len() > KEPT_BYTES && needed == READ_BYTES;
        if wasteful || self.bytes.len() < needed {
            let mut bytes = vec![0; needed];
            bytes[..waiting].copy_from_slice(&self.bytes[self.taken..self.filled]);
            self.bytes = bytes;
        } else if self.taken > 0 {
            self.bytes.copy_within(self.taken..self.filled, 0);
        }
        (self.taken, self.filled) = (0, waiting);
        Ok(())
    }
}

/// Outgoing frames. Any task can add one, and a single task writes all that are waiting at a time.
#[derive(Default)]
pub(super) struct Outbox {
    queue: Mutex<Queue>,
    changed: Notify,
}

#[derive(Default)]
struct Queue {
    parts: VecDeque<Part>,
    /// All that is not written yet.
    bytes: usize,
    /// Nothing more is taken.
    is_closed: bool,
    /// The other side has not read for so long that what waits for it was too much.
    is_overrun: bool,
    /// A buffer to be used again.
    spare: Vec<u8>,
}

/// Frames that are written together. The first may have a descriptor.
struct Part {
    bytes: Vec<u8>,
    descriptor: Option<Arc<OwnedFd>>,
}

impl Outbox {
    pub(super) fn push(&self, kind: u8, number: u64, body: &[u8]) {
        self.enqueue(kind, number, body, None);
    }

    pub(super) fn push_with(&self, kind: u8, number: u64, body: &[u8], with: Arc<OwnedFd>) {
        self.enqueue(kind, number, body, Some(with));
    }

    fn enqueue(&self, kind: u8, number: u64, body: &[u8], descriptor: Option<Arc<OwnedFd>>) {
        let mut queue = self.queue();
        if queue.is_closed {
            return;
        }
        let was_empty = queue.parts.is_empty();
        if was_empty || descriptor.is_some() {
            let bytes = std::mem::take(&mut queue.spare);
            queue.parts.push_back(Part { bytes, descriptor });
        }
        if let Some(part) = queue.parts.back_mut() {
            part.bytes.extend_from_slice(&header(kind, number, body.len()));
            part.bytes.extend_from_slice(body);
        }
        queue.bytes += HEADER_BYTES + body.len();
        if queue.bytes > UNREAD_BYTES_MAX {
            (queue.is_closed, queue.is_overrun) = (true, true);
        }
        drop(queue);
        if was_empty {
            self.changed.notify_one();
        }
    }

    /// Takes no more; [`write`](Self::write) returns when the rest is written.
    pub(super) fn close(&self) {
        self.queue().is_closed = true;
        self.changed.notify_one();
    }

    /// Whether the other side does not read. Nothing more is taken for it then.
    pub(super) fn is_overrun(&self) -> bool {
        self.queue().is_overrun
    }

    /// Writes what comes until it is closed.
    pub(super) async fn write(&self, socket: &UnixStream) -> io::Result<()> {
        loop {
            let parts = {
                let mut queue = self.queue();
                if queue.parts.is_empty() && queue.is_closed {
                    return Ok(());
                }
                std::mem::take(&mut queue.parts)
            };
            if parts.is_empty() {
                self.changed.notified().await;
                continue;
            }
            for part in parts {
                let bytes = send(socket, part).await?;
                self.written(bytes);
            }
        }
    }

    fn written(&self, mut bytes: Vec<u8>) {
        let mut queue = self.queue();
        queue.bytes -= bytes.len();
        if bytes.capacity() <= KEPT_BYTES {
            bytes.clear();
            queue.spare = bytes;
        }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        // Only bytes are moved under this lock.
        self.queue.lock()
    }
}

/// Writes a part, and gives its buffer back.
async fn send(socket: &UnixStream, part: Part) -> io::Result<Vec<u8>> {
    let Part { bytes, mut descriptor } = part;
    let mut sent = 0;
    while sent < bytes.len() {
        let rest = &bytes[sent..];
        let with = descriptor.as_ref().map(AsFd::as_fd);
        let send = || sockets::send(socket.as_fd(), rest, with.as_slice());
        sent += socket.async_io(Interest::WRITABLE, send).await?;
        descriptor = None;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::super::frames::{CREDIT, FRAME_BYTES_MAX, MESSAGE};
    use super::*;

    #[tokio::test]
    async fn frames_of_all_sizes_and_descriptors_arrive_in_their_order() {
        let (near, far) = UnixStream::pair().unwrap();
        let out = Outbox::default();
        let sizes = [0, 1, 100, READ_BYTES, 3 * KEPT_BYTES, 7, FRAME_BYTES_MAX, 0];
        let null = Arc::new(OwnedFd::from(std::fs::File::open("/dev/null").unwrap()));
        for (number, size) in sizes.iter().enumerate() {
            out.push(MESSAGE, number as u64, &vec![number as u8; *size]);
            out.push_with(SEGMENT, number as u64, &[], null.clone());
        }
        out.close();
        let reading = async {
            let mut incoming = Incoming::new();
            let mut seen = Vec::new();
            while incoming.fill(&far).await.unwrap() {
                while let Some((frame, descriptor)) = incoming.next().unwrap() {
                    assert!(frame.body.iter().all(|byte| u64::from(*byte) == frame.number));
                    seen.push((frame.kind, frame.number, frame.body.len(), descriptor.is_some()));
                }
            }
            seen
        };
        let writing = async {
            out.write(&near).await.unwrap();
            drop(near);
        };
        let (seen, ()) = tokio::join!(reading, writing);
        let sent = sizes.iter().enumerate().flat_map(|(number, size)| {
            let number = number as u64;
            [(MESSAGE, number, *size, false), (SEGMENT, number, 0, true)]
        });
        assert_eq!(seen, sent.collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn what_is_pushed_after_the_close_is_not_written() {
        let (near, far) = UnixStream::pair().unwrap();
        let out = Outbox::default();
        out.push(CREDIT, 1, &[]);
        out.close();
        out.push(CREDIT, 2, &[]);
        out.write(&near).await.unwrap();
        drop(near);
        let mut incoming = Incoming::new();
        assert!(incoming.fill(&far).await.unwrap());
        assert_eq!(incoming.next().unwrap().unwrap().0.number, 1);
        assert!(incoming.next().unwrap().is_none());
        assert!(!incoming.fill(&far).await.unwrap());
    }
}
