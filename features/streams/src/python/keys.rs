//! Finds keys that have several parts, or lie within a nested object.

use serde_json::value::RawValue;

use super::fields;
use crate::define::compound_key;

/// Returns the key for a value. A list is a compound key.
pub(super) fn of_value(json: &str) -> Result<String, String> {
    if !json.starts_with('[') {
        return fields::key(json);
    }
    let parts: Vec<&RawValue> = serde_json::from_str(json).map_err(|error| error.to_string())?;
    let parts: Result<Vec<_>, _> = parts.iter().map(|part| fields::key(part.get())).collect();
    parts.map(compound_key)
}

/// Returns the JSON of a field. Unless the event has a field of that very name, `a.b` is the field `b` of `a`,
/// and null if that is null.
pub(super) fn field<'a>(event: &'a [u8], name: &str) -> Result<&'a str, String> {
    fields::field(event, name).or_else(|lack| {
        let nested = |(outer, inner)| match fields::field(event, outer).ok()? {
            null @ "null" => Some(null),
            object => field(object.as_bytes(), inner).ok(),
        };
        name.split_once('.').and_then(nested).ok_or(lack)
    })
}
