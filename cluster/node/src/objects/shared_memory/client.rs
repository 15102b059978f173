//! The side that reads the objects of another node on this host.

use std::collections::HashMap;
use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use mobula_actors::SpawnBoxed;
use mobula_resources::store::{
    Address, ForeignIndex, OBJECT_TIMEOUT_DEFAULT, ObjectId, SocketStream, Window,
};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::packets::{INDEX, PACKET_BYTES_MAX, Request, Shown, encode};

/// A connection to another node on this host.
pub(super) struct Client {
    stream: SocketStream,
    next: AtomicU64,
    asked: Mutex<HashMap<u64, oneshot::Sender<Mapped>>>,
    index: OnceLock<ForeignIndex>,
    /// Whether the last answer granted an object. If not, the index is not used (NB-2).
    was_granted: AtomicBool,
    is_over: AtomicBool,
    runtime: Handle,
}

/// Bytes in the memory of another process.
pub(super) struct Mapped {
    /// `None` if mapping failed, and during the drop.
    window: Option<Window>,
    client: Arc<Client>,
    /// Returns the memory to its owner.
    receipt: Request,
}

impl Client {
    pub(super) fn start(stream: SocketStream, runtime: Handle) -> Arc<Self> {
        let client = Arc::new(Self {
            stream,
            next: AtomicU64::new(INDEX + 1),
            asked: Mutex::default(),
            index: OnceLock::new(),
            was_granted: false.into(),
            is_over: false.into(),
            runtime,
        });
        client.runtime.spawn_boxed(client.clone().listen());
        client
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Acquire)
    }

    /// Maps an object from the index.
    pub(super) fn map_now(self: Arc<Self>, object: &Address) -> Option<Mapped> {
        let may_map = self.was_granted.load(Ordering::Relaxed) && !self.is_over();
        let index = self.index.get().filter(|_| may_map)?;
        let window = index.map(object.id.number, object.bytes)?;
        let receipt = Request::Unmapped { object: object.id.number };
        Some(Mapped { window: Some(window), client: self, receipt })
    }

    /// Requests an object, and waits until it is mapped.
    pub(super) async fn show(self: &Arc<Self>, object: ObjectId) -> Option<Mapped> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (shown, sees) = oneshot::channel();
        self.asked.lock().insert(number, shown);
        self.stream.send(&encode(&Request::Show { number, object }), None).await.ok()?;
        if self.is_over() {
            return None;
        }
        let borrowed = timeout(OBJECT_TIMEOUT_DEFAULT, sees).await;
        self.asked.lock().remove(&number);
        borrowed.ok()?.ok()
    }

    /// Passes answers to their callers until the other side closes the connection.
    async fn listen(self: Arc<Self>) {
        let mut packet = [0; PACKET_BYTES_MAX];
        while let Ok((bytes @ 1.., segment)) = self.stream.receive(&mut packet).await {
            let Ok(Shown { number, part }) = postcard::from_bytes(&packet[..bytes]) else { break };
            if number == INDEX {
                if let Some((memory, process)) = segment.zip(self.stream.peer_process()) {
                    self.index.get_or_init(|| ForeignIndex::new(memory, process));
                }
                continue;
            }
            self.was_granted.store(part.is_some(), Ordering::Relaxed);
            let asked = self.asked.lock().remove(&number);
            let Some((at, bytes)) = part else { continue };
            let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
            let window = segment.and_then(|segment| Window::new(segment.as_fd(), at, bytes).ok());
            // Dropping it returns the memory.
            let borrowed =
                Mapped { window, client: self.clone(), receipt: Request::Seen { number } };
            drop(asked.map(|asked| asked.send(borrowed)));
        }
        self.is_over.store(true, Ordering::Release);
        self.asked.lock().clear();
    }

    /// Sends a request without waiting.
    fn tell(self: &Arc<Self>, request: &Request) {
        let packet = encode(request);
        let sent = self.stream.send_now(&packet);
        if sent.is_err_and(|why| why.kind() == io::ErrorKind::WouldBlock) {
            let client = self.clone();
            // If this fails, the reader sees that the connection has ended.
            self.runtime.spawn_boxed(async move { drop(client.stream.send(&packet, None).await) });
        }
    }
}

impl AsRef<[u8]> for Mapped {
    fn as_ref(&self) -> &[u8] {
        self.window.as_ref().map_or(&[], AsRef::as_ref)
    }
}

impl Drop for Mapped {
    fn drop(&mut self) {
        // The memory must be unmapped before it is returned (NB-1).
        drop(self.window.take());
        self.client.tell(&self.receipt);
    }
}
