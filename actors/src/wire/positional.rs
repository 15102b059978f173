//! Postcard as a sink and a source, for protocols that are not worth a codec of their own.
//!
//! Invariants:
//! - **PZ-1** The bytes are those that the crate `postcard` writes, and the same bytes are refused. A
//!   value that leaves out a field is not written.

mod hot;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

pub(super) use self::hot::Hot;
use super::erased::{Asked, Decode, Encode, Error, Part, Sink, Source, Token};
use super::named::skipped;
use super::postcard_errors::{ReadError, WriteError, unreadable, unwritable};

/// Appends a value of the type `name` to `bytes`.
pub(super) fn write(name: &str, value: &dyn Encode, bytes: &mut Vec<u8>) -> Result<(), String> {
    value.encode_to(&mut Writer { name, bytes }).map_err(Error::into_text)
}

/// Reads a value of the type `name` that must take up all bytes.
pub(super) fn read(name: &str, bytes: &[u8], value: &mut dyn Decode) -> Result<(), String> {
    let mut reader = Reader { name, rest: bytes, variant: None, left: SmallVec::new() };
    value.decode_from(&mut reader).map_err(Error::into_text)
}

/// Reads a value without parts, given its name in a shape, and removes it from `rest`. Returns `None` for
/// an unknown name.
pub(super) fn take_value<'de>(
    name: &str,
    rest: &mut &'de [u8],
) -> Option<Result<Token<'de>, ReadError>> {
    Some(match name {
        "u8" => take(rest).map(Token::U8),
        "u16" => take(rest).map(Token::U16),
        "u32" => take(rest).map(Token::U32),
        "u64" => take(rest).map(Token::U64),
        "u128" => take(rest).map(u128::to_be_bytes).map(Token::Wide),
        "i8" => take(rest).map(Token::I8),
        "i16" => take(rest).map(Token::I16),
        "i32" => take(rest).map(Token::I32),
        "i64" => take(rest).map(Token::I64),
        "i128" => take(rest).map(i128::to_be_bytes).map(Token::Wide),
        "f32" => take(rest).map(Token::F32),
        "f64" => take(rest).map(Token::F64),
        "unit" => Ok(Token::Unit),
        "bool" => take(rest).map(Token::Bool),
        "char" => take(rest).map(Token::Char),
        "text" => take(rest).map(Token::Text),
        "bytes" => take(rest).map(Token::Bytes),
        _ => return None,
    })
}

pub(super) fn take<'de, T: Deserialize<'de>>(rest: &mut &'de [u8]) -> Result<T, ReadError> {
    let value;
    (value, *rest) = postcard::take_from_bytes(rest)?;
    Ok(value)
}

/// Appends a value without parts.
pub(super) fn append_value(bytes: &mut Vec<u8>, value: Token<'_>) {
    // Such a value can always be written to memory.
    let _ = Writer { name: "", bytes }.value(value);
}

struct Writer<'a> {
    name: &'a str,
    bytes: &'a mut Vec<u8>,
}

impl Writer<'_> {
    fn append(&mut self, value: impl Serialize) -> Result<(), WriteError> {
        postcard::to_extend(&value, self.bytes)
    }

    fn value(&mut self, value: Token<'_>) -> Result<(), WriteError> {
        match value {
            Token::Bool(value) => self.append(value),
            Token::U8(value) => self.append(value),
            Token::U16(value) => self.append(value),
            Token::U32(value) => self.append(value),
            Token::U64(value) => self.append(value),
            Token::I8(value) => self.append(value),
            Token::I16(value) => self.append(value),
            Token::I32(value) => self.append(value),
            Token::I64(value) => self.append(value),
            Token::F32(value) => self.append(value),
            Token::F64(value) => self.append(value),
            Token::Char(value) => self.append(value),
            Token::Text(text) => self.value(Token::Bytes(text.as_bytes())),
            Token::Bytes(bytes) => {
                self.append(bytes.len()).map(|()| self.bytes.extend_from_slice(bytes))
            }
            _ => Ok(()),
        }
    }
}

