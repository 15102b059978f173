//! Keeps the stored fields of a state that its type lacks, which may be those of a later release.
//!
//! - **UF-1** A window among them is told up to when it has missed events, so that it sends no part as a whole
//!   when its code is deployed again.

use std::collections::BTreeMap;

use rmpv::Value;
use serde::de::value::Error;
use serde::de::{Error as _, IgnoredAny, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

use super::state::stored;
use crate::actor::StreamActor;
use crate::time::Millis;

type Fields = Vec<(Value, Value)>;

pub(super) struct UnknownFields {
    fields: Fields,
    /// The time of the latest call that they have missed.
    pub(super) missed_until: Option<Millis>,
}

impl UnknownFields {
    /// Returns the top-level fields in the stored form of an actor that its struct neither reads nor writes.
    pub(super) fn of<A: StreamActor>(bytes: &[u8], actor: &A) -> Option<Box<Self>> {
        let read = field_names::<A>()?;
        let names: BTreeMap<&str, IgnoredAny> = rmp_serde::from_slice(bytes).ok()?;
        if names.keys().all(|name| read.contains(name)) {
            return None;
        }
        let (mut fields, written) = (fields_of(bytes)?, fields_of(&stored(actor).ok()?)?);
        fields.retain(|(name, _)| {
            !has(&written, name) && name.as_str().is_some_and(|name| !read.contains(&name))
        });
        (!fields.is_empty()).then(|| Box::new(Self { fields, missed_until: None }))
    }

    /// Adds them to the encoded actor.
    pub(super) fn add_to(&self, bytes: &mut Vec<u8>) -> Result<(), String> {
        let Some(mut all) = fields_of(bytes) else { return Ok(()) };
        for (name, mut value) in self.fields.iter().cloned() {
            if !has(&all, &name) {
                self.missed_until.inspect(|time| mark_windows(&mut value, *time));
                all.push((name, value));
            }
        }
        bytes.clear();
        rmpv::encode::write_value(bytes, &Value::Map(all)).map_err(|error| error.to_string())
    }
}

fn fields_of(mut bytes: &[u8]) -> Option<Fields> {
    rmpv::decode::read_value(&mut bytes).ok()?.try_into().ok()
}

fn has(fields: &Fields, name: &Value) -> bool {
    fields.iter().any(|(other, _)| other == name)
}

/// Implements UF-1. `windows/panes/stored.rs` has the form that this looks for.
fn mark_windows(value: &mut Value, missed_until: Millis) {
    match value {
        Value::Map(fields) if is_window(fields) => {
            fields.truncate(2);
            fields.push(("missed".into(), missed_until.into()));
        }
        Value::Map(fields) => fields.iter_mut().for_each(|(_, it)| mark_windows(it, missed_until)),
        Value::Array(items) => items.iter_mut().for_each(|it| mark_windows(it, missed_until)),
        _ => {}
    }
}

fn is_window(fields: &Fields) -> bool {
    let names: Vec<_> = fields.iter().map(|(name, _)| name.as_str().unwrap_or_default()).collect();
    matches!(names[..], ["closed", "open" | "content"] | ["closed", "open" | "content", "missed"])
        && (fields[1].1.is_array() || fields[1].1.is_map())
}

/// Returns the names that a struct reads, with their aliases.
fn field_names<A: StreamActor>() -> Option<&'static [&'static str]> {
    let mut names = None;
    // It always fails, once it has said what it would read.
    let _ = A::deserialize(FieldNames(&mut names));
    names
}

struct FieldNames<'a>(&'a mut Option<&'static [&'static str]>);

impl<'de> Deserializer<'de> for FieldNames<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("there is no value"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = Some(names);
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
