//! Parquet and CSV files, whose rows are JSON objects to a stream.

mod columns;
pub(crate) mod parquet;
mod places;
mod rows;
mod source;

use mobula_data::arrow::datatypes::{DataType, TimeUnit};

pub use self::source::TableInput;

/// Columns whose types the user has stated.
pub(crate) type Types = Vec<(String, DataType)>;

/// Parses the option `types`, as in `card:text,amount:float`.
pub(crate) fn parse_types(list: &str) -> Result<Types, String> {
    let parse = |entry: &str| {
        let (column, kind) = entry.rsplit_once(':').unwrap_or_default();
        let kind = match kind.trim() {
            "text" => DataType::Utf8,
            "integer" => DataType::Int64,
            "float" => DataType::Float64,
            "boolean" => DataType::Boolean,
            "timestamp" => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
            "date" => DataType::Date32,
            _ => {
                return Err(format!(
                    "the option `types` has {entry:?}: write COLUMN:TYPE with text, integer, float, boolean, timestamp or date"
                ));
            }
        };
        Ok((column.trim().to_owned(), kind))
    };
    list.split(',').map(parse).collect()
}
