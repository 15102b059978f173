//! Passes the parts of a value to a sink.
//!
//! Only the methods that take a value of another type are compiled again for each type.

use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

use super::{Error, Token};

/// Takes the parts of a value, one after the other.
pub(crate) trait Sink {
    fn put(&mut self, part: Part<'_>) -> Result<(), Error>;

    /// Like `put` for a `u8`, of which a value can have millions.
    fn byte(&mut self, byte: u8) -> Result<(), Error> {
        self.put(Part::Value(Token::U8(byte)))
    }

    /// Called when a field or an element cannot be written. The others still are if this returns `Ok`.
    fn failed(&mut self, error: Error) -> Result<(), Error> {
        Err(error)
    }

    /// Called when a type chooses between a compact form and one for people.
    fn chooses_form(&self) {}
}

/// What a type writes: a method of serde's `Serializer` with its arguments. The values in it follow.
#[derive(Clone, Copy)]
#[cfg_attr(not(feature = "messagepack"), expect(dead_code, reason = "postcard needs fewer"))]
pub(crate) enum Part<'a> {
    /// A value without parts.
    Value(Token<'a>),
    I128(i128),
    U128(u128),
    None,
    Some,
    UnitStruct,
    NewtypeStruct(&'static str),
    Tuple(usize),
    Struct(&'static str, usize),
    Field(&'static str),
    SkippedField(&'static str),
    UnitVariant(Variant),
    NewtypeVariant(Variant),
    TupleVariant(Variant, usize),
    StructVariant(Variant, usize),
    /// Ends a struct or a struct variant.
    FieldsEnd,
    Seq(Option<usize>),
    /// A sequence that is stored like a slice of bytes. Its first element shows whether it is one.
    MaybeBytes(usize),
    Map(Option<usize>),
    /// Ends a sequence or a map, with the number of its elements or entries.
    ElementsEnd(usize),
}

#[derive(Clone, Copy)]
pub(crate) struct Variant {
    pub(crate) of: &'static str,
    pub(crate) number: u32,
    pub(crate) name: &'static str,
}

/// A value that can be written, with its type erased.
pub(crate) trait Encode {
    fn encode_to(&self, sink: &mut dyn Sink) -> Result<(), Error>;
}

impl<T: Serialize + ?Sized> Encode for &T {
    #[inline(never)]
    fn encode_to(&self, sink: &mut dyn Sink) -> Result<(), Error> {
        T::serialize(self, Emitter(sink))
    }
}

/// The serialiser, which also takes the fields of tuples, structs and variants.
pub(crate) struct Emitter<'a>(&'a mut dyn Sink);

/// Takes and counts the elements of a sequence, or the entries of a map.
pub(crate) struct Elements<'a> {
    sink: &'a mut dyn Sink,
    count: usize,
}

impl<'a> Emitter<'a> {
    fn begin(self, part: Part<'_>) -> Result<Self, Error> {
        self.0.put(part).map(|()| self)
    }

    fn elements(self, part: Part<'_>) -> Result<Elements<'a>, Error> {
        self.0.put(part).map(|()| Elements { sink: self.0, count: 0 })
    }

    fn iterated(
        self,
        (least, most): (usize, Option<usize>),
        may_be_bytes: bool,
    ) -> Result<Elements<'a>, Error> {
        self.elements(match most.filter(|&most| most == least) {
            Some(len @ 1..) if may_be_bytes => Part::MaybeBytes(len),
            len => Part::Seq(len),
        })
    }

    /// Writes `part` and the value in it.
    fn around(&mut self, part: Part<'_>, value: &dyn Encode) -> Result<(), Error> {
        self.0.put(part)?;
        value.encode_to(self.0).or_else(|error| self.0.failed(error))
    }

    fn field(&mut self, name: &'static str, value: &dyn Encode) -> Result<(), Error> {
        self.around(Part::Field(name), value)
    }

    fn variant(
        mut self,
        of: &'static str,
        number: u32,
        name: &'static str,
        value: &dyn Encode,
    ) -> Result<(), Error> {
        self.around(Part::NewtypeVariant(Variant { of, number, name }), value)
    }

    /// Writes an element without a further indirection, since there can be many.
    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        match value.serialize(Emitter(self.0)) {
            Ok(()) => Ok(()),
            Err(error) => self.0.failed(error),
        }
    }
}

macro_rules! values {
    ($($method:ident $value:ty => $token:ident),* $(,)?) => {$(
        fn $method(self, value: $value) -> Result<(), Error> {
            self.0.put(Part::Value(Token::$token(value)))
        }
    )*};
}

impl<'a> Serializer for Emitter<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Elements<'a>;
    type SerializeMap = Elements<'a>;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    values! {
        serialize_bool bool => Bool,
        serialize_i8 i8 => I8,
        serialize_i16 i16 => I16,
        serialize_i32 i32 => I32,
        serialize_i64 i64 => I64,
        serialize_u16 u16 => U16,
        serialize_u32 u32 => U32,
        serialize_u64 u64 => U64,
        serialize_f32 f32 => F32,
        serialize_f64 f64 => F64,
        serialize_char char => Char,
        serialize_str &str => Text,
        serialize_bytes &[u8] => Bytes,
    }

