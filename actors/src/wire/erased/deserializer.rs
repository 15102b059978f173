//! Passes the tokens of a source to the visitors of a type.
//!
//! Each function here is compiled again for every type, and with it every method of the visitor that it
//! names. So they name no more methods than the type can have a use for.

use serde::Deserializer;
use serde::de::value::SeqDeserializer;
use serde::de::{
    DeserializeSeed, EnumAccess, Expected, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use super::{Asked, Error, Source, Token};

/// The deserialiser, which also gives access to elements, entries and variants.
pub(crate) struct Erased<'a, 'de>(pub(crate) &'a mut dyn Source<'de>);

impl<'de> Erased<'_, 'de> {
    #[inline(never)]
    fn any<V: Visitor<'de>>(self, asked: Asked, visitor: V) -> Result<V::Value, Error> {
        let token = self.0.next(asked)?;
        self.visit(token, visitor)
    }

    fn visit<V: Visitor<'de>>(mut self, token: Token<'de>, visitor: V) -> Result<V::Value, Error> {
        let value = match token {
            Token::Unit => return visitor.visit_unit(),
            Token::Bool(value) => return visitor.visit_bool(value),
            Token::U8(value) => return visitor.visit_u8(value),
            Token::U16(value) => return visitor.visit_u16(value),
            Token::U32(value) => return visitor.visit_u32(value),
            Token::U64(value) => return visitor.visit_u64(value),
            Token::I8(value) => return visitor.visit_i8(value),
            Token::I16(value) => return visitor.visit_i16(value),
            Token::I32(value) => return visitor.visit_i32(value),
            Token::I64(value) => return visitor.visit_i64(value),
            Token::F32(value) => return visitor.visit_f32(value),
            Token::F64(value) => return visitor.visit_f64(value),
            Token::Char(value) => return visitor.visit_char(value),
            Token::Text(text) => return visitor.visit_borrowed_str(text),
            Token::Bytes(bytes) => return visitor.visit_borrowed_bytes(bytes),
            Token::Inner => visitor.visit_newtype_struct(self.again()),
            Token::Seq => visitor.visit_seq(self.again()),
            Token::Map => visitor.visit_map(Entries(self.again())),
            other => return Err(self.refuse(other, &visitor)),
        };
        self.end(value)
    }

    /// Visits a map, or the fields of a struct or a variant with or without their names. A visitor that
    /// was written by hand may also take a single value.
    #[inline(never)]
    fn fields<V: Visitor<'de>>(self, asked: Asked, visitor: V) -> Result<V::Value, Error> {
        let token = self.0.next(asked)?;
        self.parts(token, visitor)
    }

    fn parts<V: Visitor<'de>>(mut self, token: Token<'de>, visitor: V) -> Result<V::Value, Error> {
        let value = match token.widest() {
            Token::Unit => return visitor.visit_unit(),
            Token::Bool(value) => return visitor.visit_bool(value),
            Token::U64(value) => return visitor.visit_u64(value),
            Token::I64(value) => return visitor.visit_i64(value),
            Token::F64(value) => return visitor.visit_f64(value),
            Token::Text(text) => return visitor.visit_borrowed_str(text),
            Token::Seq => visitor.visit_seq(self.again()),
            Token::Map => visitor.visit_map(Entries(self.again())),
            other => return Err(self.refuse(other, &visitor)),
        };
        self.end(value)
    }

    /// Visits a sequence. Bytes are one, too.
    #[inline(never)]
    fn elements<V: Visitor<'de>>(self, asked: Asked, visitor: V) -> Result<V::Value, Error> {
        match self.0.next(asked)? {
            Token::Bytes(bytes) => {
                SeqDeserializer::new(bytes.iter().copied()).deserialize_any(visitor)
            }
            token => self.parts(token, visitor),
        }
    }

    fn wide(self, name: &'static str, expected: &dyn Expected) -> Result<[u8; 16], Error> {
        match self.0.next(Asked::Value(name, Token::Wide(1_u128.to_be_bytes())))? {
            Token::Wide(bits) => Ok(bits),
            other => Err(self.refuse(other, expected)),
        }
    }

    fn again(&mut self) -> Erased<'_, 'de> {
        Erased(self.0)
    }

    fn end<T>(self, value: Result<T, Error>) -> Result<T, Error> {
        match self.0.end(value.is_ok()) {
            Ok(()) => value,
            Err(error) => Err(error),
        }
    }

    #[cold]
    fn refuse(self, token: Token<'de>, expected: &dyn Expected) -> Error {
        let ended = if token.has_parts() { self.0.end(false) } else { Ok(()) };
        ended.err().unwrap_or_else(|| token.unexpected(expected))
    }
}

