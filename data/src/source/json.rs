//! Files with one JSON object in each line.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use arrow::json::reader::{Decoder, ReaderBuilder};
use mobula_actors::Fault;
use serde_json::{Map, Value};

use super::Source;
use super::cells::EXACT_MAX;
use super::listing::Listing;
use super::text::{self, NumberedLines, Parsed, Parser};
use crate::error::{DataError, Result};
use crate::limits::BATCH_ROWS_MAX;
use crate::rules::Rules;
use crate::storage::OpenFile;

/// An object with more keys is a map rather than a record.
const FIELDS_MAX: usize = 4_096;
/// So is a nested one with more keys than this, of which each row has only a few.
const SPARSE_FIELDS_MAX: usize = 256;
/// "A few" is less than one in so many.
const SPARSENESS: usize = 20;

pub(super) fn open(listing: Listing) -> Result<Arc<dyn Source>> {
    let (rows, kinds): (Vec<_>, Vec<_>) = listing.scan(scan)?.into_iter().unzip();
    let mut kind = kinds.into_iter().fold(Kind::Null, Kind::merge);
    if let (Kind::Object(columns, _), true) = (&mut kind, listing.rules >= Rules::FORMAT_2) {
        columns.values_mut().for_each(Kind::keep_maps_as_text);
    }
    let DataType::Struct(fields) = kind.data_type() else {
        let cause = format!(
            "expected one JSON object in each line, with 1 to {FIELDS_MAX} keys in all; `jq -c '.[]'` converts an array"
        );
        return Err(DataError::input(&listing.files[0].path, cause));
    };
    Ok(text::source(listing, Schema::new(fields).into(), rows, |file, _, schema| {
        let decoder = ReaderBuilder::new(schema.clone()).with_batch_size(BATCH_ROWS_MAX);
        let decoder = decoder.with_coerce_primitive(true).build_decoder()?;
        Ok(Box::new(JsonParser { lines: NumberedLines::open(file)?, schema, decoder }))
    }))
}

fn scan(file: OpenFile) -> Result<(u64, Kind), Fault> {
    let (mut rows, mut kind) = (0, Kind::Null);
    for line in NumberedLines::open(file)? {
        rows += 1;
        if let Some(object) = line?.ok().and_then(|(_, text)| serde_json::from_str(&text).ok()) {
            kind = kind.merge(Kind::of(Value::Object(object)));
        }
    }
    Ok((rows, kind))
}

/// The narrowest type for some values. Arrow's own inference fails on values of mixed kinds; here they
/// are kept as text.
enum Kind {
    Null,
    Boolean,
    Integer,
    /// Too large to be a float without rounding.
    LongInteger,
    Float,
    Text,
    List(Box<Self>),
    /// With the most keys that one of the objects has.
    Object(BTreeMap<String, Self>, usize),
}

