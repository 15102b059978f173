//! All limits of the network layer in one table.

use std::time::Duration;

use super::rate::Refill;

/// The configurable limits of a node. The defaults suit a cluster on one fast network.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// Largest payload of a message on the control and call lanes. Default 1 MiB, at most 16 MiB.
    pub message_bytes_max: usize,
    /// Largest payload of a message on the bulk lane. Default 16 MiB and 64 KiB.
    pub bulk_message_bytes_max: usize,
    /// Bytes that may wait in one lane; a push is accepted while fewer are waiting. Default 8 MiB.
    pub lane_bytes_max: usize,
    /// Messages that may wait in one lane. Default 4,096.
    pub lane_messages_max: usize,
    /// Inbound connections that may be waiting for admission. Default 32.
    pub pending_max: usize,
    /// Connections with one peer: control, two of bulk, and one for a simultaneous dial. Direct
    /// connections do not count, since a link has at most three. Default 4.
    pub connections_per_peer_max: usize,
    /// Timeout of a TCP connect. Default 1.5 s.
    pub dial_timeout: Duration,
    /// Timeout of the key exchange, and again of the admission that follows. Default 3 s each.
    /// A node that waits for its peer to choose the connection allows at least `heartbeat_timeout`.
    pub handshake_timeout: Duration,
    /// Interval at which each side of a control connection sends a ping. Default 1 s.
    pub heartbeat: Duration,
    /// A control connection on which nothing arrives for this long is closed. Default 5 s.
    pub heartbeat_timeout: Duration,
    /// How long closing a link may take to write waiting messages. Default 1 s.
    pub close_timeout: Duration,
    /// A direct connection is closed after this long without a message. In a large cluster, so is a
    /// link that was opened on demand, after one to two times this long. Default 15 s.
    pub idle_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            message_bytes_max: 1 << 20,
            bulk_message_bytes_max: (16 << 20) + (64 << 10),
            lane_bytes_max: 8 << 20,
            lane_messages_max: 4096,
            pending_max: 32,
            connections_per_peer_max: 4,
            // Systems repeat the first packet after 1 s. One lost packet must not fail a dial.
            dial_timeout: Duration::from_millis(1_500),
            handshake_timeout: Duration::from_secs(3),
            heartbeat: Duration::from_secs(1),
            heartbeat_timeout: Duration::from_secs(5),
            close_timeout: Duration::from_secs(1),
            idle_timeout: Duration::from_secs(15),
        }
    }
}