macro_rules! values {
    ($($method:ident $name:literal $made_up:expr),* $(,)?) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.any(Asked::Value($name, $made_up), visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Erased<'_, 'de> {
    type Error = Error;

    values! {
        deserialize_unit "unit" Token::Unit,
        deserialize_bool "bool" Token::Bool(true),
        deserialize_i8 "i8" Token::I8(1),
        deserialize_i16 "i16" Token::I16(1),
        deserialize_i32 "i32" Token::I32(1),
        deserialize_i64 "i64" Token::I64(1),
        deserialize_u16 "u16" Token::U16(1),
        deserialize_u32 "u32" Token::U32(1),
        deserialize_u64 "u64" Token::U64(1),
        deserialize_f32 "f32" Token::F32(1.0),
        deserialize_f64 "f64" Token::F64(1.0),
        deserialize_char "char" Token::Char('a'),
        // The size of a UUID.
        deserialize_bytes "bytes" Token::Bytes(&[0; 16]),
        deserialize_byte_buf "bytes" Token::Bytes(&[0; 16]),
    }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0.byte() {
            Some(byte) => visitor.visit_u8(byte),
            None => self.any(Asked::Value("u8", Token::U8(1)), visitor),
        }
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let bits = self.wide("i128", &visitor)?;
        visitor.visit_i128(i128::from_be_bytes(bits))
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let bits = self.wide("u128", &visitor)?;
        visitor.visit_u128(u128::from_be_bytes(bits))
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.any(Asked::Any, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.any(Asked::Any, visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0.next(Asked::Identifier)? {
            Token::Text(name) => visitor.visit_borrowed_str(name),
            Token::Bytes(name) => visitor.visit_borrowed_bytes(name),
            Token::U32(number) => visitor.visit_u32(number),
            // A flattened map may have keys that are not names.
            Token::U64(key) => visitor.visit_u64(key),
            Token::I64(key) => visitor.visit_i64(key),
            Token::Bool(key) => visitor.visit_bool(key),
            other => Err(self.refuse(other, &visitor)),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.any(Asked::Text, visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.any(Asked::Text, visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let value = match self.0.next(Asked::Option)? {
            Token::None => visitor.visit_none(),
            _ => visitor.visit_some(self.again()),
        };
        self.end(value)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.elements(Asked::Seq, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.fields(Asked::Map, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.elements(Asked::Tuple(len), visitor)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.any(Asked::UnitStruct(name), visitor)
    }

    /// References, replies and payloads are traced as sequences or units.
    fn deserialize_newtype_struct<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let value = match self.0.next(Asked::NewtypeStruct(name))? {
            Token::Unit => return visitor.visit_unit(),
            Token::Seq => visitor.visit_seq(self.again()),
            _ => visitor.visit_newtype_struct(self.again()),
        };
        self.end(value)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.elements(Asked::TupleStruct(name, len), visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.fields(Asked::Struct(name, fields), visitor)
    }

    #[inline(never)]
    fn deserialize_enum<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.next(Asked::Enum(name, variants))?;
        let value = visitor.visit_enum(self.again());
        self.end(value)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<'de> SeqAccess<'de> for Erased<'_, 'de> {
    type Error = Error;

    #[inline(never)]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if self.0.advance() { Ok(Some(seed.deserialize(self.again())?)) } else { Ok(None) }
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.remaining()
    }
}

/// The keys and values of a map, which alternate.
struct Entries<'a, 'de>(Erased<'a, 'de>);

impl<'de> MapAccess<'de> for Entries<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.0.next_element_seed(seed)
    }

    #[inline(never)]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.0.next_element_seed(seed)?.ok_or_else(no_value)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.0.0.remaining()? / 2)
    }
}

#[cold]
fn no_value() -> Error {
    Error::new("a key has no value")
}

impl<'de> EnumAccess<'de> for Erased<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(self.again())?, self))
    }
}

impl<'de> VariantAccess<'de> for Erased<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        match self.0.next(Asked::UnitVariant)? {
            Token::Unit => Ok(()),
            other => Err(self.refuse(other, &"a variant without fields")),
        }
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<S::Value, Error> {
        self.0.next(Asked::NewtypeVariant)?;
        let value = seed.deserialize(self.again());
        self.end(value)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.fields(Asked::TupleVariant(len), visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.fields(Asked::StructVariant(fields), visitor)
    }
}
