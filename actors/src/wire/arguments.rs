//! The arguments of an actor on their way to another node, or into the spec of a tree.
//!
//! The arguments of `fn new` are a tuple in Rust. They are stored as a struct, so that a program which has
//! reordered them gives each its value. Version 2 of the header says so, and has the fingerprint of the tuple.

use std::sync::Arc;

use super::decoding::{Place, Reading, decode_into};
use super::encoding::{Mode, encode_erased};
use super::erased::Encode;
use super::stored::{Header, Version};
use super::{Analysis, Outgoing, Payloads, Wire, named};
use crate::actor::Kind;
use crate::carrier::Carrier;
use crate::engine::Engine;
use crate::error::Why;
use crate::id::NodeId;

/// The names of the arguments that form the tuple `T`.
#[derive(Debug)]
pub struct NamedArguments<T> {
    names: &'static [&'static str],
    decode: Decode<T>,
    pub(crate) analyse: Analyse,
}

type Decode<T> = fn(&Arc<dyn Carrier>, NodeId, &[u8]) -> Result<T, String>;
type Analyse = fn(&Engine) -> Arc<Analysis>;

impl<T> NamedArguments<T> {
    /// `S` is a struct with these fields.
    #[must_use]
    pub const fn of<S: Wire + Into<T>>(names: &'static [&'static str]) -> Self {
        let decode: Decode<T> =
            |carrier, from, stored| decode::<S>(carrier, from, stored).map(S::into);
        Self { names, decode, analyse: Analysis::of::<S> }
    }
}

pub(crate) fn encode_args<A: Kind>(
    carrier: &Arc<dyn Carrier>,
    args: &A::Args,
) -> Result<Outgoing, Why> {
    let names = A::NAMED_ARGUMENTS.map(|named| named.names);
    write(carrier, &args, Analysis::of::<A::Args>, names)
}

pub(crate) fn decode_args<A: Kind>(
    carrier: &Arc<dyn Carrier>,
    from: NodeId,
    stored: &[u8],
) -> Result<A::Args, String> {
    match (as_tuple(stored), A::NAMED_ARGUMENTS) {
        (Some((_, names)), Some(own)) if names != own.names => (own.decode)(carrier, from, stored),
        (Some((tuple, _)), _) => decode(carrier, from, &tuple),
        (None, _) => decode(carrier, from, stored),
    }
}

fn decode<T: Wire>(carrier: &Arc<dyn Carrier>, from: NodeId, stored: &[u8]) -> Result<T, String> {
    let mut args = None;
    let error = read(Place::cold(&mut args), Analysis::of::<T>, carrier, from, stored).err();
    args.ok_or_else(|| error.unwrap_or_default())
}

fn write(
    carrier: &Arc<dyn Carrier>,
    args: &dyn Encode,
    analyse: Analyse,
    names: Option<&[&str]>,
) -> Result<Outgoing, Why> {
    if !carrier.takes_names() {
        return encode_erased(carrier, args, Mode::POSITIONAL);
    }
    let mut outgoing = encode_erased(carrier, args, Mode::NAMED)?;
    let fingerprint = analyse(&carrier.engine()).fingerprint.unwrap_or(0);
    outgoing.head = match names.and_then(|names| named::tuple_to_struct(&outgoing.head, names)) {
        Some(fields) => Header { version: Version::Arguments, fingerprint }.before(&fields),
        None => Header { version: Version::Value, fingerprint }.before(&outgoing.head),
    };
    Ok(outgoing)
}

fn read(
    place: Place<'_>,
    analyse: Analyse,
    carrier: &Arc<dyn Carrier>,
    from: NodeId,
    stored: &[u8],
) -> Result<(), String> {
    let (reading, bytes) = match Header::split(stored) {
        Some((theirs, named)) => {
            let is_same = analyse(&carrier.engine()).fingerprint == Some(theirs.fingerprint);
            (Reading::with_names(is_same), named)
        }
        None => (Reading::Positional, stored),
    };
    reading.apply(|| decode_into(place, None, carrier, from, bytes, Payloads::new()))
}

/// Returns arguments with names as a stored tuple, and their names.
fn as_tuple(stored: &[u8]) -> Option<(Vec<u8>, Vec<&str>)> {
    let (header, fields) =
        Header::split(stored).filter(|(header, _)| header.version == Version::Arguments)?;
    let (tuple, names) = named::struct_to_tuple(fields)?;
    Some((Header { version: Version::Value, ..header }.before(&tuple), names))
}
