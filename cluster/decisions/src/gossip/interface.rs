//! The inputs and outputs of the gossip machine.

use std::fmt::Debug;

use bytes::Bytes;
use mobula_actors::id::PeerKey;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Record, RecordError};
use crate::machine::Rng;

/// Identifies a node across restarts: its public key in production, a number in simulations.
pub trait Peer: Copy + Ord + Debug + Serialize + DeserializeOwned + Send + 'static {
    /// Its position among all keys, which are distributed evenly. A section is a range of
    /// positions.
    fn place(self) -> u64;
}

impl Peer for PeerKey {
    /// The beginning of the key, which is a point on a curve and as good as drawn at random.
    fn place(self) -> u64 {
        self.0.first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
    }
}

impl Peer for u32 {
    fn place(self) -> u64 {
        Rng::new(self.into()).next_u64()
    }
}

/// The inputs of [`Gossip`](super::Gossip).
#[derive(Clone, Debug)]
pub enum Input<P> {
    /// Time passed; see [`Machine::poll_timeout`](crate::machine::Machine::poll_timeout).
    Tick,
    /// A frame arrived from an authenticated peer. Ignored before its `Connected`.
    Frame {
        /// The sender.
        from: P,
        /// The encoded frame.
        bytes: Bytes,
    },
    /// A connection to an authenticated peer is open.
    Connected {
        /// Its verified key.
        key: P,
        /// Its boot number.
        boot: u64,
        /// The address at which it can be dialled; ignored if longer than
        /// [`ADDRESS_BYTES_MAX`](super::ADDRESS_BYTES_MAX).
        address: String,
    },
    /// The last connection to this peer was closed.
    ConnectionClosed {
        /// The peer.
        key: P,
        /// The peer announced the end, so it is not a sign of failure.
        bye: bool,
    },
    /// A requested dial was refused: no process listens there. Ignored if no dial was requested.
    DialRefused {
        /// The dialled peer.
        key: P,
    },
    /// A requested dial got no answer, or was not made.
    DialFailed {
        /// The dialled peer.
        key: P,
    },
    /// A member refuses connections of this node, because a node with the same key and a larger boot
    /// number is connected to it.
    Replaced {
        /// The member.
        by: P,
        /// That boot number.
        boot: u64,
    },
    /// The current resources of this node. Send it whenever they change.
    LocalRecord(Record),
    /// This node leaves the cluster. It informs the connected members, and then stops sending.
    Leave,
}

/// The outputs of [`Gossip`](super::Gossip).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output<P> {
    /// Send a frame over the open connection.
    Send {
        /// The receiver.
        to: P,
        /// The encoded frame, at most [`FRAME_BYTES_MAX`](super::FRAME_BYTES_MAX).
        bytes: Bytes,
    },
    /// Try to connect once, and report the outcome.
    Dial {
        /// The peer to dial.
        key: P,
        /// Its address.
        address: String,
    },
    /// A change that the node should know.
    Event(Event<P>),
}

/// A change in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event<P> {
    /// A member is alive: it is new, or has restarted with a larger boot.
    Alive {
        /// The member.
        key: P,
        /// Its boot number.
        boot: u64,
        /// The address at which it can be dialled; empty if unknown.
        address: String,
    },
    /// A member suspects that it has failed: place no new actors there.
    Suspect {
        /// The member.
        key: P,
        /// Its boot number.
        boot: u64,
    },
    /// Enough members suspect it, but it is not declared dead yet.
    Unreachable {
        /// The member.
        key: P,
        /// Its boot number.
        boot: u64,
    },
    /// A suspected or unreachable member is alive: it refuted the suspicion, or too few members
    /// confirmed it.
    Reachable {
        /// The member.
        key: P,
        /// Its boot number.
        boot: u64,
    },
    /// The member was declared dead. Final for this boot.
    Dead {
        /// The member.
        key: P,
        /// Its boot number.
        boot: u64,
    },
    /// The member has left the cluster. Final for this boot.
    Left {
        /// The member.
        key: P,
        /// Its boot number.
        boot: u64,
    },
    /// A node has a new record.
    RecordChanged {
        /// The node.
        key: P,
        /// Its boot number.
        boot: u64,
    },
    /// The other members have declared this node dead: create a new machine with a larger boot
    /// number.
    SelfDeclaredDead {
        /// The largest boot of this key that was declared dead.
        boot: u64,
    },
    /// A peer sent a frame that violates the protocol. Nothing else has changed.
    Violation {
        /// The sender.
        from: P,
    },
    /// A new node was refused because there are already `members_max` members.
    Full {
        /// The refused node.
        key: P,
    },
    /// A local record was rejected.
    RecordRefused(RecordError),
}

impl<P> Output<P> {
    pub(super) fn is_own_death(&self) -> bool {
        matches!(self, Self::Event(Event::SelfDeclaredDead { .. }))
    }
}
