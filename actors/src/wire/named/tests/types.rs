//! Types that are made at run time, and that use serde as its derived code does.

use std::collections::BTreeMap;
use std::fmt;

use scoped_tls::scoped_thread_local;
use serde::de::{
    DeserializeSeed, EnumAccess, Error, IgnoredAny, MapAccess, SeqAccess, VariantAccess, Visitor,
};
use serde::ser::{SerializeStruct, SerializeTuple};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::forms::Form;

#[derive(Clone, Debug)]
pub(super) enum Type {
    Bool,
    U8,
    U64,
    I16,
    I64,
    F32,
    F64,
    Text,
    Option(Box<Self>),
    List(Box<Self>),
    /// Its keys are texts.
    Map(Box<Self>),
    Tuple(Vec<Self>),
    Struct(Vec<Field>),
    /// A struct inside of a type that serde has derived.
    Within(Form, Vec<Field>),
    Enum(Vec<Field>),
}

/// A field or a variant.
#[derive(Clone, Debug)]
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) of: Type,
    pub(super) has_default: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    Bool(bool),
    Number(i128),
    Float(f64),
    Text(String),
    None,
    Some(Box<Self>),
    List(Vec<Self>),
    Struct(BTreeMap<&'static str, Self>),
    Variant(&'static str, Box<Self>),
    /// What a missing field gets.
    Default,
}

/// A value of the type that [stands for it](Type::stands_for_dynamic) at present.
#[derive(Debug)]
pub(super) struct Dynamic(pub(super) Value);

scoped_thread_local!(static CURRENT: Type);

impl Type {
    pub(super) fn stands_for_dynamic<R>(&self, work: impl FnOnce() -> R) -> R {
        CURRENT.set(self, work)
    }

    /// Types with the same name would be taken for one that contains itself.
    fn name(&self) -> &'static str {
        format!("T{:x}", crate::wire::shape::fnv(0, format!("{self:?}").as_bytes())).leak()
    }
}

impl Serialize for Dynamic {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        CURRENT.with(|of| Typed(of, &self.0).serialize(out))
    }
}

impl<'de> Deserialize<'de> for Dynamic {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        CURRENT.with(|of| of.deserialize(input)).map(Self)
    }
}

struct Typed<'a>(&'a Type, &'a Value);

/// The value of a struct. Serde's wrappers reach only this, or the compiler would nest them without end.
struct Fields<'a>(&'a Type, &'a BTreeMap<&'static str, Value>);

impl Serialize for Fields<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Type::Struct(fields) = self.0 else { unreachable!() };
        let mut all = out.serialize_struct(self.0.name(), fields.len())?;
        for field in fields {
            all.serialize_field(field.name, &Typed(&field.of, &self.1[field.name]))?;
        }
        all.end()
    }
}

impl Serialize for Typed<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match (self.0, self.1) {
            (Type::U8, Value::Number(number)) => out.serialize_u8(*number as u8),
            (Type::U64, Value::Number(number)) => out.serialize_u64(*number as u64),
            (Type::I16, Value::Number(number)) => out.serialize_i16(*number as i16),
            (_, Value::Number(number)) => out.serialize_i64(*number as i64),
            (Type::F32, Value::Float(number)) => out.serialize_f32(*number as f32),
            (_, Value::Float(number)) => out.serialize_f64(*number),
            (Type::Map(of), Value::Struct(values)) => {
                out.collect_map(values.iter().map(|(key, it)| (key, Typed(of, it))))
            }
            (Type::Within(form, fields), Value::Struct(values)) => {
                form.serialize(Fields(&Type::Struct(fields.clone()), values), out)
            }
            (_, Value::Bool(value)) => out.serialize_bool(*value),
            (_, Value::Text(text)) => out.serialize_str(text),
            (Type::Option(of), Value::Some(value)) => out.serialize_some(&Typed(of, value)),
            (Type::List(of), Value::List(values)) => {
                out.collect_seq(values.iter().map(|it| Typed(of, it)))
            }
            (Type::Tuple(parts), Value::List(values)) => {
                let mut tuple = out.serialize_tuple(parts.len())?;
                parts
                    .iter()
                    .zip(values)
                    .try_for_each(|(of, it)| tuple.serialize_element(&Typed(of, it)))?;
                tuple.end()
            }
            (Type::Struct(_), Value::Struct(values)) => Fields(self.0, values).serialize(out),
            (Type::Enum(variants), Value::Variant(name, value)) => {
                let (number, variant) =
                    (0..).zip(variants).find(|(_, it)| it.name == *name).unwrap();
                out.serialize_newtype_variant(
                    self.0.name(),
                    number,
                    name,
                    &Typed(&variant.of, value),
                )
            }
            _ => out.serialize_none(),
        }
    }
}