/// Largest frame including its header. Part of the protocol: both sides must use the same value.
pub(super) const FRAME_BYTES_MAX: usize = 64 << 10;
/// The read buffer of a lane with little traffic.
pub(super) const READ_BYTES_MIN: usize = 1 << 10;
/// Interval of the heartbeat of an unused link; see `Net::slow_heartbeats`.
pub(super) const SLOW_HEARTBEAT: Duration = Duration::from_secs(120);
/// A payload that travels in one frame, when its message has no head.
pub const CHUNK_BYTES_MAX: usize = FRAME_BYTES_MAX - 20;
/// The head of a message, which must fit into its first frame.
pub(super) const HEAD_BYTES_MAX: usize = 32 << 10;
/// What one write batch collects before it is handed to the socket.
pub(super) const BATCH_BYTES_MAX: usize = 64 << 10;
/// Bytes that may wait in the call lane ahead of a message of several frames, so that a call waits
/// for no more than this and one such message.
pub(super) const BEFORE_LARGE_BYTES_MAX: usize = 3 << 19;
/// Unused buffers for messages of several frames that a node keeps.
pub(super) const IDLE_BUFFER_BYTES_MAX: usize = 8 << 20;
/// A message up to this size, with its header, is made a frame by its sender.
pub const FRAMED_BYTES_MAX: usize = 4 << 10;
/// Bytes that one poll of a connection writes, and reads, before it yields.
pub(super) const POLL_BYTES_MAX: usize = 256 << 10;
/// Messages of a lane that are delivered before the replies to them are written, so that both ends
/// of a busy link work at the same time.
pub(super) const POLL_MESSAGES_MAX: usize = 16;
/// One poll delivers up to this many times as many messages while there are no replies to write.
/// Their receivers may be waiting for the connection's thread.
pub(super) const POLL_PARTS_MAX: usize = 8;
/// Replaces `POLL_PARTS_MAX` while messages flow in both directions, since the peer is then waiting
/// for answers.
pub(super) const POLL_PARTS_TWO_WAY: usize = 2;
/// Traffic counts as two-way until this many bytes have arrived without a message in return.
pub(super) const TWO_WAY_BYTES: usize = 64 << 10;
/// A call lane gets a direct connection when it is read or written this often between two heartbeats.
pub(super) const BUSY_TRANSFERS: usize = 32;
/// Bytes that one turn of a direct connection reads, and writes, before other tasks run.
pub(super) const DIRECT_TURN_BYTES: usize = 256 << 10;
/// After a call, so many turns of transfers on the same link have only `TURN_BYTES_MAX`.
pub(super) const SHORT_TURNS: u8 = 32;
/// After a small message has overtaken one of several frames, so many large frames are paced.
pub(super) const PACED_FRAMES: u8 = 32;
/// While frames are paced, a ping follows so many of their bytes.
pub(super) const PING_AFTER_BYTES: usize = 48 << 10;
/// The part of a round trip that the two nodes need for a frame. Only the rest is filled with further frames.
pub(super) const FRAME_HANDLING_TIME: Duration = Duration::from_micros(100);
/// So many waiting messages are written without letting their senders add more.
pub(super) const BURST_MESSAGES: usize = 16;
/// Unanswered pings of a direct connection that are remembered.
pub(super) const PINGS_MAX: usize = 4096;
/// A batch of this size is written without waiting for its senders to finish their turns.
pub(super) const EARLY_WRITE_BYTES: usize = 16 << 10;
/// Bytes of a direct connection that may wait in the kernel without having been sent.
pub(super) const UNSENT_BYTES_MAX: u32 = 128 << 10;
/// How often the network checks that the runtime of the actors serves a busy direct connection.
pub(super) const RESERVE_LOOK_INTERVAL: Duration = Duration::from_millis(5);
/// Turns on the runtime of the actors after which the network leaves a direct connection to it again.
pub(super) const RESERVE_TURNS: u64 = 16;
/// Bytes of small messages that may overtake before the next frame of a large one is written.
pub(super) const OVERTAKING_BYTES_MAX: usize = 64 << 10;
/// Waiting messages and batches that a small message may overtake.
pub(super) const OVERTAKEN_MAX: usize = 2048;
/// A message of the handshake that both ends prove their keys with.
pub(super) const HANDSHAKE_BYTES_MAX: usize = 512;
/// What one record of a connection holds: the Noise protocol has 65,535 bytes for it and its seal.
pub(super) const RECORD_BYTES_MAX: usize = (64 << 10) - 17;
/// Pieces up to this size, all together, are gathered to one record.
pub(super) const GATHERED_BYTES_MAX: usize = 4 << 10;
/// Records that are sealed with one key, 64 GiB at most. Few in tests, so that they cover the
/// change of keys.
pub(super) const RECORDS_PER_KEY: u64 = if cfg!(test) { 64 } else { 1 << 20 };
/// The receive windows of all substreams of a connection together.
pub(super) const RECEIVE_WINDOW_BYTES_MAX: usize = 16 << 20;
/// Bytes that a socket transfers before other connections are served.
pub(super) const TURN_BYTES_MAX: usize = 64 << 10;
/// What is still read from a connection that failed, more than a muxer holds back.
pub(super) const LAST_READ_BYTES_MAX: usize = 16 << 20;
/// Payload parts of at least this size are written from where they lie.
pub(super) const DIRECT_BYTES_MIN: usize = 32 << 10;
/// The muxer cuts what it writes into frames of this size.
pub(super) const MUXER_FRAME_BYTES: usize = 16 << 10;
/// Answers to pings that wait behind a slow socket; more are dropped.
pub(super) const OWN_BYTES_MAX: usize = 1 << 10;
/// Substreams of one connection: at most two lanes, the rest is room for refusals.
pub(super) const STREAMS_PER_CONNECTION_MAX: usize = 16;
/// Members that have a reservation at one relay.
pub(super) const RELAYED_MAX: usize = 64;
/// Circuits of one peer at a relay, with room for observers and for those that are closing.
pub(super) const CIRCUITS_MAX: usize = 3 * RELAYED_MAX;
/// Circuits that a node dials at a time. libp2p drops the requests beyond ten on one connection.
pub(super) const CIRCUIT_DIALS_MAX: usize = 8;
/// How often a reservation that has failed is requested again.
#[cfg(feature = "relay")]
pub(super) const RESERVE_AGAIN: Duration = Duration::from_secs(1);
/// How long a relayed node may be without a relay before it logs a warning.
#[cfg(feature = "relay")]
pub(super) const NO_RELAY_WARNING_AFTER: Duration = Duration::from_secs(10);
/// Inbound substreams of one connection that are being negotiated.
pub(super) const NEGOTIATING_STREAMS_MAX: usize = 8;
/// The address in a hello.
pub(super) const ADDRESS_BYTES_MAX: usize = 256;
/// After this time without an answer to a connection request, a second one is sent.
pub(super) const SECOND_REQUEST_AFTER: Duration = Duration::from_millis(50);
/// Dials that wait for the connection task.
pub(super) const COMMANDS_MAX: usize = 1024;
/// Keys of an allowlist.
pub(super) const MEMBERS_MAX: usize = 4096;
/// The text of an allowlist.
pub(super) const ALLOWLIST_BYTES_MAX: u64 = 1 << 20;
/// The text of a key file.
pub(super) const KEY_FILE_BYTES_MAX: u64 = 256;
/// Kinds that a certificate or a grant names, so that it fits into a greeting.
pub(super) const GRANT_KINDS_MAX: usize = 8;
/// The name of each.
pub(super) const KIND_BYTES_MAX: usize = 64;
/// A certificate and the grants that were made from it, one from the other.
pub(super) const CHAIN_LINKS_MAX: usize = 4;
/// The text of such a chain.
pub(super) const CHAIN_FILE_BYTES_MAX: u64 = 16 << 10;
/// A certificate, or one grant, on the wire.
pub(super) const CERTIFICATE_BYTES_MAX: usize = 960;
/// The text of a certificate.
pub(super) const CERTIFICATE_FILE_BYTES_MAX: u64 = 4 << 10;
/// Peers on a list of revocations.
pub(super) const REVOKED_MAX: usize = 4096;
/// The text of a list of revocations.
pub(super) const REVOCATIONS_FILE_BYTES_MAX: u64 = 1 << 20;
/// Interval at which certificate, grant and revocation files are read again.
pub(super) const REREAD_INTERVAL: Duration = Duration::from_secs(1);
/// A frame of a peer that is not admitted, with its header.
pub(super) const GREETING_BYTES_MAX: usize = 1 << 10;
/// One in this many slots of `pending_max` is reserved for addresses from which members connected.
pub(super) const RESERVED_SLOTS: usize = 4;
/// Addresses from which members connected that are remembered.
pub(super) const KNOWN_ADDRESSES_MAX: usize = 1024;
/// Connections from one IPv4 address or IPv6 /64 before any cryptography: 128, then 32 a second.
pub(super) const ADDRESS_RATE: Refill =
    Refill { burst: 128, every: Duration::from_micros(1_000_000 / 32) };
/// The same from an IPv4 /24 or an IPv6 /56 of strangers: 256, then 64 a second.
pub(super) const NETWORK_RATE: Refill =
    Refill { burst: 256, every: Duration::from_micros(1_000_000 / 64) };
/// The same from an IPv4 /16 or an IPv6 /48 of strangers: 512, then 128 a second.
pub(super) const REGION_RATE: Refill =
    Refill { burst: 512, every: Duration::from_micros(1_000_000 / 128) };
/// Rate limits of addresses and networks that are tracked at a time.
pub(super) const BUCKETS_MAX: usize = 4096;
/// Further certificates and grants that a peer may send on one connection.
pub(super) const CREDENTIALS_MAX: usize = 1024;
/// Protocol violations after which a member is quarantined.
pub(super) const STRIKES_MAX: usize = 3;
/// The period in which violations are counted.
pub(super) const STRIKES_WITHIN: Duration = Duration::from_secs(600);
/// How long a member stays in quarantine.
pub(super) const QUARANTINE: Duration = Duration::from_secs(600);
