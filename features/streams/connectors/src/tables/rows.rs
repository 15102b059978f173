//! Turns rows into JSON objects.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use mobula_data::CELLS_KEY;
use mobula_data::arrow::array::{
    Array, AsArray, Float64Array, Int64Array, LargeBinaryArray, RecordBatch, StringArray,
    StructArray,
};
use mobula_data::arrow::compute::cast;
use mobula_data::arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use mobula_data::arrow::error::ArrowError;
use mobula_data::arrow::json::writer::{NullableEncoder, make_encoder};
use mobula_data::arrow::json::{Encoder, EncoderFactory, EncoderOptions};

/// How the values are written that JSON has no type for. Floats lose nothing in either form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Form {
    /// Times are whole milliseconds, and bytes are hexadecimal. Stored positions depend on each byte of it.
    #[default]
    Plain,
    /// Times are in ISO 8601, durations are milliseconds with a fraction, and bytes are Base64.
    Exact,
}

pub(super) fn to_json(rows: &RecordBatch, form: Form) -> Result<Vec<Bytes>, ArrowError> {
    let rows = StructArray::from(rows.clone());
    let field = Arc::new(Field::new("", rows.data_type().clone(), false));
    let options =
        EncoderOptions::default().with_explicit_nulls(true).with_encoder_factory(Arc::new(form));
    let mut encoder = make_encoder(&field, &rows, &options)?;
    let (mut buffer, mut places) = (Vec::new(), Vec::with_capacity(rows.len()));
    for row in 0..rows.len() {
        let start = buffer.len();
        encoder.encode(row, &mut buffer);
        places.push(start..buffer.len());
    }
    let buffer = Bytes::from(buffer);
    Ok(places.into_iter().map(|place| buffer.slice(place)).collect())
}

struct Floats(Float64Array);

struct Times {
    values: Int64Array,
    unit_ns: i128,
    form: Form,
}

struct Base64(LargeBinaryArray);

/// The cells of CSV, which are JSON already.
struct Cells(StringArray);

impl EncoderFactory for Form {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        _: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        let (kind, is_exact) = (array.data_type(), *self == Self::Exact);
        let unit_ns = unit_ns(kind).filter(|_| !is_exact || matches!(kind, DataType::Duration(_)));
        let encoder: Box<dyn Encoder> = if let Some(unit_ns) = unit_ns {
            let values = cast(array, &DataType::Int64)?.as_primitive().clone();
            Box::new(Times { values, unit_ns, form: *self })
        } else if kind.is_floating() {
            Box::new(Floats(cast(array, &DataType::Float64)?.as_primitive().clone()))
        } else if is_exact && is_binary(kind) {
            Box::new(Base64(cast(array, &DataType::LargeBinary)?.as_binary().clone()))
        } else if is_exact
            && field.metadata().contains_key(CELLS_KEY)
            && let Some(cells) = array.as_string_opt()
        {
            Box::new(Cells(cells.clone()))
        } else {
            return Ok(None);
        };
        Ok(Some(NullableEncoder::new(encoder, array.nulls().cloned())))
    }
}

impl Encoder for Floats {
    fn encode(&mut self, row: usize, json: &mut Vec<u8>) {
        // JSON has no infinity. A decoder reads these as one or refuses them, whereas null would pass.
        match self.0.value(row) {
            f64::INFINITY => json.extend(b"1e999"),
            f64::NEG_INFINITY => json.extend(b"-1e999"),
            number => serde_json::to_writer(json, &number).expect("a vector takes any number"),
        }
    }
}

impl Encoder for Times {
    fn encode(&mut self, row: usize, json: &mut Vec<u8>) {
        let nanos = i128::from(self.values.value(row)) * self.unit_ns;
        if self.form == Form::Exact && nanos % 1_000_000 != 0 {
            let (sign, size) = (if nanos < 0 { "-" } else { "" }, nanos.abs());
            json.extend(format!("{sign}{}.{:06}", size / 1_000_000, size % 1_000_000).bytes());
        } else {
            let millis = nanos.div_euclid(1_000_000);
            serde_json::to_writer(json, &millis).expect("a vector takes any number");
        }
    }
}

impl Encoder for Base64 {
    fn encode(&mut self, row: usize, json: &mut Vec<u8>) {
        json.push(b'"');
        json.extend(BASE64_STANDARD.encode(self.0.value(row)).bytes());
        json.push(b'"');
    }
}

impl Encoder for Cells {
    fn encode(&mut self, row: usize, json: &mut Vec<u8>) {
        json.extend(self.0.value(row).bytes());
    }
}

fn is_binary(kind: &DataType) -> bool {
    use DataType::{Binary, BinaryView, FixedSizeBinary, LargeBinary};
    matches!(kind, Binary | BinaryView | FixedSizeBinary(_) | LargeBinary)
}

fn unit_ns(kind: &DataType) -> Option<i128> {
    Some(match kind {
        DataType::Date32 => 86_400_000_000_000,
        DataType::Date64 => 1_000_000,
        DataType::Timestamp(unit, _) | DataType::Duration(unit) => match unit {
            TimeUnit::Second => 1_000_000_000,
            TimeUnit::Millisecond => 1_000_000,
            TimeUnit::Microsecond => 1_000,
            TimeUnit::Nanosecond => 1,
        },
        _ => return None,
    })
}