impl<'de> DeserializeSeed<'de> for &Type {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Value, D::Error> {
        let names =
            |fields: &[Field]| &*Vec::from_iter(fields.iter().map(|field| field.name)).leak();
        match self {
            Type::Bool => bool::deserialize(input).map(Value::Bool),
            Type::U8 => u8::deserialize(input).map(|it| Value::Number(it.into())),
            Type::U64 => u64::deserialize(input).map(|it| Value::Number(it.into())),
            Type::I16 => i16::deserialize(input).map(|it| Value::Number(it.into())),
            Type::I64 => i64::deserialize(input).map(|it| Value::Number(it.into())),
            Type::F32 => f32::deserialize(input).map(|it| Value::Float(it.into())),
            Type::F64 => f64::deserialize(input).map(Value::Float),
            Type::Map(_) => input.deserialize_map(self),
            Type::Within(form, fields) => Type::Struct(fields.clone())
                .stands_for_dynamic(|| form.deserialize(input).map(|it| it.0)),
            Type::Text => String::deserialize(input).map(Value::Text),
            Type::Option(_) => input.deserialize_option(self),
            Type::List(_) => input.deserialize_seq(self),
            Type::Tuple(parts) => input.deserialize_tuple(parts.len(), self),
            Type::Struct(fields) => input.deserialize_struct(self.name(), names(fields), self),
            Type::Enum(variants) => input.deserialize_enum(self.name(), names(variants), self),
        }
    }
}

impl<'de> Visitor<'de> for &Type {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::None)
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        matches!(self, Type::Option(_)).then_some(Value::None).ok_or_else(|| E::custom("no option"))
    }

    fn visit_some<D: Deserializer<'de>>(self, input: D) -> Result<Value, D::Error> {
        let Type::Option(of) = self else { return Err(D::Error::custom("no option")) };
        of.deserialize(input).map(|value| Value::Some(Box::new(value)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        if let Type::List(of) = self {
            return std::iter::from_fn(|| input.next_element_seed(&**of).transpose())
                .collect::<Result<_, _>>()
                .map(Value::List);
        }
        let mut next =
            |of: &Type| input.next_element_seed(of)?.ok_or_else(|| A::Error::custom("too short"));
        match self {
            Type::Tuple(parts) => parts.iter().map(next).collect::<Result<_, _>>().map(Value::List),
            Type::Struct(fields) => fields
                .iter()
                .map(|it| Ok((it.name, next(&it.of)?)))
                .collect::<Result<_, _>>()
                .map(Value::Struct),
            _ => Err(A::Error::custom("no list")),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let mut values = BTreeMap::new();
        if let Type::Map(of) = self {
            while let Some(key) = input.next_key::<String>()? {
                values.insert(&*key.leak(), input.next_value_seed(&**of)?);
            }
            return Ok(Value::Struct(values));
        }
        let Type::Struct(fields) = self else { return Err(A::Error::custom("no struct")) };
        while let Some(field) = input.next_key_seed(Identifier(fields))? {
            match field {
                Some(field) if values.contains_key(field.name) => {
                    return Err(A::Error::duplicate_field(field.name));
                }
                Some(field) => drop(values.insert(field.name, input.next_value_seed(&field.of)?)),
                None => drop(input.next_value::<IgnoredAny>()?),
            }
        }
        for field in fields {
            if !values.contains_key(field.name)
                && !field.has_default
                && !matches!(field.of, Type::Option(_))
            {
                return Err(A::Error::missing_field(field.name));
            }
            values.entry(field.name).or_insert(Value::Default);
        }
        Ok(Value::Struct(values))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, input: A) -> Result<Value, A::Error> {
        let Type::Enum(variants) = self else { return Err(A::Error::custom("no enum")) };
        let (variant, value) = input.variant_seed(Identifier(variants))?;
        let variant = variant.ok_or_else(|| A::Error::custom("unknown variant"))?;
        Ok(Value::Variant(variant.name, Box::new(value.newtype_variant_seed(&variant.of)?)))
    }
}

struct Identifier<'a>(&'a [Field]);

impl<'de, 'a> DeserializeSeed<'de> for Identifier<'a> {
    type Value = Option<&'a Field>;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<Self::Value, D::Error> {
        input.deserialize_identifier(self)
    }
}

impl<'a> Visitor<'_> for Identifier<'a> {
    type Value = Option<&'a Field>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_u64<E>(self, number: u64) -> Result<Self::Value, E> {
        Ok(self.0.get(number as usize))
    }

    fn visit_str<E>(self, name: &str) -> Result<Self::Value, E> {
        Ok(self.0.iter().find(|field| field.name == name))
    }
}
