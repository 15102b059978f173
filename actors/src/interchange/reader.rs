//! Reads MessagePack token by token.
//!
//! The deserialiser of `rmp_serde` is too much code to compile for every message type. This one takes the
//! same ways of writing a value, since programs in other languages may rely on them.

use rmp::Marker;
use serde::de::{Error as _, Unexpected};
use smallvec::SmallVec;

use super::EXTENSION;
use crate::wire::erased::{Asked, Error, Source, Token};

/// The maximum nesting of arrays and maps.
const DEPTH_MAX: usize = 127;
/// The same together with options, newtypes and variants, which can also contain themselves.
const OPEN_MAX: usize = 1_024;
/// Fields that are small numbers can be written as bytes, up to this many.
const FIELDS_IN_BYTES_MAX: usize = 256;

pub(super) struct Reader<'de> {
    pub(super) rest: &'de [u8],
    /// What is read before `rest`, the last item first.
    ahead: SmallVec<Item<'de>, 3>,
    /// The values that have begun and not ended, the innermost last.
    open: SmallVec<Open, 8>,
    depth: usize,
}

/// A value of MessagePack, or the start of one.
#[derive(Clone, Copy)]
enum Item<'de> {
    Scalar(Token<'de>),
    Array(usize),
    Map(usize),
    Extension(i8, &'de [u8]),
}

enum Open {
    /// An array or a map, with the number of its elements, or of its keys and values.
    Parts {
        count: usize,
        left: usize,
    },
    /// A variant that is only a name.
    Name,
    Other,
}

impl<'de> Reader<'de> {
    pub(super) fn new(bytes: &'de [u8]) -> Self {
        Self { rest: bytes, ahead: SmallVec::new(), open: SmallVec::new(), depth: 0 }
    }

    /// Returns the token for an item, as a type that asks for this expects it.
    fn token(&mut self, asked: Asked, item: Item<'de>) -> Result<Token<'de>, Error> {
        match (asked, item) {
            (Asked::Option, Item::Scalar(Token::Unit)) => self.begin(Open::Other, Token::None),
            (Asked::NewtypeStruct(EXTENSION), Item::Extension(kind, data)) => {
                self.extension(kind, data)
            }
            (Asked::NewtypeStruct(EXTENSION), _) => Err(Error::new("expected an extension")),
            (Asked::Option | Asked::NewtypeStruct(_) | Asked::NewtypeVariant, _) => {
                self.ahead.push(item);
                self.begin(Open::Other, Token::Inner)
            }
            (Asked::Enum(..), Item::Map(1)) => self.begin(Open::Other, Token::Inner),
            (Asked::Enum(..), Item::Map(len)) => Err(Error::invalid_length(len, &"one variant")),
            (Asked::Enum(..), _) => {
                self.ahead.push(item);
                self.begin(Open::Name, Token::Inner)
            }
            (Asked::UnitStruct(_), Item::Array(0)) => Ok(Token::Unit),
            (Asked::Value(_, Token::Wide(_)), Item::Scalar(token)) => Ok(widened(token)),
            (
                Asked::Struct(..) | Asked::StructVariant(_) | Asked::TupleVariant(_),
                Item::Scalar(Token::Bytes(bytes)),
            ) if bytes.len() <= FIELDS_IN_BYTES_MAX => {
                self.ahead.extend(bytes.iter().rev().map(|byte| Item::Scalar(Token::U8(*byte))));
                self.parts(bytes.len(), Token::Seq)
            }
            (Asked::Identifier, Item::Scalar(token)) => Ok(as_identifier(token)),
            (_, Item::Scalar(token)) => Ok(token),
            (_, Item::Array(len)) => self.parts(len, Token::Seq),
            (_, Item::Map(len)) => self.parts(len.saturating_mul(2), Token::Map),
            (_, Item::Extension(kind, data)) => self.extension(kind, data),
        }
    }

    /// An extension is a newtype around its type and its data.
    fn extension(&mut self, kind: i8, data: &'de [u8]) -> Result<Token<'de>, Error> {
        self.ahead.extend([Token::Bytes(data), Token::I8(kind)].map(Item::Scalar));
        self.ahead.push(Item::Array(2));
        self.begin(Open::Other, Token::Inner)
    }

    fn parts(&mut self, count: usize, token: Token<'de>) -> Result<Token<'de>, Error> {
        self.depth += 1;
        self.begin(Open::Parts { count, left: count }, token)
    }

    fn begin(&mut self, value: Open, token: Token<'de>) -> Result<Token<'de>, Error> {
        if self.depth > DEPTH_MAX || self.open.len() >= OPEN_MAX {
            return Err(Error::new("depth limit exceeded"));
        }
        self.open.push(value);
        Ok(token)
    }

    fn item(&mut self) -> Result<Item<'de>, Error> {
        if let Some(item) = self.ahead.pop() {
            return Ok(item);
        }
        let marker = Marker::from_u8(u8::from_be_bytes(self.array()?));
        let len = self.len(marker)?;
        Ok(Item::Scalar(match marker {
            Marker::Null => Token::Unit,
            Marker::True => Token::Bool(true),
            Marker::False => Token::Bool(false),
            Marker::FixPos(value) => Token::U8(value),
            Marker::FixNeg(value) => Token::I8(value),
            Marker::U8 => Token::U8(u8::from_be_bytes(self.array()?)),
            Marker::U16 => Token::U16(u16::from_be_bytes(self.array()?)),
            Marker::U32 => Token::U32(u32::from_be_bytes(self.array()?)),
            Marker::U64 => Token::U64(u64::from_be_bytes(self.array()?)),
            Marker::I8 => Token::I8(i8::from_be_bytes(self.array()?)),
            Marker::I16 => Token::I16(i16::from_be_bytes(self.array()?)),
            Marker::I32 => Token::I32(i32::from_be_bytes(self.array()?)),
            Marker::I64 => Token::I64(i64::from_be_bytes(self.array()?)),
            Marker::F32 => Token::F32(f32::from_be_bytes(self.array()?)),
            Marker::F64 => Token::F64(f64::from_be_bytes(self.array()?)),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                let bytes = self.bytes(len)?;
                str::from_utf8(bytes).map_or(Token::Bytes(bytes), Token::Text)
            }
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => Token::Bytes(self.bytes(len)?),
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => return Ok(Item::Array(len)),
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => return Ok(Item::Map(len)),
            Marker::Reserved => return Err(Error::new("a reserved marker")),
            _ => return Ok(Item::Extension(i8::from_be_bytes(self.array()?), self.bytes(len)?)),
        }))
    }

    /// Reads the length that belongs to a marker; 0 if it has none.
    fn len(&mut self, marker: Marker) -> Result<usize, Error> {
        Ok(match marker {
            Marker::FixStr(len) | Marker::FixArray(len) | Marker::FixMap(len) => len.into(),
            Marker::Str8 | Marker::Bin8 | Marker::Ext8 => u8::from_be_bytes(self.array()?).into(),
            Marker::Str16 | Marker::Bin16 | Marker::Array16 | Marker::Map16 | Marker::Ext16 => {
                u16::from_be_bytes(self.array()?).into()
            }
            Marker::Str32 | Marker::Bin32 | Marker::Array32 | Marker::Map32 | Marker::Ext32 => {
                u32::from_be_bytes(self.array()?) as usize
            }
            Marker::FixExt1 => 1,
            Marker::FixExt2 => 2,
            Marker::FixExt4 => 4,
            Marker::FixExt8 => 8,
            Marker::FixExt16 => 16,
            _ => 0,
        })
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (array, rest) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*array)
    }

    fn bytes(&mut self, len: usize) -> Result<&'de [u8], Error> {
        self.rest.split_off(..len).ok_or_else(truncated)
    }
}

impl<'de> Source<'de> for Reader<'de> {
    fn next(&mut self, asked: Asked) -> Result<Token<'de>, Error> {
        match (self.open.last(), asked) {
            (Some(Open::Name), Asked::UnitVariant) => Ok(Token::Unit),
            (Some(Open::Name), _) if self.ahead.is_empty() => {
                Err(Error::invalid_type(Unexpected::UnitVariant, &"a variant with fields"))
            }
            _ => self.item().and_then(|item| self.token(asked, item)),
        }
    }

    fn advance(&mut self) -> bool {
        let Some(Open::Parts { left: left @ 1.., .. }) = self.open.last_mut() else { return false };
        *left -= 1;
        true
    }

    fn remaining(&self) -> Option<usize> {
        let Open::Parts { left, .. } = self.open.last()? else { return None };
        // Each part has at least one byte, so a wrong length cannot reserve much memory.
        Some((*left).min(self.rest.len() + self.ahead.len()))
    }

    fn end(&mut self, is_accepted: bool) -> Result<(), Error> {
        let Some(Open::Parts { count, left }) = self.open.pop() else { return Ok(()) };
        self.depth -= 1;
        if is_accepted && left > 0 {
            return Err(Error::custom(format!("{count} elements instead of {}", count - left)));
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), Error> {
        match self.rest {
            [] => Ok(()),
            _ => Err(Error::new("there are extra bytes after the value")),
        }
    }
}

/// An integer of 128 bits is written as a smaller one, or as 16 bytes.
fn widened(token: Token<'_>) -> Token<'_> {
    match token {
        Token::Bytes(bytes) => bytes.try_into().map_or(token, Token::Wide),
        _ => token.integer().map_or(token, |value| Token::Wide(value.to_be_bytes())),
    }
}

/// Identifiers take integers of few widths only.
fn as_identifier(token: Token<'_>) -> Token<'_> {
    let Some(value) = token.integer() else { return token };
    let unsigned =
        u32::try_from(value).map(Token::U32).or_else(|_| value.try_into().map(Token::U64));
    unsigned.or_else(|_| value.try_into().map(Token::I64)).unwrap_or(token)
}

fn truncated() -> Error {
    Error::new("the value ends too early")
}

#[cfg(test)]
mod tests;
