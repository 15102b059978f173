//! Converts each value to what a type of Rust asks for.

use std::any::type_name;
use std::borrow::Cow;
use std::vec;

use chrono::{DateTime, FixedOffset, NaiveDate, NaiveDateTime, SecondsFormat};
use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error, IntoDeserializer, MapAccess, SeqAccess,
    Visitor,
};
use serde_json::value::RawValue;

use super::value::Value;
use super::{Misfit, without_nan};
use crate::define::json_error;

const SECOND_NS: i128 = 1_000_000_000;

/// Returns the event, or the reason for which its record is bad.
///
/// Serde does not tell the type of a field before it has its value. So an empty cell of CSV is first taken for
/// missing, and one such as `NA` for text. If the type refuses that, the record is read again with the opposite.
pub(crate) fn from_json<T: DeserializeOwned>(json: &str) -> Result<T, String> {
    let record = match serde_json::from_str::<&RawValue>(json) {
        Ok(record) => Value::record(record.get()).map_err(|misfit| misfit.to_string())?,
        Err(error) => return from_json(&without_nan(json).ok_or_else(|| json_error(&error))?),
    };
    let mut reversed = Vec::new();
    loop {
        let misfit = match T::deserialize(Converter { value: &record, reversed: &reversed }) {
            Ok(event) => return Ok(event),
            Err(misfit) => misfit,
        };
        match misfit.path.last() {
            Some(name) if !reversed.contains(name) && may_be_missing(&record, name) => {
                reversed.push(name.clone());
            }
            _ => return Err(misfit.to_string()),
        }
    }
}

fn may_be_missing(record: &Value<'_>, name: &str) -> bool {
    record.members().iter().flatten().any(|(key, value)| key == name && value.may_be_missing())
}

struct Converter<'a> {
    value: &'a Value<'a>,
    /// The fields whose cells are read in the second way.
    reversed: &'a [String],
}

impl<'a> Converter<'a> {
    fn of(value: &'a Value<'a>) -> Self {
        Self { value, reversed: &[] }
    }

    /// Parquet and CSV cannot tell a null from a missing field, so both get the default of the field.
    fn fields(&self) -> Result<Members<'a>, Misfit> {
        let mut members = self.value.members()?;
        members.retain(|(name, value)| {
            let is_reversed = self.reversed.iter().any(|it| it == name);
            !value.is_null() && value.is_empty_cell() == is_reversed
        });
        Ok(Members::new(members))
    }
}

macro_rules! integers {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
            let number = self.value.integer()?;
            match (i64::try_from(number), u64::try_from(number)) {
                (Ok(number), _) => visitor.visit_i64(number),
                (_, Ok(number)) => visitor.visit_u64(number),
                _ => visitor.visit_i128(number),
            }
        }
    )*};
}

