//! The serialiser that is compiled for each hot protocol.
//!
//! It differs from postcard's in one thing: postcard lets a struct leave a field out, after which the
//! reader takes the next field for it. This one fails instead, so that the value is sent with names.

use serde::ser::{
    Error as _, Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant,
    SerializeTuple, SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

use crate::wire::erased::Error;
use crate::wire::named::skipped;

/// It is a single pointer, by which replies recognise a hot protocol.
pub(crate) struct Hot<'a>(pub(crate) &'a mut Vec<u8>);

impl Hot<'_> {
    #[inline(always)]
    fn put(&mut self, value: impl Serialize) -> Result<(), Error> {
        postcard::to_extend(&value, self.0).map_err(Error::custom)
    }

    #[inline(always)]
    fn after(mut self, prefix: impl Serialize) -> Result<Self, Error> {
        self.put(prefix).map(|()| self)
    }

    #[inline(always)]
    fn part<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(Hot(self.0))
    }

    #[inline]
    fn counted(self, count: Option<usize>) -> Result<Self, Error> {
        self.after(count.ok_or_else(unknown_length)?)
    }
}

#[cold]
fn unknown_length() -> Error {
    Error::new("it has `#[serde(flatten)]`, or a sequence of unknown length")
}

macro_rules! values {
    ($($method:ident $value:ty),* $(,)?) => {$(
        #[inline]
        fn $method(mut self, value: $value) -> Result<(), Error> {
            self.put(value)
        }
    )*};
}

impl Serializer for Hot<'_> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeMap = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    values! {
        serialize_bool bool, serialize_char char, serialize_f32 f32, serialize_f64 f64,
        serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64,
        serialize_i128 i128, serialize_u8 u8, serialize_u16 u16, serialize_u32 u32,
        serialize_u64 u64, serialize_u128 u128,
    }

    #[inline]
    fn serialize_str(self, text: &str) -> Result<(), Error> {
        self.serialize_bytes(text.as_bytes())
    }

    #[inline]
    fn serialize_bytes(self, bytes: &[u8]) -> Result<(), Error> {
        self.after(bytes.len()).map(|hot| hot.0.extend_from_slice(bytes))
    }

    #[inline]
    fn serialize_none(mut self) -> Result<(), Error> {
        self.put(false)
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self.after(true)?)
    }

    #[inline]
    fn serialize_unit(self) -> Result<(), Error> {
        Ok(())
    }

    #[inline]
    fn serialize_unit_struct(self, _: &str) -> Result<(), Error> {
        Ok(())
    }

    #[inline]
    fn serialize_unit_variant(mut self, _: &str, number: u32, _: &str) -> Result<(), Error> {
        self.put(number)
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        number: u32,
        _: &str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self.after(number)?)
    }

    #[inline]
    fn serialize_seq(self, count: Option<usize>) -> Result<Self, Error> {
        self.counted(count)
    }

    #[inline]
    fn serialize_map(self, count: Option<usize>) -> Result<Self, Error> {
        self.counted(count)
    }

    #[inline]
    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    #[inline]
    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        _: &str,
        number: u32,
        _: &str,
        _: usize,
    ) -> Result<Self, Error> {
        self.after(number)
    }

    #[inline]
    fn serialize_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        _: &str,
        number: u32,
        _: &str,
        _: usize,
    ) -> Result<Self, Error> {
        self.after(number)
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! parts {
    ($($parts:ident { $($method:ident($($name:ty)?)),* $(; $skip:ident)? })*) => {$(
        impl $parts for Hot<'_> {
            type Ok = ();
            type Error = Error;

            $(
                #[inline]
                fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Result<(), Error> {
                    self.part(value)
                }
            )*

            $(
                fn $skip(&mut self, field: &'static str) -> Result<(), Error> {
                    Err(skipped(field))
                }
            )?

            #[inline]
            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}

parts! {
    SerializeSeq { serialize_element() }
    SerializeMap { serialize_key(), serialize_value() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeStruct { serialize_field(&'static str); skip_field }
    SerializeStructVariant { serialize_field(&'static str); skip_field }
}
