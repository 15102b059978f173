//! Infers the types of JSON values. Arrow's own inference fails on values of mixed kinds; here they are kept
//! as text.
//!
//! Most rows fit the kind that the earlier ones have given. [`Kind::covers`] finds that out without
//! building the value, and only the other rows are parsed and [merged](Kind::merge).
//!
//! - **JK-1** Merging rounds no integer: a column with fractions, and with integers that a float cannot
//!   hold, becomes text.
//! - **JK-2** A nested object with very many keys, or with many of which each row has only a few, stays
//!   text and does not become columns.

use std::cell::Cell;
use std::fmt;

use arrow::datatypes::{DataType, Field};
use serde::Deserialize;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use super::json_flat::{self, Scalar};
use crate::columns::EXACT_MAX;
use crate::rules::Rules;

/// An object with more keys is a map rather than a record.
pub(super) const FIELDS_MAX: usize = 4_096;
/// A nested object with more keys than this is a map too, if each row has only a few of them.
const SPARSE_FIELDS_MAX: usize = 256;
/// A row has "only a few" of the keys if it has fewer than one in this many.
const SPARSENESS: usize = 20;
/// Readers of Arrow and Parquet refuse much deeper types.
const DEPTH_MAX: usize = 24;

/// The narrowest type for some values.
#[derive(Default)]
pub(super) enum Kind {
    #[default]
    Null,
    Boolean,
    Integer,
    /// Too large to be a float without rounding.
    LongInteger,
    Float,
    Text,
    /// Text, some of which is the JSON of arrays or objects.
    Json,
    List(Box<Self>),
    /// The members sorted by name, and the largest number of keys that one of the objects has.
    Object(Vec<Member>, usize),
}

pub(super) struct Member {
    pub(super) name: String,
    pub(super) kind: Kind,
    /// Most objects have their keys in the same order, so this is the index of the last key that followed.
    next: Cell<usize>,
}

impl Kind {
    pub(super) fn of(value: Value, rules: Rules) -> Self {
        // Earlier formats had no limit on the depth, and their jobs must infer the same types again.
        let depth = if rules < Rules::FORMAT_3 { None } else { Some(0) };
        Self::nested(value, depth)
    }

    /// The kind that a column of this type stands for.
    pub(super) fn of_type(kind: &DataType) -> Self {
        match kind {
            DataType::Boolean => Self::Boolean,
            DataType::Int64 => Self::Integer,
            DataType::Float64 => Self::Float,
            DataType::List(item) => Self::List(Box::new(Self::of_type(item.data_type()))),
            DataType::Struct(fields) => Self::object(
                fields.iter().map(|field| (field.name().clone(), Self::of_type(field.data_type()))),
            ),
            _ => Self::Text,
        }
    }

    /// Whether a text is a JSON object that this kind already covers.
    pub(super) fn covers(&self, text: &str) -> bool {
        let Self::Object(members, keys_max) = self else { return false };
        let first = Cell::new(0);
        let mut keys = 0;
        let mut likely = &first;
        let flat = json_flat::members(text, |key, value| {
            let member = find(members, likely, key)?;
            likely = &member.next;
            keys += 1;
            (keys <= *keys_max && member.kind.holds(&value)).then_some(())
        });
        if flat.is_some() && members.len() <= FIELDS_MAX {
            return true;
        }
        // The shortcut reads only flat objects, so its failure proves nothing.
        let mut parser = serde_json::Deserializer::from_str(text);
        parser.deserialize_map(self).and_then(|()| parser.end()).is_ok()
    }

