//! Replaces `format` if the feature `messagepack` is disabled.

use serde::de::{DeserializeOwned, DeserializeSeed};

use crate::wire::erased::{Decode, Encode};

const OFF: &str = "feature `messagepack` is not enabled";

pub(crate) fn append(_: &dyn Encode, _: &mut Vec<u8>) -> Result<(), String> {
    Err(OFF.into())
}

pub(crate) fn fill(_: &[u8], _: &mut dyn Decode) -> Result<(), String> {
    Err(OFF.into())
}

pub(super) fn next<T: DeserializeOwned>(_: &mut &[u8]) -> Option<T> {
    None
}

pub(super) fn visit<'de, S: DeserializeSeed<'de>>(_: &'de [u8], _: S) {}