impl Kind {
    fn of(value: Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(_) => Self::Boolean,
            Value::Number(number)
                if number.as_i64().is_some_and(|it| it.unsigned_abs() <= EXACT_MAX) =>
            {
                Self::Integer
            }
            Value::Number(number) if number.is_i64() => Self::LongInteger,
            Value::Number(number) if number.is_f64() => Self::Float,
            Value::Number(_) | Value::String(_) => Self::Text,
            Value::Array(items) => {
                Self::List(Box::new(items.into_iter().map(Self::of).fold(Self::Null, Self::merge)))
            }
            Value::Object(fields) => {
                let keys = fields.len();
                Self::Object(
                    fields.into_iter().map(|(key, it)| (key, Self::of(it))).collect(),
                    keys,
                )
            }
        }
    }

    fn merge(self, other: Self) -> Self {
        match (self, other) {
            (Self::Null, kind) | (kind, Self::Null) => kind,
            (Self::Boolean, Self::Boolean) => Self::Boolean,
            (Self::Integer, Self::Integer) => Self::Integer,
            (Self::Integer | Self::LongInteger, Self::Integer | Self::LongInteger) => {
                Self::LongInteger
            }
            (Self::Integer | Self::Float, Self::Integer | Self::Float) => Self::Float,
            (Self::List(a), Self::List(b)) => Self::List(Box::new(a.merge(*b))),
            (Self::Object(mut fields, keys), Self::Object(more, more_keys))
                if fields.len() <= FIELDS_MAX =>
            {
                for (key, kind) in more {
                    let known = fields.entry(key).or_insert(Self::Null);
                    *known = std::mem::replace(known, Self::Null).merge(kind);
                }
                Self::Object(fields, keys.max(more_keys))
            }
            _ => Self::Text,
        }
    }

    /// Objects whose keys are ids would become thousands of columns that are nearly empty.
    fn keep_maps_as_text(&mut self) {
        match self {
            Self::Object(fields, keys)
                if fields.len() > SPARSE_FIELDS_MAX.max(*keys * SPARSENESS) =>
            {
                *self = Self::Text;
            }
            Self::Object(fields, _) => fields.values_mut().for_each(Self::keep_maps_as_text),
            Self::List(item) => item.keep_maps_as_text(),
            _ => {}
        }
    }

    fn data_type(&self) -> DataType {
        match self {
            Self::Boolean => DataType::Boolean,
            Self::Integer | Self::LongInteger => DataType::Int64,
            Self::Float => DataType::Float64,
            Self::List(item) => DataType::new_list(item.data_type(), true),
            // Parquet has no empty structs.
            Self::Object(fields, _) if !fields.is_empty() => DataType::Struct(
                fields.iter().map(|(key, it)| Field::new(key, it.data_type(), true)).collect(),
            ),
            Self::Null | Self::Text | Self::Object(..) => DataType::Utf8,
        }
    }
}

struct JsonParser {
    lines: NumberedLines,
    schema: SchemaRef,
    decoder: Decoder,
}

impl Parser for JsonParser {
    fn skip(&mut self) -> Result<(), Fault> {
        self.lines.expect_next().map(drop)
    }

    fn parse(&mut self) -> Result<Parsed, Fault> {
        let (line, mut text) = match self.lines.expect_next()? {
            Ok(numbered) => numbered,
            Err(bad) => return Ok(bad),
        };
        let mut object = match serde_json::from_str(&text) {
            Ok(object) => object,
            Err(cause) => {
                let remedy = if text.contains("NaN") {
                    "write null instead of NaN"
                } else {
                    "write one object in each line, as `jq -c '.[]'` does for an array"
                };
                return Ok(Parsed::Bad {
                    line,
                    reason: format!("not a JSON object: {cause}; {remedy}"),
                });
            }
        };
        if quote_fields(&mut object, self.schema.fields()) > 0 {
            text = Value::Object(object).to_string();
        }
        self.decoder.decode(text.as_bytes())?;
        Ok(Parsed::Row { line, bytes: text.len() + 8 * self.schema.fields().len() })
    }

    fn take_batch(&mut self) -> Result<RecordBatch, Fault> {
        Ok(self.decoder.flush()?.unwrap_or_else(|| RecordBatch::new_empty(self.schema.clone())))
    }
}

/// Replaces arrays and objects in columns of text by their JSON, and counts them.
fn quote_fields(object: &mut Map<String, Value>, fields: &Fields) -> usize {
    fields
        .iter()
        .filter_map(|field| Some(quote(object.get_mut(field.name())?, field.data_type())))
        .sum()
}

fn quote(value: &mut Value, kind: &DataType) -> usize {
    match (&mut *value, kind) {
        (Value::Object(object), DataType::Struct(fields)) => quote_fields(object, fields),
        (Value::Array(items), DataType::List(item)) => {
            items.iter_mut().map(|it| quote(it, item.data_type())).sum()
        }
        (Value::Object(_) | Value::Array(_), _) => {
            *value = value.to_string().into();
            1
        }
        _ => 0,
    }
}
