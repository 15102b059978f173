//! Writes MessagePack part by part.
//!
//! The serialiser of `rmp_serde` is too much code to compile for every message type. This one writes the
//! same bytes as that does with the names of fields, and with collections of `u8` as bytes.

use std::cell::Cell;
use std::io;

use rmp::encode;
use smallvec::SmallVec;

use super::EXTENSION;
use crate::wire::erased::{Error, Part, Sink, Token};

pub(super) struct Writer<'a> {
    bytes: &'a mut Vec<u8>,
    expected: Cell<Expected>,
    /// The sequences and maps that have begun and not ended, the innermost last.
    open: SmallVec<Header, 8>,
}

/// What the next part must be.
#[derive(Clone, Copy)]
enum Expected {
    Value,
    /// The first of so many elements, which decides whether they are bytes or an array.
    FirstOf(usize),
    /// The same, but it is an array.
    FirstInArray(usize),
    Byte,
    ExtensionTuple,
    ExtensionType,
    ExtensionData(i8),
}

/// The header of a sequence or a map. If its length was not known, it is inserted at this place in the end.
enum Header {
    Written,
    ArrayAt(usize),
    MapAt(usize),
}

impl<'a> Writer<'a> {
    pub(super) fn new(bytes: &'a mut Vec<u8>) -> Self {
        Self { bytes, expected: Cell::new(Expected::Value), open: SmallVec::new() }
    }

    /// Checks that the value is complete.
    pub(super) fn finish(self) -> Result<(), Error> {
        match self.expected.get() {
            Expected::Value => Ok(()),
            _ => Err(Error::new("the value is incomplete")),
        }
    }

    /// Writes a part of a value that began with earlier parts.
    fn follow(&mut self, expected: Expected, part: Part<'_>) -> io::Result<()> {
        match (expected, part) {
            (Expected::Value, _) => return self.part(part),
            (Expected::FirstOf(len), Part::Value(Token::U8(byte))) => {
                encode::write_bin_len(self.bytes, counted(len)?)?;
                self.bytes.push(byte);
                self.expected.set(Expected::Byte);
            }
            (Expected::FirstOf(len) | Expected::FirstInArray(len), _) => {
                return array(self.bytes, len).and_then(|()| self.part(part));
            }
            (Expected::Byte, Part::ElementsEnd(_)) => return self.part(part),
            (Expected::Byte, _) => return Err(io::Error::other("bytes contain another value")),
            (Expected::ExtensionTuple, Part::Tuple(_)) => {
                self.expected.set(Expected::ExtensionType);
            }
            (Expected::ExtensionType, Part::Value(Token::I8(kind))) => {
                self.expected.set(Expected::ExtensionData(kind));
            }
            (Expected::ExtensionData(kind), Part::Value(Token::Bytes(data))) => {
                encode::write_ext_meta(self.bytes, counted(data.len())?, kind)?;
                self.bytes.extend_from_slice(data);
            }
            _ => return Err(io::Error::other("an extension must be an `i8` and bytes")),
        }
        Ok(())
    }