    /// Widens this kind so that it also covers the values of another.
    pub(super) fn merge(&mut self, other: Self) {
        *self = match (std::mem::take(self), other) {
            (Self::Null, kind) | (kind, Self::Null) => kind,
            (Self::Boolean, Self::Boolean) => Self::Boolean,
            (Self::Integer, Self::Integer) => Self::Integer,
            (Self::Integer | Self::LongInteger, Self::Integer | Self::LongInteger) => {
                Self::LongInteger
            }
            (Self::Integer | Self::Float, Self::Integer | Self::Float) => Self::Float,
            (Self::List(mut item), Self::List(other)) => {
                item.merge(*other);
                Self::List(item)
            }
            (Self::Object(mut members, keys), Self::Object(more, more_keys))
                if members.len() <= FIELDS_MAX =>
            {
                for member in more {
                    match members.binary_search_by(|known| known.name.cmp(&member.name)) {
                        Ok(at) => members[at].kind.merge(member.kind),
                        Err(at) => members.insert(at, member),
                    }
                }
                Self::Object(members, keys.max(more_keys))
            }
            (Self::Json | Self::List(_) | Self::Object(..), _) => Self::Json,
            (_, Self::Json | Self::List(_) | Self::Object(..)) => Self::Json,
            // This includes a long integer with a float, which would round it (JK-1).
            _ => Self::Text,
        };
    }

    /// Objects whose keys are ids would become thousands of columns that are nearly empty (JK-2).
    pub(super) fn keep_maps_as_text(&mut self) {
        match self {
            Self::Object(members, keys)
                if members.len() > SPARSE_FIELDS_MAX.max(*keys * SPARSENESS) =>
            {
                *self = Self::Json;
            }
            Self::Object(members, _) => {
                members.iter_mut().for_each(|member| member.kind.keep_maps_as_text())
            }
            Self::List(item) => item.keep_maps_as_text(),
            _ => {}
        }
    }

    /// The number of columns that it has in Parquet.
    pub(super) fn leaves(&self) -> usize {
        match self {
            Self::Object(members, _) => members.iter().map(|member| member.kind.leaves()).sum(),
            Self::List(item) => item.leaves(),
            _ => 1,
        }
    }

    /// Whether some arrays or objects become text.
    pub(super) fn has_json(&self) -> bool {
        match self {
            Self::Object(members, _) => {
                members.is_empty() || members.iter().any(|member| member.kind.has_json())
            }
            Self::List(item) => item.has_json(),
            kind => matches!(kind, Self::Json),
        }
    }

    pub(super) fn data_type(&self) -> DataType {
        match self {
            Self::Boolean => DataType::Boolean,
            Self::Integer | Self::LongInteger => DataType::Int64,
            Self::Float => DataType::Float64,
            Self::List(item) => DataType::new_list(item.data_type(), true),
            // Parquet has no empty structs.
            Self::Object(members, _) if !members.is_empty() => DataType::Struct(
                members
                    .iter()
                    .map(|member| Field::new(&member.name, member.kind.data_type(), true))
                    .collect(),
            ),
            Self::Null | Self::Text | Self::Json | Self::Object(..) => DataType::Utf8,
        }
    }

    /// `depth` is the number of arrays and objects around the value, or `None` if it has no limit.
    fn nested(value: Value, depth: Option<usize>) -> Self {
        let inner = |value| Self::nested(value, depth.map(|depth| depth + 1));
        match value {
            Value::Null => Self::Null,
            Value::Bool(_) => Self::Boolean,
            Value::Number(number) => match number.as_i64() {
                Some(whole) if whole.unsigned_abs() <= EXACT_MAX => Self::Integer,
                Some(_) => Self::LongInteger,
                None if number.is_f64() => Self::Float,
                // It is a whole number beyond the range of `i64`.
                None => Self::Text,
            },
            Value::String(_) => Self::Text,
            _ if depth >= Some(DEPTH_MAX) => Self::Json,
            Value::Array(items) => {
                let mut item = Self::Null;
                items.into_iter().for_each(|value| item.merge(inner(value)));
                Self::List(Box::new(item))
            }
            // Arrow's interface for C ends a name at a null character.
            Value::Object(members)
                if depth > Some(0) && members.keys().any(|key| key.contains('\0')) =>
            {
                Self::Json
            }
            Value::Object(members) => {
                Self::object(members.into_iter().map(|(key, value)| (key, inner(value))))
            }
        }
    }

