//! Columns of CSV whose type the program decides, as a stream with declared events does.
//!
//! Only the reader knows the notation of a table, and only the program knows whether `1,50` or `NA` is
//! text. So each cell becomes JSON that has both readings. `features/streams/src/values` reads it.

use std::sync::Arc;

use arrow::array::{ArrayRef, StringArray};
use arrow::datatypes::{DataType, Field};
use arrow::temporal_conversions::{date32_to_datetime, timestamp_s_to_datetime};
use mobula_tables::{Cell, Value};
use serde::Serialize;

/// The key in the metadata of such a column.
#[doc(hidden)]
pub const CELLS_KEY: &str = "mobula.cells";

/// A cell that means something else than it says, unless it is text. Any other cell is a string.
#[derive(Serialize)]
struct Readings<'a> {
    #[serde(rename = "$text")]
    text: &'a str,
    #[serde(rename = "$means")]
    meaning: Meaning,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum Meaning {
    Missing,
    /// Programs would read it as a number, but the notation of its table says otherwise or is unknown.
    Ambiguous,
    /// The value as programs write it.
    Plain(String),
}

pub(super) fn field(name: &str) -> Field {
    Field::new(name, DataType::Utf8, true).with_metadata([(CELLS_KEY.to_owned(), String::new())])
}

pub(super) fn is_field(field: &Field) -> bool {
    field.metadata().contains_key(CELLS_KEY)
}

pub(super) fn column<'a>(cells: impl Iterator<Item = Cell<'a>>) -> ArrayRef {
    let json = |cell: Cell<'_>| match meaning(cell) {
        _ if cell.is_stated_missing() => None,
        Some(meaning) => serde_json::to_string(&Readings { text: cell.raw(), meaning }).ok(),
        None => serde_json::to_string(cell.raw()).ok(),
    };
    Arc::new(cells.map(json).collect::<StringArray>())
}

fn meaning(cell: Cell<'_>) -> Option<Meaning> {
    if cell.is_missing() {
        return Some(Meaning::Missing);
    }
    let plain = match cell.number::<String>() {
        Ok(number) => number,
        Err(_) if cell.text().parse().is_ok_and(f64::is_finite) => return Some(Meaning::Ambiguous),
        Err(_) => iso_time(cell.value()).unwrap_or_else(|| cell.text().to_owned()),
    };
    (plain != cell.raw()).then_some(Meaning::Plain(plain))
}

fn iso_time(value: Value) -> Option<String> {
    match value {
        Value::Date(days) => Some(date32_to_datetime(days)?.date().to_string()),
        Value::Time { seconds, nanos, .. } => {
            let fraction = if nanos == 0 { String::new() } else { format!(".{nanos:09}") };
            Some(format!("{:?}{fraction}Z", timestamp_s_to_datetime(seconds)?))
        }
        _ => None,
    }
}
