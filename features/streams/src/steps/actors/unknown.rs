//! Keeps the stored fields of a state that its type lacks, which may be those of a later release.
//!
//! - **UF-1** A window among them is told up to when it has missed events, so that it sends no part as a whole
//!   when its code is deployed again.
//! - **UF-2** A nested field is not kept, because a handler may have moved or replaced the value to which it
//!   belongs. The stream warns of it.

use std::collections::BTreeMap;

use rmpv::Value;
use serde::de::value::Error;
use serde::de::{Error as _, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

use super::state::stored;
use crate::actor::StreamActor;
use crate::time::Millis;

type Fields = Vec<(Value, Value)>;

pub(super) struct UnknownFields {
    fields: Fields,
    /// The time of the latest call that they have missed.
    pub(super) missed_until: Option<Millis>,
    /// The name of a field that is not among them, until it has been reported (UF-2).
    pub(super) dropped: Option<String>,
}

impl UnknownFields {
    /// Returns the top-level fields in the stored form of an actor that its struct neither reads nor writes.
    pub(super) fn of<A: StreamActor>(bytes: &[u8], actor: &A) -> Option<Box<Self>> {
        let written = stored(actor).ok().filter(|written| written != bytes)?;
        let (mut former, written, mut fields) = (value_of(bytes)?, value_of(&written)?, Vec::new());
        if let (Value::Map(former), Value::Map(written), Some(read)) =
            (&mut former, &written, field_names::<A>())
        {
            fields.extend(former.extract_if(.., |(name, _)| !has(written, name)));
            fields.retain(|(name, _)| name.as_str().is_some_and(|name| !read.contains(&name)));
        }
        let dropped = dropped_name(&former, &written).map(String::from);
        (!fields.is_empty() || dropped.is_some())
            .then(|| Box::new(Self { fields, missed_until: None, dropped }))
    }

    /// Adds them to the encoded actor.
    pub(super) fn add_to(&self, bytes: &mut Vec<u8>) -> Result<(), String> {
        let Some(Value::Map(mut all)) = value_of(bytes) else { return Ok(()) };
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

fn value_of(mut bytes: &[u8]) -> Option<Value> {
    rmpv::decode::read_value(&mut bytes).ok()
}

/// Returns the first name that a value has had more often than it is written. Places cannot be compared, since a
/// set or a map may be written in another order.
fn dropped_name<'a>(former: &'a Value, written: &'a Value) -> Option<&'a str> {
    let mut losses = BTreeMap::<_, isize>::new();
    for_each_name(former, &mut |name| *losses.entry(name).or_default() += 1);
    for_each_name(written, &mut |name| *losses.entry(name).or_default() -= 1);
    let mut first = None;
    for_each_name(former, &mut |name| first = first.or_else(|| (losses[name] > 0).then_some(name)));
    first
}

/// Visits the names of all fields that have a value, each before those within it.
fn for_each_name<'a>(value: &'a Value, visit: &mut dyn FnMut(&'a str)) {
    match value {
        Value::Map(fields) => {
            for (name, value) in fields.iter().filter(|(_, value)| !value.is_nil()) {
                name.as_str().into_iter().for_each(&mut *visit);
                for_each_name(value, visit);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| for_each_name(item, visit)),
        _ => {}
    }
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
