//! The packets between two nodes on one host.

use mobula_resources::store::ObjectId;
use serde::{Deserialize, Serialize};

/// The largest packet. Packets are small, since they only name objects and positions.
pub(super) const PACKET_BYTES_MAX: usize = 256;
/// The number of the answer that carries the index, which no request has.
pub(super) const INDEX: u64 = 0;
/// The number of the answer that refuses further use of the index.
pub(super) const REFUSAL: u64 = u64::MAX;

/// A request from a client.
#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Show {
        number: u64,
        object: ObjectId,
    },
    /// The client has unmapped the memory.
    Seen {
        number: u64,
    },
    /// The client has unmapped the object with this number, which it had found in the index. Only a
    /// refusal is answered.
    Unmapped {
        object: u64,
    },
}

/// The answer to a request: a range of the segment that is sent along, or nothing.
#[derive(Serialize, Deserialize)]
pub(super) struct Shown {
    pub(super) number: u64,
    pub(super) part: Option<(u64, u64)>,
}

pub(super) fn encode(packet: &impl Serialize) -> Vec<u8> {
    // A few numbers can always be encoded into memory.
    postcard::to_vec(packet).unwrap_or_default()
}
