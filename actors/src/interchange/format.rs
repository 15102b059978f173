//! Encodes and decodes MessagePack with names.

use serde::de::{DeserializeOwned, DeserializeSeed};

use super::reader::Reader;
use super::writer::Writer;
use crate::wire::erased::{Decode, Encode, Erased, Error};

/// Appends a value to `bytes`.
pub(crate) fn append(value: &dyn Encode, bytes: &mut Vec<u8>) -> Result<(), String> {
    let mut writer = Writer::new(bytes);
    value.encode_to(&mut writer).and_then(|()| writer.finish()).map_err(Error::into_text)
}

/// Decodes a value that must take up all bytes.
pub(crate) fn fill(bytes: &[u8], value: &mut dyn Decode) -> Result<(), String> {
    value.decode_from(&mut Reader::new(bytes)).map_err(Error::into_text)
}

/// Decodes the next value and removes it from `bytes`.
pub(super) fn next<T: DeserializeOwned>(bytes: &mut &[u8]) -> Option<T> {
    let mut reader = Reader::new(bytes);
    let value = T::deserialize(Erased(&mut reader)).ok()?;
    *bytes = reader.rest;
    Some(value)
}

/// Shows a value to `seed`, as far as it is valid.
pub(super) fn visit<'de, S: DeserializeSeed<'de>>(bytes: &'de [u8], seed: S) {
    // Everything that was seen before an error counts.
    let _ = seed.deserialize(Erased(&mut Reader::new(bytes)));
}
