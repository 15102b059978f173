//! One serialiser and one deserialiser for all that need not be fast: cold protocols, the MessagePack of
//! child processes, values with names, and the tracing of shapes.
//!
//! Serde compiles the code of a type once for each format and for each of its helper types, and so for all
//! types within it. A library such as `rmp_serde` has several of them. Here there is one in each direction,
//! and what differs between the formats is behind [`Sink`] and [`Source`], which are not generic.

mod deserializer;
mod serializer;

use std::fmt;

use serde::de::{self, DeserializeOwned, Expected, Unexpected};

pub(crate) use self::deserializer::Erased;
#[cfg(test)]
pub(crate) use self::serializer::Emitter;
pub(crate) use self::serializer::{Encode, Part, Sink, Variant};
use super::decoding::extra_bytes;

/// Whether `C` is the serialiser or the deserialiser of this module, or a helper of serde within it. The
/// serialiser and deserialiser of postcard are one pointer, and these are not. A wrong answer only costs
/// time, since the bytes are the same.
pub(crate) const fn is_erased<C>() -> bool {
    size_of::<C>() != size_of::<&mut u8>()
}

/// The place for a value that is read, with its type erased.
pub(crate) trait Decode {
    /// Reads a value that must be all that `source` has.
    fn decode_from(&mut self, source: &mut dyn Source<'_>) -> Result<(), Error>;

    /// Returns a function that reads another value of the type, and says whether it was accepted.
    fn maker(&self) -> fn(&mut dyn Source<'_>) -> bool {
        |_| false
    }
}

impl<T: DeserializeOwned> Decode for Option<T> {
    #[inline(never)]
    fn decode_from(&mut self, source: &mut dyn Source<'_>) -> Result<(), Error> {
        let value = T::deserialize(Erased(source))?;
        source.finish()?;
        *self = Some(value);
        Ok(())
    }

    fn maker(&self) -> fn(&mut dyn Source<'_>) -> bool {
        |source| None::<T>.decode_from(source).is_ok()
    }
}

/// Produces the parts of a value, one after the other.
pub(crate) trait Source<'de> {
    /// Returns the next value, or its start if it has parts.
    fn next(&mut self, asked: Asked) -> Result<Token<'de>, Error>;

    /// Returns the next value if it is quick to tell that it is a `u8`, of which there can be millions.
    fn byte(&mut self) -> Option<u8> {
        None
    }

    /// Moves to the next element, key or value of the innermost sequence or map; `false` at its end.
    fn advance(&mut self) -> bool;

    /// Returns how often `advance` will still succeed, if that is known.
    fn remaining(&self) -> Option<usize>;

    /// Ends the innermost value with parts, which its type has accepted or not.
    fn end(&mut self, is_accepted: bool) -> Result<(), Error>;

    /// Checks that nothing follows the outermost value (W-2).
    fn finish(&mut self) -> Result<(), Error> {
        Ok(())
    }
}