    fn object(members: impl Iterator<Item = (String, Self)>) -> Self {
        let mut members: Vec<_> =
            members.map(|(name, kind)| Member { name, kind, next: Cell::new(0) }).collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let keys = members.len();
        Self::Object(members, keys)
    }

    #[inline(always)]
    fn holds(&self, value: &Scalar<'_>) -> bool {
        match (self, value) {
            (_, Scalar::Null) | (Self::Text | Self::Json, _) => true,
            (Self::Integer | Self::Float, Scalar::Integer(whole, _)) => {
                whole.unsigned_abs() <= EXACT_MAX
            }
            (Self::LongInteger, Scalar::Integer(..)) => true,
            (Self::Boolean, Scalar::Boolean(_)) | (Self::Float, Scalar::Float(..)) => true,
            _ => false,
        }
    }

    fn require<E: de::Error>(&self, value: &Scalar<'_>) -> Result<(), E> {
        if self.holds(value) { Ok(()) } else { Err(wider()) }
    }
}

/// Finds the member with this key. `likely` is the index to try first, and is set to the right one.
#[inline(always)]
fn find<'a>(members: &'a [Member], likely: &Cell<usize>, key: &str) -> Option<&'a Member> {
    if let Some(member) =
        members.get(likely.get()).filter(|member| json_flat::is_same(&member.name, key))
    {
        return Some(member);
    }
    likely.set(members.binary_search_by(|member| member.name.as_str().cmp(key)).ok()?);
    members.get(likely.get())
}

/// Returns the error that stops the parser at a value which the kind does not cover. Nobody sees it.
fn wider<E: de::Error>() -> E {
    E::custom("the value needs a wider kind")
}

/// Succeeds if the kind covers the value.
impl<'de> DeserializeSeed<'de> for &Kind {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        match self {
            // Skipping it would accept what a parser later refuses, such as half of a character.
            Kind::Json => Value::deserialize(parser).map(drop),
            _ => parser.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for &Kind {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value of a known kind")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<(), E> {
        self.require(&Scalar::Boolean(value))
    }

    fn visit_i64<E: de::Error>(self, whole: i64) -> Result<(), E> {
        self.require(&Scalar::Integer(whole, ""))
    }

    fn visit_u64<E: de::Error>(self, whole: u64) -> Result<(), E> {
        // A number beyond `i64` counts as text, as in `nested`. Only the kind matters, not the digits.
        i64::try_from(whole).map_or_else(|_| self.visit_str(""), |whole| self.visit_i64(whole))
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<(), E> {
        // Only the text shows whether it is an integer, which a float would round.
        if matches!(self, Kind::Float) && number.abs() >= i64::MAX as f64 {
            return Err(wider());
        }
        self.require(&Scalar::Float(number, ""))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        self.require(&Scalar::Text(text.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let Kind::List(item) = self else { return Err(wider()) };
        while items.next_element_seed(&**item)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let Kind::Object(members, keys_max) = self else { return Err(wider()) };
        let first = Cell::new(0);
        let mut keys = 0;
        let mut likely = &first;
        while let Some(member) = entries.next_key_seed(Key { members, likely })? {
            entries.next_value_seed(&member.kind)?;
            likely = &member.next;
            keys += 1;
        }
        if keys <= *keys_max && members.len() <= FIELDS_MAX { Ok(()) } else { Err(wider()) }
    }
}

/// Finds the member that a key names.
struct Key<'a, 'b> {
    members: &'a [Member],
    likely: &'b Cell<usize>,
}

impl<'a, 'de> DeserializeSeed<'de> for Key<'a, '_> {
    type Value = &'a Member;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<&'a Member, D::Error> {
        parser.deserialize_str(self)
    }
}

impl<'a> Visitor<'_> for Key<'a, '_> {
    type Value = &'a Member;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a known key")
    }

    fn visit_str<E: de::Error>(self, key: &str) -> Result<&'a Member, E> {
        find(self.members, self.likely, key).ok_or_else(wider)
    }
}