impl Sink for Writer<'_> {
    fn put(&mut self, part: Part<'_>) -> Result<(), Error> {
        let written = match part {
            Part::Value(value) => self.value(value),
            Part::I128(value) => self.append(value),
            Part::U128(value) => self.append(value),
            Part::None => self.append(false),
            Part::Some => self.append(true),
            Part::UnitVariant(variant)
            | Part::NewtypeVariant(variant)
            | Part::TupleVariant(variant, _)
            | Part::StructVariant(variant, _) => self.append(variant.number),
            Part::Seq(Some(len)) | Part::MaybeBytes(len) | Part::Map(Some(len)) => self.append(len),
            Part::Seq(None) | Part::Map(None) => Err(WriteError::SeqLengthUnknown),
            Part::SkippedField(field) => return Err(skipped(field)),
            Part::UnitStruct
            | Part::NewtypeStruct(_)
            | Part::Tuple(_)
            | Part::Struct(..)
            | Part::Field(_)
            | Part::FieldsEnd
            | Part::ElementsEnd(_) => Ok(()),
        };
        written.map_err(|error| Error::new(&unwritable(self.name, error)))
    }

    fn byte(&mut self, byte: u8) -> Result<(), Error> {
        self.bytes.push(byte);
        Ok(())
    }
}

struct Reader<'de> {
    name: &'de str,
    rest: &'de [u8],
    /// The number of a variant, until its enum has asked for it.
    variant: Option<u32>,
    /// How many parts are left of each value that has begun and not ended, the innermost last.
    left: SmallVec<usize, 8>,
}

impl<'de> Reader<'de> {
    fn token(&mut self, asked: Asked) -> Result<Token<'de>, ReadError> {
        let rest = &mut self.rest;
        let (parts, token) = match asked {
            Asked::Any | Asked::Identifier => return Err(ReadError::UnsupportedDeserAny),
            Asked::Value(name, _) => {
                return take_value(name, rest).unwrap_or(Err(ReadError::UnsupportedDeserAny));
            }
            Asked::Text => return take(rest).map(Token::Text),
            Asked::UnitStruct(_) | Asked::UnitVariant => return Ok(Token::Unit),
            Asked::NewtypeStruct(_) | Asked::NewtypeVariant => (0, Token::Inner),
            Asked::Option => (0, take::<Option<()>>(rest)?.map_or(Token::None, |()| Token::Inner)),
            Asked::Seq => (take(rest)?, Token::Seq),
            Asked::Map => (take::<usize>(rest)?.saturating_mul(2), Token::Map),
            Asked::Struct(_, fields) | Asked::StructVariant(fields) => (fields.len(), Token::Seq),
            Asked::Tuple(len) | Asked::TupleStruct(_, len) | Asked::TupleVariant(len) => {
                (len, Token::Seq)
            }
            Asked::Enum(..) => {
                self.variant = Some(take(rest)?);
                (0, Token::Inner)
            }
        };
        self.left.push(parts);
        Ok(token)
    }
}

impl<'de> Source<'de> for Reader<'de> {
    fn next(&mut self, asked: Asked) -> Result<Token<'de>, Error> {
        if let Some(number) = self.variant.take() {
            return Ok(Token::U32(number));
        }
        self.token(asked).map_err(|error| Error::new(&unreadable(self.name, error)))
    }

    fn byte(&mut self) -> Option<u8> {
        if self.variant.is_some() { None } else { self.rest.split_off_first().copied() }
    }

    fn advance(&mut self) -> bool {
        let Some(left @ 1..) = self.left.last_mut() else { return false };
        *left -= 1;
        true
    }

    fn remaining(&self) -> Option<usize> {
        // A wrong length must not reserve much memory.
        self.left.last().map(|&left| left.min(self.rest.len()))
    }

    fn end(&mut self, _: bool) -> Result<(), Error> {
        self.left.pop();
        Ok(())
    }

    fn finish(&mut self) -> Result<(), Error> {
        Error::unless_empty(self.rest)
    }
}