    #[inline]
    fn serialize_u8(self, value: u8) -> Result<(), Error> {
        self.0.byte(value)
    }

    fn serialize_i128(self, value: i128) -> Result<(), Error> {
        self.0.put(Part::I128(value))
    }

    fn serialize_u128(self, value: u128) -> Result<(), Error> {
        self.0.put(Part::U128(value))
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.0.put(Part::None)
    }

    fn serialize_some<T: Serialize + ?Sized>(mut self, value: &T) -> Result<(), Error> {
        self.around(Part::Some, &value)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        self.0.put(Part::Value(Token::Unit))
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), Error> {
        self.0.put(Part::UnitStruct)
    }

    fn serialize_unit_variant(
        self,
        of: &'static str,
        number: u32,
        name: &'static str,
    ) -> Result<(), Error> {
        self.0.put(Part::UnitVariant(Variant { of, number, name }))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.around(Part::NewtypeStruct(name), &value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        of: &'static str,
        number: u32,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.variant(of, number, name, &value)
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Elements<'a>, Error> {
        self.elements(Part::Seq(len))
    }

    fn serialize_tuple(self, len: usize) -> Result<Self, Error> {
        self.begin(Part::Tuple(len))
    }

    fn serialize_tuple_struct(self, _: &'static str, len: usize) -> Result<Self, Error> {
        self.begin(Part::Tuple(len))
    }

    fn serialize_tuple_variant(
        self,
        of: &'static str,
        number: u32,
        name: &'static str,
        len: usize,
    ) -> Result<Self, Error> {
        self.begin(Part::TupleVariant(Variant { of, number, name }, len))
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Elements<'a>, Error> {
        self.elements(Part::Map(len))
    }

    fn serialize_struct(self, name: &'static str, len: usize) -> Result<Self, Error> {
        self.begin(Part::Struct(name, len))
    }

    fn serialize_struct_variant(
        self,
        of: &'static str,
        number: u32,
        name: &'static str,
        len: usize,
    ) -> Result<Self, Error> {
        self.begin(Part::StructVariant(Variant { of, number, name }, len))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<(), Error> {
        // Released programs expect bytes from exactly these collections: not from a `VecDeque` or a set.
        let may_be_bytes = const {
            (size_of::<I::Item>() == 1 || size_of::<I::Item>() == size_of::<&u8>())
                && size_of::<I::IntoIter>() <= size_of::<&[u8]>()
        };
        let items = items.into_iter();
        let mut elements = self.iterated(items.size_hint(), may_be_bytes)?;
        for item in items {
            elements.serialize_element(&item)?;
        }
        SerializeSeq::end(elements)
    }

    fn is_human_readable(&self) -> bool {
        self.0.chooses_form();
        false
    }
}

impl SerializeSeq for Elements<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, element: &T) -> Result<(), Error> {
        self.count = self.count.wrapping_add(1);
        Emitter(self.sink).element(element)
    }

    fn end(self) -> Result<(), Error> {
        self.sink.put(Part::ElementsEnd(self.count))
    }
}

impl SerializeMap for Elements<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.serialize_element(key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        Emitter(self.sink).element(value)
    }

    fn end(self) -> Result<(), Error> {
        SerializeSeq::end(self)
    }
}

macro_rules! unnamed_fields {
    ($($fields:ident $method:ident),*) => {$(
        impl $fields for Emitter<'_> {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                self.element(value)
            }

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}
unnamed_fields! {
    SerializeTuple serialize_element,
    SerializeTupleStruct serialize_field,
    SerializeTupleVariant serialize_field
}

macro_rules! named_fields {
    ($($fields:ident),*) => {$(
        impl $fields for Emitter<'_> {
            type Ok = ();
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                value: &T,
            ) -> Result<(), Error> {
                self.field(name, &value)
            }

            fn skip_field(&mut self, name: &'static str) -> Result<(), Error> {
                self.0.put(Part::SkippedField(name))
            }

            fn end(self) -> Result<(), Error> {
                self.0.put(Part::FieldsEnd)
            }
        }
    )*};
}
named_fields!(SerializeStruct, SerializeStructVariant);