macro_rules! aliases {
    ($($method:ident($($unused:ty),*) => $target:ident;)*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $unused,)* visitor: V) -> Result<V::Value, Misfit> {
            self.$target(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Converter<'_> {
    type Error = Misfit;

    integers! {
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
    }

    aliases! {
        deserialize_f32() => deserialize_f64;
        deserialize_char() => deserialize_str;
        deserialize_string() => deserialize_str;
        deserialize_identifier() => deserialize_str;
        deserialize_byte_buf() => deserialize_bytes;
        deserialize_unit() => deserialize_any;
        deserialize_unit_struct(&'static str) => deserialize_any;
        deserialize_tuple(usize) => deserialize_seq;
        deserialize_tuple_struct(&'static str, usize) => deserialize_seq;
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        match self.value.json() {
            _ if is_decimal::<V::Value>() => visitor.visit_string(self.value.decimal()?),
            None if self.value.is_empty_cell() => visitor.visit_unit(),
            None => visitor.visit_str(self.value.text()?),
            Some(json) if json.starts_with('{') => self.deserialize_map(visitor),
            Some(json) if json.starts_with('[') => self.deserialize_seq(visitor),
            Some(json) => serde_json::from_str::<serde_json::Value>(json)
                .and_then(|plain| plain.deserialize_any(visitor))
                .map_err(Misfit::custom),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        visitor.visit_bool(self.value.boolean()?)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        visitor.visit_f64(self.value.float()?)
    }

    /// Times and decimals ask for text like strings do, so only the result of their visitor tells them apart.
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        if is::<V::Value, DateTime<FixedOffset>>() {
            visitor.visit_string(self.value.time_text(SecondsFormat::AutoSi)?)
        } else if is::<V::Value, NaiveDateTime>() {
            visitor.visit_str(self.value.time_text(SecondsFormat::AutoSi)?.trim_end_matches('Z'))
        } else if is::<V::Value, NaiveDate>() {
            visitor.visit_string(self.value.date_text()?)
        } else if is_decimal::<V::Value>() {
            visitor.visit_string(self.value.decimal()?)
        } else {
            visitor.visit_str(self.value.text()?)
        }
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        visitor.visit_byte_buf(self.value.bytes()?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        if is::<V::Value, Vec<u8>>() || type_name::<V::Value>().starts_with("[u8;") {
            return SeqDeserializer::new(self.value.bytes()?.into_iter()).deserialize_any(visitor);
        }
        let mut items = Items { rest: self.value.items()?.into_iter(), taken: 0 };
        let result = visitor.visit_seq(&mut items)?;
        match items.rest.len() {
            0 => Ok(result),
            _ => Err(Misfit::new(format!("there are more than {} items", items.taken))),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        visitor.visit_map(Members::new(self.value.members()?))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        let is_object = self.value.json().is_some_and(|json| json.starts_with('{'));
        if is::<V::Value, std::time::Duration>() && !is_object {
            let nanos = self.value.duration_ns()?;
            let parts = [nanos.div_euclid(SECOND_NS), nanos.rem_euclid(SECOND_NS)];
            let parts = parts.map(|part| i64::try_from(part).unwrap_or(-1));
            return visitor.visit_map(MapDeserializer::new(fields.iter().copied().zip(parts)));
        }
        visitor.visit_map(self.fields()?)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Misfit> {
        match self.value.text() {
            Ok(name) if !name.starts_with('{') => visitor.visit_enum(name.into_deserializer()),
            _ => visitor.visit_enum(MapAccessDeserializer::new(self.fields()?)),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Misfit> {
        visitor.visit_unit()
    }
}

struct Items<'a> {
    rest: vec::IntoIter<Value<'a>>,
    taken: usize,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Misfit;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Misfit> {
        let Some(item) = self.rest.next() else { return Ok(None) };
        self.taken += 1;
        seed.deserialize(Converter::of(&item)).map(Some).map_err(|it| it.within(self.taken - 1))
    }
}

struct Members<'a> {
    rest: vec::IntoIter<(Cow<'a, str>, Value<'a>)>,
    current: Option<(Cow<'a, str>, Value<'a>)>,
}

impl<'a> Members<'a> {
    fn new(members: Vec<(Cow<'a, str>, Value<'a>)>) -> Self {
        Self { rest: members.into_iter(), current: None }
    }
}

impl<'de> MapAccess<'de> for Members<'_> {
    type Error = Misfit;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Misfit> {
        self.current = self.rest.next();
        let Some((name, _)) = &self.current else { return Ok(None) };
        seed.deserialize(Converter::of(&Value::key(name))).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Misfit> {
        let (name, value) = self.current.take().ok_or_else(Misfit::missing)?;
        seed.deserialize(Converter::of(&value)).map_err(|misfit| misfit.within(&name))
    }
}

/// `TypeId` does not work for the result of a visitor, which may borrow.
fn is<A, B>() -> bool {
    type_name::<A>() == type_name::<B>()
}

/// The types of `rust_decimal` and `bigdecimal` would get a number through a float.
fn is_decimal<T>() -> bool {
    let name = type_name::<T>();
    name.ends_with("::Decimal") || name.ends_with("::BigDecimal")
}
