//! The frames that gossip exchanges, and what makes one acceptable.
//!
//! A frame above [`FRAME_BYTES_MAX`], with trailing bytes, or with a collection or string beyond its
//! bound is malformed, and refused as a whole (G-8).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::digest::{Age, Digest};
use super::profile::{PROFILES_MAX, ProfileId};
use super::record::{ADDRESS_BYTES_MAX, Record};
use super::table::BUCKETS;
use super::{Config, Output, Peer};

/// Largest frame that is decoded.
pub const FRAME_BYTES_MAX: usize = 64 * 1024;
/// Most updates in one frame.
pub(super) const UPDATES_MAX: usize = 4_096;

/// An update about one boot of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "P: Peer")]
pub(super) struct Update<P> {
    pub(super) key: P,
    pub(super) boot: u64,
    pub(super) status: Status<P>,
}

/// The status of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "P: Peer")]
pub(super) enum Status<P> {
    Alive { incarnation: u32, address: String, profile: ProfileId },
    Suspect { incarnation: u32, accuser: P },
    Dead,
    Left,
}

impl<P> Status<P> {
    /// The status of a living member whose profile is not known.
    pub(super) fn alive(incarnation: u32, address: String) -> Self {
        Self::Alive { incarnation, address, profile: ProfileId::default() }
    }
}

/// The outcome of a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Outcome {
    Reached,
    Refused,
    /// Neither: silence, no address, not allowed.
    Failed,
}

/// A record under way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "P: Peer")]
pub(super) struct Versioned<P> {
    pub(super) key: P,
    pub(super) boot: u64,
    pub(super) seq: u64,
    pub(super) age: Age,
    pub(super) record: Record,
}

/// What a frame asks or answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "P: Peer")]
pub(super) enum Body<P> {
    /// Only the updates matter.
    Updates,
    /// One sum for each bucket of the sender's table; see `start_comparison`.
    Sums(Vec<u32>),
    /// The updates are all that the sender has in those buckets. `more` tells that further buckets
    /// differ; `answer` requests what the sender lacks.
    Compared {
        buckets: u64,
        more: bool,
        answer: bool,
    },
    Ping {
        nonce: u64,
    },
    Ack {
        nonce: u64,
    },
    /// The target of a `PingFor` did not answer in time.
    Nack {
        nonce: u64,
    },
    /// Ping `target` and acknowledge with `nonce` when it answers.
    PingFor {
        nonce: u64,
        target: P,
    },
    /// Request to dial this boot of `key` and report the outcome.
    AskDial {
        key: P,
        boot: u64,
    },
    Dialled {
        key: P,
        boot: u64,
        outcome: Outcome,
    },
    /// The sender has declared the receiver's boots up to `boot` dead. It has `alive` living
    /// members.
    Fenced {
        boot: u64,
        alive: u32,
    },
    /// Opens an exchange of records: all the sender has, by ascending row.
    Digest(Digest),
    /// Records the receiver lacks, and those of the sender that are younger than the receiver's
    /// or that the sender lacks. `answer` asks for the latter.
    Delta {
        rows: Vec<Versioned<P>>,
        digest: Digest,
        answer: bool,
    },
    /// Requests the profiles with these hashes.
    AskProfiles(Vec<u64>),
    Profiles(Vec<Record>),
}

/// A frame: updates are piggybacked on every body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "P: Peer")]
pub(super) struct Frame<P> {
    pub(super) updates: Vec<Update<P>>,
    pub(super) body: Body<P>,
}

impl<P: Peer> Frame<P> {
    pub(super) fn encode(&self) -> Bytes {
        Bytes::from(encoded(self))
    }

    /// The frame in `bytes`, or nothing when it breaks G-8.
    pub(super) fn decode(bytes: &[u8], config: &Config) -> Option<Self> {
        if bytes.len() > FRAME_BYTES_MAX {
            return None;
        }
        let (frame, rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        (rest.is_empty() && frame.is_bounded(config)).then_some(frame)
    }

    fn is_bounded(&self, config: &Config) -> bool {
        let updates =
            self.updates.len() <= UPDATES_MAX && self.updates.iter().all(Update::is_bounded);
        let digest_fits = |digest: &Digest| digest.is_whole(config.members_max);
        updates
            && match &self.body {
                Body::Sums(sums) => sums.len() == BUCKETS,
                Body::AskProfiles(hashes) => hashes.len() <= PROFILES_MAX,
                Body::Profiles(all) => {
                    all.len() <= PROFILES_MAX && all.iter().all(|each| each.check().is_ok())
                }
                Body::Digest(digest) => digest_fits(digest),
                Body::Delta { rows, digest, .. } => {
                    rows.len() <= config.members_max
                        && rows.iter().all(|row| row.record.check().is_ok())
                        && digest_fits(digest)
                }
                _ => true,
            }
    }
}

impl<P: Peer> Update<P> {
    /// Whether it announces a member or its profile, as opposed to a failure or its refutation.
    pub(super) fn is_join(&self) -> bool {
        matches!(self.status, Status::Alive { incarnation: 0, .. })
    }

    pub(super) fn size(&self) -> usize {
        encoded_bytes(self)
    }

    fn is_bounded(&self) -> bool {
        match &self.status {
            Status::Alive { address, .. } => address.len() <= ADDRESS_BYTES_MAX,
            _ => true,
        }
    }
}

/// Sends `body` without updates.
pub(super) fn plain<P: Peer>(to: P, body: Body<P>) -> Output<P> {
    Output::Send { to, bytes: Frame { updates: Vec::new(), body }.encode() }
}

/// The bytes of a message; plain data into memory cannot fail, and an empty frame is refused by
/// every receiver. Counted first, since memory that grows while it is written costs more.
pub(super) fn encoded<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(encoded_bytes(value));
    postcard::to_extend(value, &mut bytes).map_or_default(|()| bytes)
}

/// How many bytes [`encoded`] makes.
pub(super) fn encoded_bytes<T: Serialize>(value: &T) -> usize {
    postcard::serialized_size(value).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    // G-8
    #[test]
    fn frame_with_trailing_bytes_or_a_long_address_is_refused() {
        let config = Config::default();
        let update =
            |bytes| Update { key: 7u32, boot: 1, status: Status::alive(0, "a".repeat(bytes)) };
        let frame = |bytes| Frame { updates: vec![update(bytes)], body: Body::Updates };
        let good = frame(ADDRESS_BYTES_MAX).encode();
        assert_eq!(Frame::decode(&good, &config), Some(frame(ADDRESS_BYTES_MAX)));
        let trailing = [&good[..], &[0]].concat();
        assert_eq!(Frame::<u32>::decode(&trailing, &config), None);
        let long = frame(ADDRESS_BYTES_MAX + 1).encode();
        assert_eq!(Frame::<u32>::decode(&long, &config), None);
    }
}
