//! Rewrites a record in the form that msgspec reads as a type of Python.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use chrono::SecondsFormat;
use serde::Deserialize;

use super::Misfit;
use super::value::Value;

/// A type, as `python/mobula/_streams/typed.py` describes it.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Shape {
    Any,
    Text,
    Boolean,
    Integer,
    Float,
    Decimal,
    Bytes,
    Uuid,
    Time,
    LocalTime,
    Date,
    Duration,
    Optional(Box<Self>),
    List(Box<Self>),
    Tuple(Vec<Self>),
    /// The shape of the values.
    Map(Box<Self>),
    Record(Vec<Field>),
}

#[derive(Clone, Deserialize)]
pub(crate) struct Field {
    name: String,
    shape: Shape,
    /// It is JSON.
    default: Option<String>,
}

impl Shape {
    /// Takes valid JSON. Returns the event, or the reason for which its record is bad.
    pub(crate) fn conform(&self, record: &str) -> Result<String, String> {
        Value::record(record).and_then(|it| self.json_of(&it)).map_err(|misfit| misfit.to_string())
    }

    fn json_of(&self, value: &Value<'_>) -> Result<String, Misfit> {
        Ok(match self {
            Self::Any => match value.json() {
                Some(json) => json.to_owned(),
                None => quoted(value.text()?),
            },
            Self::Text => quoted(value.text()?),
            Self::Boolean => value.boolean()?.to_string(),
            Self::Integer => value.integer()?.to_string(),
            Self::Float => format!("{:?}", value.float()?),
            Self::Decimal => quoted(&value.decimal()?),
            Self::Bytes => quoted(&BASE64_STANDARD.encode(value.bytes()?)),
            // Parquet has the 16 bytes of one.
            Self::Uuid => match value.bytes().ok().and_then(|bytes| bytes.try_into().ok()) {
                Some(bytes) => format!("\"{:032x}\"", u128::from_be_bytes(bytes)),
                None => quoted(value.text()?),
            },
            Self::Time => quoted(&value.time_text(SecondsFormat::Micros)?),
            Self::LocalTime => {
                quoted(value.time_text(SecondsFormat::Micros)?.trim_end_matches('Z'))
            }
            Self::Date => quoted(&value.date_text()?),
            Self::Duration => quoted(&iso_duration(value)?),
            Self::Optional(_) if value.is_null() => "null".into(),
            Self::Optional(shape) => shape.json_of(value)?,
            Self::List(shape) => list(std::iter::repeat(&**shape), &value.items()?)?,
            Self::Tuple(shapes) => {
                // Python says so if the number of items is wrong.
                list(shapes.iter().chain(std::iter::repeat(&Self::Any)), &value.items()?)?
            }
            Self::Map(shape) => shape.map_of(value)?,
            Self::Record(fields) => record(fields, value)?,
        })
    }

    /// Parquet often holds a map as a record of all keys, which has null for the keys that a row lacks.
    fn map_of(&self, map: &Value<'_>) -> Result<String, Misfit> {
        let mut entries = Vec::new();
        for (key, value) in map.members()?.iter().filter(|it| self.takes_null() || !it.1.is_null())
        {
            let json = self.json_of(value).map_err(|misfit| misfit.within(key))?;
            entries.push(format!("{}:{json}", quoted(key)));
        }
        Ok(format!("{{{}}}", entries.join(",")))
    }

    fn takes_null(&self) -> bool {
        matches!(self, Self::Any | Self::Optional(_))
    }

    fn is_text(&self) -> bool {
        match self {
            Self::Optional(shape) => shape.is_text(),
            shape => matches!(shape, Self::Any | Self::Text),
        }
    }
}

impl Field {
    /// Parquet and CSV cannot tell a null from a missing field, so both get the default.
    fn json_of(&self, value: Option<&Value<'_>>) -> Result<String, Misfit> {
        let default = self.default.as_deref().or_else(|| self.shape.takes_null().then_some("null"));
        let is_missing = |value: &Value<'_>| match self.shape.is_text() {
            true => value.is_empty_cell() && default.is_some(),
            false => value.may_be_missing(),
        };
        match value.filter(|it| !it.is_null() && !is_missing(it)) {
            Some(value) => self.shape.json_of(value),
            None => default.map(str::to_owned).ok_or_else(Misfit::missing),
        }
    }
}

fn record(fields: &[Field], record: &Value<'_>) -> Result<String, Misfit> {
    let (members, mut entries) = (record.members()?, Vec::new());
    for field in fields {
        let value = members.iter().rfind(|(name, _)| *name == field.name).map(|(_, value)| value);
        let json = field.json_of(value).map_err(|misfit| misfit.within(&field.name))?;
        entries.push(format!("{}:{json}", quoted(&field.name)));
    }
    Ok(format!("{{{}}}", entries.join(",")))
}

fn list<'a>(
    shapes: impl Iterator<Item = &'a Shape>,
    items: &[Value<'_>],
) -> Result<String, Misfit> {
    let mut texts = Vec::with_capacity(items.len());
    for (shape, item) in shapes.zip(items) {
        texts.push(shape.json_of(item).map_err(|misfit| misfit.within(texts.len()))?);
    }
    Ok(format!("[{}]", texts.join(",")))
}

/// Python reads a duration in ISO 8601 itself.
fn iso_duration(value: &Value<'_>) -> Result<String, Misfit> {
    if let Some(text) = value.text().ok().filter(|it| it.trim_start_matches('-').starts_with('P')) {
        return Ok(text.to_owned());
    }
    let micros = value.duration_ns()? / 1_000;
    let (sign, size) = (if micros < 0 { "-" } else { "" }, micros.unsigned_abs());
    Ok(format!("{sign}PT{}.{:06}S", size / 1_000_000, size % 1_000_000))
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
