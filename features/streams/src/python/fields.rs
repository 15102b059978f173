//! Finds times and keys in JSON, so that those which are given by name need no Python.
//!
//! - **JF-1** A record reaches Python only as one line of valid JSON of limited depth. Python reads many
//!   records at once, so a single one that it cannot read would fail them all.
//! - **JF-2** A whole number and the text of its digits are the same key.

use std::borrow::Cow;
use std::fmt;

use bytes::Bytes;
use mobula_connectors::iso_time;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::define::{json_error, text};
use crate::time::Millis;
use crate::values::without_nan;

/// The depth to which `serde_json` reads values.
const DEPTH_MAX: usize = 128;
/// The longest integer that Python reads.
const DIGITS_MAX: usize = 4_300;

/// Returns a record as one line of JSON that Python can read (JF-1).
pub(super) fn checked(record: &Bytes) -> Result<Bytes, String> {
    let json = text(record)?.trim_ascii();
    // Skipping a value is faster than building it, but limits neither depth nor size of numbers.
    let valid = if is_surely_within_limits(json) {
        serde_json::from_str::<IgnoredAny>(json).map(drop)
    } else {
        serde_json::from_str::<serde_json::Value>(json).map(drop)
    };
    if let Err(error) = valid {
        return without_nan(json).map_or_else(|| Err(json_error(&error)), |it| checked(&it.into()));
    }
    if json.contains('\n') || json.contains('\r') {
        // In valid JSON, a raw line break can only be white space.
        Ok(json.replace(['\n', '\r'], " ").into())
    } else {
        Ok(record.slice_ref(json.as_bytes()))
    }
}

/// Returns the JSON of a field of an event.
pub(super) fn field<'a>(event: &'a [u8], name: &str) -> Result<&'a str, String> {
    let found = serde_json::Deserializer::from_str(text(event)?).deserialize_map(Field(name));
    match found {
        Ok(value) => value.map(RawValue::get).ok_or_else(|| format!("it lacks the field {name:?}")),
        Err(_) => Err(format!("it is not an object, so it lacks the field {name:?}")),
    }
}

/// A whole number is the same key as its digits, also if it is written as `7.0` (JF-2).
pub(super) fn key(json: &str) -> Result<String, String> {
    let number = json.trim_suffix(".0");
    if number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-') {
        return Ok(number.to_owned());
    }
    serde_json::from_str(json).map_err(|_| format!("{json:.50} is neither text nor a whole number"))
}

/// Reads a number, also in quotes, or a time in ISO 8601, which is in UTC unless it has an offset.
pub(super) fn time(json: &str, unit_ns: u32) -> Result<Millis, String> {
    let quoted = json.starts_with('"').then(|| serde_json::from_str::<String>(json).ok()).flatten();
    let time = quoted.as_deref().map_or(json, str::trim);
    if let Ok(number) = time.parse::<i64>() {
        let millis = (i128::from(number) * i128::from(unit_ns)).div_euclid(1_000_000);
        return Ok(millis.clamp(Millis::MIN.into(), Millis::MAX.into()) as Millis);
    }
    if let Some(number) = time.parse::<f64>().ok().filter(|number| number.is_finite()) {
        // As a float, 1.001 s is a little less than 1,001 ms.
        let micros = (number * (f64::from(unit_ns) / 1e3)).round();
        return Ok((micros / 1e3).floor() as Millis);
    }
    iso_time(time).map(|moment| moment.timestamp_millis()).ok_or_else(|| {
        format!("{json:.50} is neither a number nor a time such as \"2025-03-01T12:00:00Z\"")
    })
}

/// Whether a text is too short to have an overlong number, and has too few brackets to be too deep.
fn is_surely_within_limits(json: &str) -> bool {
    json.len() < DIGITS_MAX
        && json.bytes().filter(|byte| matches!(byte, b'[' | b'{')).count() < DEPTH_MAX
}

/// Finds the field with this name in an object, without building the values.
struct Field<'a>(&'a str);

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Visitor<'de> for Field<'_> {
    type Value = Option<&'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    /// Of two fields with one name, the last counts, as in Python.
    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(Name(name)) = fields.next_key()? {
            if name == self.0 {
                found = Some(fields.next_value()?);
            } else {
                // `serde_json` would scan a `RawValue` twice.
                fields.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }
}
