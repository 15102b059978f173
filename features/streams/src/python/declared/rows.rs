//! Takes objects of JSON apart and puts them together, without parsing their values.

use std::borrow::Cow;

use mobula_connectors::{BYTES_MARK, Fields, fields};

use crate::define::text;
use crate::python::Json;

/// The names and the values of an object, in their order.
#[derive(Default)]
pub(super) struct Row<'a>(Fields<'a>);

impl<'a> Row<'a> {
    pub(super) fn of(event: &'a Json) -> Result<Self, String> {
        let json = text(&event.text)?;
        let mut all = fields(json).map_err(|_| format!("{json:.50} has no named fields"))?;
        for (_, value) in &mut all {
            // A parser takes the mark before bytes for white space.
            let start = value.as_ptr().addr() - json.as_ptr().addr();
            if json.as_bytes()[start - 1] == BYTES_MARK {
                *value = &json[start - 1..start + value.len()];
            }
        }
        Ok(Self(all))
    }

    pub(super) fn push(&mut self, name: impl Into<Cow<'a, str>>, value: &'a str) {
        self.0.push((name.into(), value));
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| &**name)
    }

    /// Adds null under each of these names that it lacks.
    pub(super) fn completed(mut self, names: &'a [String]) -> Self {
        for name in names {
            if !self.has(name) {
                self.push(&**name, "null");
            }
        }
        self
    }

    /// Returns the event with one more field.
    pub(super) fn with(mut self, name: &'a str, value: &'a str) -> Result<Json, String> {
        if self.has(name) {
            return Err(format!("it has a field {name:?} already: rename that with `map`"));
        }
        self.push(name, value);
        Ok(self.to_json())
    }

    /// Returns an event with these fields and those of another row, except for the shared ones. A name that both
    /// have gets the ending `_right` for the other.
    pub(super) fn joined(mut self, other: &Self, shared: &[String]) -> Result<Json, String> {
        for (name, value) in other.0.iter().filter(|(name, _)| !shared.iter().any(|it| it == name))
        {
            let name = if self.has(name) { format!("{name}_right").into() } else { name.clone() };
            if self.has(&name) {
                return Err(format!(
                    "the result would have the field {name:?} twice: rename one with `map`"
                ));
            }
            self.push(name, value);
        }
        Ok(self.to_json())
    }

    pub(super) fn to_json(&self) -> Json {
        let mut json = vec![b'{'];
        for (index, (name, value)) in self.0.iter().enumerate() {
            json.extend((index > 0).then_some(b','));
            serde_json::to_writer(&mut json, name).expect("text is JSON");
            json.push(b':');
            json.extend(value.as_bytes());
        }
        json.push(b'}');
        Json::of(json.into())
    }

    fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(other, _)| other == name)
    }
}
