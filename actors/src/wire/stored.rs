//! Arguments and checkpoints, which are kept for readers that are not known yet. Internal: no promise of
//! stability.
//!
//! They are written with names, behind a header. Bytes without the header are by position, as earlier
//! releases wrote them, and as an actor may write its checkpoints itself.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use serde::Serialize;

use super::decoding::{Place, in_stored_context};
use super::encoding::{Mode, in_storing_context};
use super::erased::Encode;
use super::offline::Offline;
use super::{Wire, named};
use crate::carrier::Carrier;
use crate::engine::Engine;
use crate::exit::Fault;

/// Postcard writes no number or length that begins like this.
const MAGIC: &[u8; 26] =
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xffmobula";

/// What precedes a stored value with names.
#[derive(Clone, Copy)]
pub(super) struct Header {
    pub(super) version: Version,
    /// That of the writer's type, or 0.
    pub(super) fingerprint: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    Value = 1,
    /// A tuple of arguments, written as a struct.
    Arguments = 2,
}

/// The carrier through which the references in the checkpoints of a node's actors are resolved. A node in
/// a cluster attaches one to its engine.
#[derive(Debug, Default)]
pub struct NodeCarrier(pub OnceLock<Weak<dyn Carrier>>);

/// Returns the value with names in stored bytes; `None` if they are by position.
#[must_use]
pub fn names(stored: &[u8]) -> Option<&[u8]> {
    Header::split(stored).map(|(_, named)| named)
}

/// Returns a stored value in a form that can be printed without its type; `None` if it has no names.
#[must_use]
pub fn readable(stored: &[u8]) -> Option<impl Serialize> {
    named::Tree::parse(names(stored)?).ok()
}

/// Returns stored arguments as releases up to 0.3.0 have written them.
///
/// # Errors
/// Returns the reason if they cannot be written by position.
pub fn by_position(stored: &[u8]) -> Result<Vec<u8>, String> {
    names(stored).map_or_else(|| Ok(stored.to_vec()), named::to_positional)
}

/// Returns two hashes of stored arguments. The second ignores the order of their elements.
#[must_use]
pub fn digests(stored: &[u8]) -> (u64, u64) {
    let raw = || super::shape::fnv(0, stored);
    names(stored).and_then(|named| named::digests(named).ok()).unwrap_or_else(|| (raw(), raw()))
}

/// Appends a value with its names to `bytes`, without a header. It can have references and payloads.
///
/// # Errors
/// Returns the reason if it cannot be written.
pub fn write_value<T: Wire>(engine: &Engine, value: &T, bytes: Vec<u8>) -> Result<Vec<u8>, String> {
    write_erased(engine, &value, bytes)
}

/// Reads what [`write_value`] has appended.
///
/// # Errors
/// Returns the type and the field that do not fit.
pub fn read_value<T: Wire>(engine: &Engine, named: &[u8]) -> Result<T, String> {
    let mut value = None;
    let error = read_erased(engine, Place::cold(&mut value), named).err();
    value.ok_or_else(|| error.unwrap_or_default())
}

fn write_erased(
    engine: &Engine,
    value: &dyn Encode,
    mut bytes: Vec<u8>,
) -> Result<Vec<u8>, String> {
    let write = || named::write(value, &mut bytes);
    let (written, _) = in_storing_context(&carrier(engine), Mode::STORED, write);
    written.map(|()| bytes)
}

fn read_erased(engine: &Engine, place: Place<'_>, named: &[u8]) -> Result<(), String> {
    let carrier = carrier(engine);
    in_stored_context(&carrier, || place.read_named(&carrier, named))
}

/// Encodes the state of an actor. It can have references only within [`storing`].
pub(crate) fn encode_state(state: &dyn Encode) -> Result<Bytes, Fault> {
    let mut bytes = Header { version: Version::Value, fingerprint: 0 }.before(&[]);
    named::write(state, &mut bytes).map_err(Fault::new)?;
    Ok(bytes.into())
}

/// Runs `encode`, which may serialise references and payloads in any format, and adds to its fault what
/// that format has dropped.
pub(crate) fn storing(
    engine: &Engine,
    encode: &dyn Fn() -> Option<Result<Bytes, Fault>>,
) -> Option<Result<Bytes, Fault>> {
    match in_storing_context(&carrier(engine), Mode::CHECKPOINT, encode) {
        (Some(Err(fault)), Some(why)) if !fault.to_string().contains(&why.to_string()) => {
            Some(Err(Fault::new(format!("{fault}: {why}"))))
        }
        (state, _) => state,
    }
}

/// Runs `decode`, which may deserialise references and payloads in any format.
pub(crate) fn restoring<R>(engine: &Engine, decode: impl FnOnce() -> R) -> R {
    in_stored_context(&carrier(engine), decode)
}

/// Reads a checkpoint with names or by position.
pub(crate) fn decode_state(engine: &Engine, place: Place<'_>, stored: &[u8]) -> Result<(), String> {
    let carrier = carrier(engine);
    in_stored_context(&carrier, || match names(stored) {
        Some(named) => place.read_named(&carrier, named),
        None => place.read_positional(stored),
    })
}

fn carrier(engine: &Engine) -> Arc<dyn Carrier> {
    let attached = engine.attached::<NodeCarrier>().0.get().and_then(Weak::upgrade);
    attached.unwrap_or_else(|| Offline::of(engine))
}

impl Header {
    /// Returns the header of stored bytes, and the value behind it.
    pub(super) fn split(stored: &[u8]) -> Option<(Self, &[u8])> {
        let (version, rest) = match stored.strip_prefix(MAGIC)?.split_first()? {
            (1, rest) => (Version::Value, rest),
            (2, rest) => (Version::Arguments, rest),
            _ => return None,
        };
        let (fingerprint, named) = rest.split_first_chunk()?;
        Some((Self { version, fingerprint: u64::from_le_bytes(*fingerprint) }, named))
    }

    /// Returns the stored bytes for a value with names.
    pub(super) fn before(self, named: &[u8]) -> Vec<u8> {
        [&MAGIC[..], &[self.version as u8], &self.fingerprint.to_le_bytes(), named].concat()
    }
}