/// What a type asks for: a method of serde's `Deserializer` or `VariantAccess` with its arguments.
#[derive(Clone, Copy)]
pub(crate) enum Asked {
    Any,
    Identifier,
    /// A type without parts. A source that makes values up answers with this name and token.
    Value(&'static str, Token<'static>),
    Text,
    Option,
    Seq,
    Map,
    Tuple(usize),
    UnitStruct(&'static str),
    NewtypeStruct(&'static str),
    TupleStruct(&'static str, usize),
    Struct(&'static str, &'static [&'static str]),
    Enum(&'static str, &'static [&'static str]),
    UnitVariant,
    NewtypeVariant,
    TupleVariant(usize),
    StructVariant(&'static [&'static str]),
}

/// What a source has found.
#[derive(Clone, Copy)]
pub(crate) enum Token<'de> {
    Unit,
    Bool(bool),
    U8(u8),
    U16(u16),
    U32(u32),
    U64(u64),
    I8(i8),
    I16(i16),
    I32(i32),
    I64(i64),
    /// The bits of an `i128` or `u128`.
    Wide([u8; 16]),
    F32(f32),
    F64(f64),
    Char(char),
    Text(&'de str),
    Bytes(&'de [u8]),
    // Each of the following is closed by `Source::end`.
    None,
    /// One value follows: that of an option, a newtype or an extension. For an enum, its variant follows.
    Inner,
    Seq,
    Map,
}

/// Why a value cannot be encoded or decoded.
#[derive(Debug)]
#[expect(clippy::box_collection, reason = "a single pointer keeps the code of each `?` short")]
pub(crate) struct Error(Box<String>);

impl Error {
    #[cold]
    pub(crate) fn new(text: &str) -> Self {
        Self(Box::new(text.to_owned()))
    }

    #[cold]
    fn shown(text: &dyn fmt::Display) -> Self {
        Self(Box::new(text.to_string()))
    }

    /// Refuses the bytes that are left after a message.
    pub(crate) fn unless_empty(rest: &[u8]) -> Result<(), Self> {
        if rest.is_empty() { Ok(()) } else { Err(Self::new(&extra_bytes(rest.len()))) }
    }

    pub(crate) fn into_text(self) -> String {
        *self.0
    }
}

impl Token<'_> {
    #[cfg(feature = "messagepack")]
    pub(crate) fn integer(self) -> Option<i128> {
        match self.widest() {
            Self::U64(value) => Some(value.into()),
            Self::I64(value) => Some(value.into()),
            _ => None,
        }
    }

    /// Returns the name that the type of a value without parts has in a shape.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Bool(_) => "bool",
            Self::U8(_) => "u8",
            Self::U16(_) => "u16",
            Self::U32(_) => "u32",
            Self::U64(_) => "u64",
            Self::I8(_) => "i8",
            Self::I16(_) => "i16",
            Self::I32(_) => "i32",
            Self::I64(_) => "i64",
            Self::F32(_) => "f32",
            Self::F64(_) => "f64",
            Self::Char(_) => "char",
            Self::Text(_) => "text",
            Self::Bytes(_) => "bytes",
            _ => "unit",
        }
    }

    /// Converts a number to the type of 64 bits that a visitor gets by default.
    pub(crate) fn widest(self) -> Self {
        match self {
            Self::U8(value) => Self::U64(value.into()),
            Self::U16(value) => Self::U64(value.into()),
            Self::U32(value) => Self::U64(value.into()),
            Self::I8(value) => Self::I64(value.into()),
            Self::I16(value) => Self::I64(value.into()),
            Self::I32(value) => Self::I64(value.into()),
            Self::F32(value) => Self::F64(value.into()),
            other => other,
        }
    }

    /// The error for a token that a type does not take.
    #[cold]
    fn unexpected(self, expected: &dyn Expected) -> Error {
        let found = match self.widest() {
            Self::Unit | Self::None => Unexpected::Unit,
            Self::Bool(value) => Unexpected::Bool(value),
            Self::U64(value) => Unexpected::Unsigned(value),
            Self::I64(value) => Unexpected::Signed(value),
            Self::F64(value) => Unexpected::Float(value),
            Self::Char(value) => Unexpected::Char(value),
            Self::Text(text) => Unexpected::Str(text),
            Self::Bytes(bytes) => Unexpected::Bytes(bytes),
            Self::Inner => Unexpected::NewtypeStruct,
            Self::Seq => Unexpected::Seq,
            Self::Map => Unexpected::Map,
            _ => Unexpected::Other("integer of 128 bits"),
        };
        de::Error::invalid_type(found, expected)
    }

    fn has_parts(self) -> bool {
        matches!(self, Self::None | Self::Inner | Self::Seq | Self::Map)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

macro_rules! errors {
    ($($method:ident($($argument:ident: $type:ty),*),)*) => {$(
        #[cold]
        #[inline(never)]
        fn $method($($argument: $type),*) -> Self {
            Self::shown(&de::value::Error::$method($($argument),*))
        }
    )*};
}

impl de::Error for Error {
    #[cold]
    fn custom<T: fmt::Display>(text: T) -> Self {
        Self::shown(&text)
    }

    // These are the provided methods, which would otherwise be copied into each visitor.
    errors! {
        invalid_type(found: Unexpected<'_>, expected: &dyn Expected),
        invalid_value(found: Unexpected<'_>, expected: &dyn Expected),
        invalid_length(len: usize, expected: &dyn Expected),
        unknown_variant(variant: &str, expected: &'static [&'static str]),
        unknown_field(field: &str, expected: &'static [&'static str]),
        missing_field(field: &'static str),
        duplicate_field(field: &'static str),
    }
}

impl serde::ser::Error for Error {
    #[cold]
    fn custom<T: fmt::Display>(text: T) -> Self {
        de::Error::custom(text)
    }
}