    fn part(&mut self, part: Part<'_>) -> io::Result<()> {
        match part {
            Part::Value(value) => return self.value(value),
            Part::I128(value) => return self.value(Token::Bytes(&value.to_be_bytes())),
            Part::U128(value) => return self.value(Token::Bytes(&value.to_be_bytes())),
            Part::None => return self.value(Token::Unit),
            Part::NewtypeStruct(EXTENSION) => self.expected.set(Expected::ExtensionTuple),
            Part::Some | Part::NewtypeStruct(_) | Part::SkippedField(_) | Part::FieldsEnd => {}
            Part::UnitStruct => array(self.bytes, 0)?,
            Part::Tuple(len) => array(self.bytes, len)?,
            Part::Struct(_, len) => map(self.bytes, len)?,
            Part::Field(name) => self.value(Token::Text(name))?,
            Part::UnitVariant(variant) => self.value(Token::Text(variant.name))?,
            Part::NewtypeVariant(variant) => self.variant(variant.name)?,
            Part::TupleVariant(variant, len) => {
                self.variant(variant.name).and_then(|()| array(self.bytes, len))?;
            }
            Part::StructVariant(variant, len) => {
                self.variant(variant.name).and_then(|()| map(self.bytes, len))?;
            }
            Part::Seq(None) => self.open.push(Header::ArrayAt(self.bytes.len())),
            Part::Map(None) => self.open.push(Header::MapAt(self.bytes.len())),
            Part::Seq(Some(len)) => array(self.begun(), len)?,
            Part::Map(Some(len)) => map(self.begun(), len)?,
            Part::MaybeBytes(len) => {
                self.begun();
                self.expected.set(Expected::FirstOf(len));
            }
            Part::ElementsEnd(count) => self.end(count)?,
        }
        Ok(())
    }

    fn value(&mut self, value: Token<'_>) -> io::Result<()> {
        let bytes = &mut *self.bytes;
        match value {
            Token::Bool(value) => encode::write_bool(bytes, value)?,
            Token::F32(value) => encode::write_f32(bytes, value)?,
            Token::Char(value) => encode::write_str(bytes, value.encode_utf8(&mut [0; 4]))?,
            Token::Text(text) => encode::write_str(bytes, text)?,
            Token::Bytes(data) => encode::write_bin(bytes, data)?,
            number => match number.widest() {
                Token::U64(value) => drop(encode::write_uint(bytes, value)?),
                Token::I64(value) => drop(encode::write_sint(bytes, value)?),
                Token::F64(value) => encode::write_f64(bytes, value)?,
                _ => encode::write_nil(bytes)?,
            },
        }
        Ok(())
    }

    /// A variant with fields is a map with one entry.
    fn variant(&mut self, name: &str) -> io::Result<()> {
        map(self.bytes, 1)?;
        self.value(Token::Text(name))
    }

    /// Begins a sequence or a map whose length is known.
    fn begun(&mut self) -> &mut Vec<u8> {
        self.open.push(Header::Written);
        self.bytes
    }

    fn end(&mut self, count: usize) -> io::Result<()> {
        let (at, header): (_, fn(&mut Vec<u8>, usize) -> _) = match self.open.pop() {
            Some(Header::ArrayAt(at)) => (at, array),
            Some(Header::MapAt(at)) => (at, map),
            Some(Header::Written) | None => return Ok(()),
        };
        let elements = self.bytes.split_off(at);
        header(self.bytes, count)?;
        self.bytes.extend_from_slice(&elements);
        Ok(())
    }
}

impl Sink for Writer<'_> {
    fn put(&mut self, part: Part<'_>) -> Result<(), Error> {
        let expected = self.expected.replace(Expected::Value);
        self.follow(expected, part).map_err(|error| Error::new(&error.to_string()))
    }

    fn byte(&mut self, byte: u8) -> Result<(), Error> {
        match self.expected.get() {
            Expected::Byte => self.bytes.push(byte),
            _ => self.put(Part::Value(Token::U8(byte)))?,
        }
        Ok(())
    }

    /// A type that is a `u8` only in its compact form, such as a set of flags, is not a byte.
    fn chooses_form(&self) {
        if let Expected::FirstOf(len) = self.expected.get() {
            self.expected.set(Expected::FirstInArray(len));
        }
    }
}

fn array(bytes: &mut Vec<u8>, len: usize) -> io::Result<()> {
    encode::write_array_len(bytes, counted(len)?)?;
    Ok(())
}

fn map(bytes: &mut Vec<u8>, len: usize) -> io::Result<()> {
    encode::write_map_len(bytes, counted(len)?)?;
    Ok(())
}

fn counted(len: usize) -> io::Result<u32> {
    u32::try_from(len).map_err(io::Error::other)
}
