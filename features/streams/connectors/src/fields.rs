//! The fields of a JSON object in their order, with values that are not parsed and so not rounded.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The name and the JSON of each field.
pub type Fields<'a> = Vec<(Cow<'a, str>, &'a str)>;

/// A string that is copied only if it has escapes.
#[derive(Deserialize)]
pub(crate) struct Text<'a>(#[serde(borrow)] pub(crate) Cow<'a, str>);

/// Returns the fields of an object in their order.
///
/// # Errors
/// Fails unless the text is an object in JSON.
pub fn fields(object: &str) -> serde_json::Result<Fields<'_>> {
    let mut parser = serde_json::Deserializer::from_str(object);
    let fields = parser.deserialize_map(Collector)?;
    parser.end().map(|()| fields)
}

/// Whether this is an object in JSON whose field of this name is `null`.
#[must_use]
pub fn has_null(json: &[u8], name: &str) -> bool {
    let fields = str::from_utf8(json).ok().and_then(|json| fields(json).ok());
    fields.is_some_and(|fields| fields.iter().any(|it| it.0 == name && it.1 == "null"))
}

struct Collector;

impl<'a> Visitor<'a> for Collector {
    type Value = Fields<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("named fields")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut map: M) -> Result<Fields<'a>, M::Error> {
        let mut fields = Vec::with_capacity(16);
        while let Some((Text(name), value)) = map.next_entry::<_, &RawValue>()? {
            fields.push((name, value.get()));
        }
        Ok(fields)
    }
}
