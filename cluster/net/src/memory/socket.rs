//! One end of a connection in memory, and the packets that it carries.

use std::hash::{Hash, Hasher};
use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use futures::task::AtomicWaker;
use mobula_actors::id::PeerKey;
use tokio::sync::mpsc::error::SendError;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::{MemoryNetwork, Parcel};
use crate::hello::Hello;
use crate::message::{Lane, Message};

/// A lane takes no further messages while the peer has not read this much.
const UNREAD_BYTES_MAX: usize = 256 << 10;

pub(super) struct Socket {
    network: MemoryNetwork,
    own_key: PeerKey,
    pub(super) peer_key: PeerKey,
    inbox: UnboundedReceiver<Packet>,
    peer: UnboundedSender<Packet>,
    /// One for each lane, since there is no order between lanes.
    streams: [Stream; 3],
}

struct Stream {
    /// When its latest packet is due.
    last_due: Instant,
    window: Arc<Window>,
}

#[derive(Default)]
struct Window {
    unread_bytes: AtomicUsize,
    writer: AtomicWaker,
}

/// Bytes that count against the window of their lane until this is dropped.
pub(super) struct Unread(Arc<Window>, usize);

/// What a lane carries.
pub(super) enum Content {
    /// The frames of small messages.
    Batch(Bytes),
    Message(Message),
    Ping(u64),
    Pong(u64),
}

/// The packets that TCP does not have mean what the frames in [`kind`](crate::hello::kind) mean.
pub(super) enum Packet {
    /// Brings a listener its end of a new connection.
    Connect(Box<Socket>),
    Accepted,
    Refused,
    Hello(Hello),
    Open,
    Spare,
    Replaced(u64),
    Data(Lane, Content, #[expect(dead_code, reason = "dropping it opens the window")] Unread),
    Retire,
    Bye,
    Closed,
}

impl Socket {
    /// Begins to connect. `Accepted` or `Refused` is the first packet that arrives.
    pub(super) fn connect(network: &MemoryNetwork, own_key: PeerKey, endpoint: &str) -> Self {
        let host = network.0.lock().hosts.get(endpoint).cloned();
        let (peer_key, listener) = host.unwrap_or_else(|| (own_key, unbounded_channel().0));
        let ((to_dialer, dialers_inbox), (to_peer, peers_inbox)) =
            (unbounded_channel(), unbounded_channel());
        let other_end = Self::new(network, (peer_key, own_key), peers_inbox, to_dialer);
        let packet = Packet::Connect(Box::new(other_end));
        network.post(
            Parcel { from: own_key, to: peer_key, packet, receiver: listener },
            Instant::now(),
        );
        Self::new(network, (own_key, peer_key), dialers_inbox, to_peer)
    }

    fn new(
        network: &MemoryNetwork,
        (own_key, peer_key): (PeerKey, PeerKey),
        inbox: UnboundedReceiver<Packet>,
        peer: UnboundedSender<Packet>,
    ) -> Self {
        let stream = |_| Stream { last_due: Instant::now(), window: Arc::default() };
        let (network, streams) = (network.clone(), Lane::ALL.map(stream));
        Self { network, own_key, peer_key, inbox, peer, streams }
    }

    /// Sends a packet that no earlier or later packet of any lane overtakes.
    pub(super) fn send(&mut self, packet: Packet) {
        let earliest =
            self.streams.iter().map(|stream| stream.last_due).fold(Instant::now(), Ord::max);
        let due = self.post(packet, earliest);
        self.streams.iter_mut().for_each(|stream| stream.last_due = due);
    }

    /// Sends content behind the earlier content of its lane (MN-1).
    pub(super) fn write(&mut self, lane: Lane, content: Content) {
        let Stream { last_due, window, .. } = self.stream(lane);
        window.unread_bytes.fetch_add(content.bytes(), Ordering::Relaxed);
        let (earliest, unread) = (*last_due, Unread(window.clone(), content.bytes()));
        self.stream(lane).last_due = self.post(Packet::Data(lane, content, unread), earliest);
    }

    /// Whether a lane takes more messages. If not, the task is woken when the peer has read some.
    pub(super) fn has_room(&mut self, lane: Lane, cx: &Context<'_>) -> bool {
        let window = &self.stream(lane).window;
        let has_room = window.unread_bytes.load(Ordering::Relaxed) < UNREAD_BYTES_MAX;
        if !has_room {
            window.writer.register(cx.waker());
        }
        has_room
    }

    pub(super) fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Packet> {
        self.inbox.poll_recv(cx).map(|packet| packet.unwrap_or(Packet::Closed))
    }

    pub(super) async fn receive(&mut self) -> Packet {
        std::future::poll_fn(|cx| self.poll_receive(cx)).await
    }

    fn post(&self, packet: Packet, earliest: Instant) -> Instant {
        let (from, to, receiver) = (self.own_key, self.peer_key, self.peer.clone());
        self.network.post(Parcel { from, to, packet, receiver }, earliest)
    }

    fn stream(&mut self, lane: Lane) -> &mut Stream {
        let [control, call, bulk] = &mut self.streams;
        match lane {
            Lane::Control => control,
            Lane::Call => call,
            Lane::Bulk => bulk,
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.send(Packet::Closed);
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.0.unread_bytes.fetch_sub(self.1, Ordering::Relaxed);
        self.0.writer.wake();
    }
}

impl Content {
    fn bytes(&self) -> usize {
        match self {
            Self::Batch(frames) => frames.len(),
            Self::Message(message) => message.bytes(),
            Self::Ping(_) | Self::Pong(_) => 0,
        }
    }
}

impl Packet {
    /// Does what the kernel of the receiver does, which answers a dial even if the node is paused or has ended.
    pub(super) fn hand_to(mut self, receiver: &UnboundedSender<Self>) {
        if let Self::Connect(socket) = &mut self {
            socket.send(if receiver.is_closed() { Self::Refused } else { Self::Accepted });
        }
        // A socket that was closed drops what still arrives.
        let _: Result<(), SendError<Self>> = receiver.send(self);
    }

    pub(super) fn add_to(&self, digest: &mut impl Hasher) {
        discriminant(self).hash(digest);
        match self {
            Self::Data(_, Content::Batch(frames), _) => frames.hash(digest),
            Self::Data(_, Content::Message(message), _) => {
                (&message.head, &message.payload).hash(digest);
            }
            _ => {}
        }
    }
}
