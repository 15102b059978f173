//! Encodes and decodes MessagePack with names.

use rmp_serde::Serializer;
use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::{DeserializeOwned, DeserializeSeed};

use super::reader::Reader;
use crate::wire::erased::{Erased, Error};

pub(super) fn write<T: Serialize + ?Sized>(value: &T, room: Vec<u8>) -> Result<Vec<u8>, String> {
    let named = Serializer::new(room).with_struct_map();
    let mut serializer = named.with_bytes(BytesMode::ForceIterables);
    value.serialize(&mut serializer).map_err(|error| error.to_string())?;
    Ok(serializer.into_inner())
}

/// Decodes the next value and removes it from `bytes`.
pub(super) fn next<T: DeserializeOwned>(bytes: &mut &[u8]) -> Option<T> {
    let mut reader = Reader::new(bytes);
    let value = T::deserialize(Erased(&mut reader)).ok()?;
    *bytes = reader.rest;
    Some(value)
}

/// Decodes a value with `seed`. It must take up all bytes.
pub(super) fn read<'de, S: DeserializeSeed<'de>>(
    bytes: &'de [u8],
    seed: S,
) -> Result<S::Value, String> {
    let mut reader = Reader::new(bytes);
    match seed.deserialize(Erased(&mut reader)) {
        Ok(value) if reader.rest.is_empty() => Ok(value),
        other => Err(problem(other.err())),
    }
}

fn problem(error: Option<Error>) -> String {
    error.map_or_else(|| "there are extra bytes after the value".into(), |error| error.to_string())
}
