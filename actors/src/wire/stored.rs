//! Arguments and checkpoints, which are kept for readers that are not known yet. Internal: no promise of
//! stability.
//!
//! They are written with names, behind a header. Bytes without the header are by position, as earlier
//! releases wrote them, and as an actor may write its checkpoints itself.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;

use super::decoding::{Place, Reading, decode_into, in_stored_context};
use super::encoding::{Mode, encode_erased, in_storing_context};
use super::erased::Encode;
use super::offline::Offline;
use super::{Analysis, Outgoing, Payloads, Wire, named};
use crate::carrier::Carrier;
use crate::engine::Engine;
use crate::error::Why;
use crate::exit::Fault;
use crate::id::NodeId;

/// Postcard writes no number or length that begins like this. The last byte is the version.
const MAGIC: &[u8; 27] =
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xffmobula\x01";

/// The carrier through which the references in the checkpoints of a node's actors are resolved. A node in
/// a cluster attaches one to its engine.
#[derive(Debug, Default)]
pub struct NodeCarrier(pub OnceLock<Weak<dyn Carrier>>);

/// Returns the value with names in stored bytes; `None` if they are by position.
#[must_use]
pub fn names(stored: &[u8]) -> Option<&[u8]> {
    split(stored).map(|(_, named)| named)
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
    let (written, _) = in_storing_context(&carrier(engine), || named::write(value, &mut bytes));
    written.map(|()| bytes)
}

fn read_erased(engine: &Engine, place: Place<'_>, named: &[u8]) -> Result<(), String> {
    let carrier = carrier(engine);
    in_stored_context(&carrier, || place.read_named(&carrier, named))
}

pub(crate) fn encode_args<T: Wire>(carrier: &Arc<dyn Carrier>, args: &T) -> Result<Outgoing, Why> {
    write_args(carrier, &args, Analysis::of::<T>)
}

pub(crate) fn decode_args<T: Wire>(
    carrier: &Arc<dyn Carrier>,
    from: NodeId,
    stored: &[u8],
) -> Result<T, String> {
    let mut args = None;
    let error = read_args(Place::cold(&mut args), Analysis::of::<T>, carrier, from, stored).err();
    args.ok_or_else(|| error.unwrap_or_default())
}

/// Encodes the state of an actor. It can have references only within [`storing`].
pub(crate) fn encode_state(state: &dyn Encode) -> Result<Bytes, Fault> {
    let mut bytes = header(None);
    named::write(state, &mut bytes).map_err(Fault::new)?;
    Ok(bytes.into())
}

/// Runs `encode`, which may serialise references and payloads in any format, and adds to its fault what
/// that format has dropped.
pub(crate) fn storing(
    engine: &Engine,
    encode: &dyn Fn() -> Option<Result<Bytes, Fault>>,
) -> Option<Result<Bytes, Fault>> {
    match in_storing_context(&carrier(engine), encode) {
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

fn write_args(
    carrier: &Arc<dyn Carrier>,
    args: &dyn Encode,
    analyse: fn(&Engine) -> Arc<Analysis>,
) -> Result<Outgoing, Why> {
    if !carrier.takes_names() {
        return encode_erased(carrier, args, Mode::POSITIONAL);
    }
    let mut outgoing = encode_erased(carrier, args, Mode::NAMED)?;
    outgoing.head.splice(..0, header(analyse(&carrier.engine()).fingerprint));
    Ok(outgoing)
}

fn read_args(
    place: Place<'_>,
    analyse: fn(&Engine) -> Arc<Analysis>,
    carrier: &Arc<dyn Carrier>,
    from: NodeId,
    stored: &[u8],
) -> Result<(), String> {
    let (reading, bytes) = match split(stored) {
        Some((theirs, named)) => {
            let is_same = analyse(&carrier.engine()).fingerprint == Some(theirs);
            (Reading::with_names(is_same), named)
        }
        None => (Reading::Positional, stored),
    };
    reading.apply(|| decode_into(place, None, carrier, from, bytes, Payloads::new()))
}

fn header(fingerprint: Option<u64>) -> Vec<u8> {
    [&MAGIC[..], &fingerprint.unwrap_or(0).to_le_bytes()].concat()
}

/// Returns the fingerprint of the writer's type, and the value.
fn split(stored: &[u8]) -> Option<(u64, &[u8])> {
    let (fingerprint, named) = stored.strip_prefix(MAGIC)?.split_first_chunk()?;
    Some((u64::from_le_bytes(*fingerprint), named))
}
