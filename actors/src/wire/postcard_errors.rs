//! Puts the errors of postcard into words. It shows only their names, such as `Pop`.

use postcard::{DecodeError, DeserializerError, SerializerError, UnexpectedEnd};

use super::trace::INSTEAD;

pub(super) type ReadError = DeserializerError<UnexpectedEnd, !>;
pub(super) type WriteError = SerializerError<!, !>;

/// Says why postcard cannot read some bytes.
#[must_use]
pub fn why_unreadable(error: ReadError) -> &'static str {
    match error {
        ReadError::Decode(DecodeError::Pop(_)) => "the bytes end too early",
        ReadError::Decode(_) => "the bytes do not fit the type",
        ReadError::Custom(_) => "the type has refused the value",
        _ => "the type needs names, as an untagged enum or a `serde_json::Value` does",
    }
}

/// Says why postcard cannot write a value.
#[must_use]
pub fn why_unwritable(error: WriteError) -> &'static str {
    match error {
        WriteError::SeqLengthUnknown => {
            "it has `#[serde(flatten)]`, or a sequence of unknown length"
        }
        _ => "the type has refused the value",
    }
}

/// Says why a message of the type `name` cannot be read.
#[cold]
pub(super) fn unreadable(name: &str, error: ReadError) -> String {
    match error {
        ReadError::Decode(_) | ReadError::Custom(_) => why_unreadable(error).to_owned(),
        _ => {
            needs_names(name, "`#[serde(untagged)]`, `#[serde(tag = ..)]` or a `serde_json::Value`")
        }
    }
}

/// Says why a message of the type `name` cannot be written.
#[cold]
pub(super) fn unwritable(name: &str, error: WriteError) -> String {
    match error {
        WriteError::SeqLengthUnknown => {
            needs_names(name, "`#[serde(flatten)]` or a sequence of unknown length")
        }
        _ => why_unwritable(error).to_owned(),
    }
}

fn needs_names(name: &str, attributes: &str) -> String {
    format!("{name} contains {attributes}, which cannot be sent by position: {INSTEAD}")
}
