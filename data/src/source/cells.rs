//! The types of CSV columns, and the conversion of their cells.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, BooleanBuilder, Date32Builder, Float64Builder, Int64Builder, StringBuilder,
    TimestampMicrosecondBuilder,
};
use arrow::datatypes::{DataType, TimeUnit};
use mobula_tables::{Cell, TableError, Time};

use crate::rules::Rules;

const DAY_S: f64 = 86_400.0;
/// Larger whole numbers lose digits as floats.
pub(super) const EXACT_MAX: u64 = 1 << 53;

/// The narrowest type that holds some cells without loss.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Missing,
    Boolean,
    /// A number only beside other numbers, since "Infinity" is also a name.
    Infinite,
    Integer,
    LongInteger,
    Float,
    Date,
    LocalTime,
    ZonedTime,
    Text,
}

impl Kind {
    pub(super) fn of(cell: &Cell<'_>, rules: Rules) -> Self {
        if cell.is_missing() {
            return Self::Missing;
        }
        if ["true", "false"].iter().any(|word| cell.text().eq_ignore_ascii_case(word)) {
            return Self::Boolean;
        }
        if rules >= Rules::FORMAT_2 && infinity(cell).is_some() {
            return Self::Infinite;
        }
        if let Ok(number) = cell.number::<f64>() {
            return Self::of_number(cell, number);
        }
        match cell.time() {
            Ok(time) if !time.is_zone_assumed() => Self::ZonedTime,
            Ok(time) if time.unix_s() % DAY_S == 0.0 && !cell.text().contains(':') => Self::Date,
            Ok(_) => Self::LocalTime,
            Err(_) => Self::Text,
        }
    }

    /// Postal codes, phone numbers and very long identifiers stay text.
    fn of_number(cell: &Cell<'_>, number: f64) -> Self {
        let text = cell.text();
        if matches!(text.as_bytes(), [b'0', b'0'..=b'9', ..]) || !number.is_finite() {
            return Self::Text;
        }
        match cell.number::<i64>() {
            Ok(_) if text.starts_with('+') => Self::Text,
            Ok(whole) if whole.unsigned_abs() <= EXACT_MAX => Self::Integer,
            Ok(_) => Self::LongInteger,
            Err(_) if text.contains(['.', ',', 'e', 'E']) => Self::Float,
            Err(_) => Self::Text,
        }
    }

    pub(super) fn merge(self, other: Self) -> Self {
        match (self.min(other), self.max(other)) {
            (narrow, wide) if narrow == wide => wide,
            (Self::Date | Self::LocalTime, Self::ZonedTime) => Self::Text,
            (Self::Missing | Self::Date | Self::LocalTime, wide) => wide,
            (Self::Infinite, Self::Integer | Self::Float) => Self::Float,
            (Self::Integer, wide @ (Self::LongInteger | Self::Float)) => wide,
            _ => Self::Text,
        }
    }

    pub(super) fn data_type(self) -> DataType {
        match self {
            Self::Boolean => DataType::Boolean,
            Self::Integer | Self::LongInteger => DataType::Int64,
            Self::Float => DataType::Float64,
            Self::Date => DataType::Date32,
            Self::LocalTime => DataType::Timestamp(TimeUnit::Microsecond, None),
            Self::ZonedTime => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
            Self::Missing | Self::Infinite | Self::Text => DataType::Utf8,
        }
    }
}

/// Reads `inf`, `-Infinity` and the like.
fn infinity(cell: &Cell<'_>) -> Option<f64> {
    let text = cell.text();
    text.ends_with(['f', 'F', 'y', 'Y']).then(|| text.parse().ok()).flatten()
}

pub(super) enum Builder {
    Boolean(BooleanBuilder),
    Integer(Int64Builder),
    Float(Float64Builder),
    Date(Date32Builder),
    Time(TimestampMicrosecondBuilder),
    Text(StringBuilder),
}

impl Builder {
    pub(super) fn new(kind: &DataType) -> Self {
        match kind {
            DataType::Boolean => Self::Boolean(BooleanBuilder::new()),
            DataType::Int64 => Self::Integer(Int64Builder::new()),
            DataType::Float64 => Self::Float(Float64Builder::new()),
            DataType::Date32 => Self::Date(Date32Builder::new()),
            DataType::Timestamp(..) => {
                Self::Time(TimestampMicrosecondBuilder::new().with_data_type(kind.clone()))
            }
            _ => Self::Text(StringBuilder::new()),
        }
    }

    pub(super) fn append(&mut self, cell: &Cell<'_>) -> Result<(), TableError> {
        let value = (!cell.is_missing()).then_some(cell);
        let seconds = || value.map(|cell| cell.time().map(Time::unix_s)).transpose();
        match self {
            Self::Boolean(to) => {
                to.append_option(value.map(|it| it.text().eq_ignore_ascii_case("true")))
            }
            Self::Integer(to) => to.append_option(value.map(Cell::number).transpose()?),
            Self::Float(to) => {
                let number = |cell: &Cell<'_>| infinity(cell).map_or_else(|| cell.number(), Ok);
                to.append_option(value.map(number).transpose()?);
            }
            Self::Date(to) => to.append_option(seconds()?.map(|it| (it / DAY_S) as i32)),
            Self::Time(to) => to.append_option(seconds()?.map(|it| (it * 1e6).round() as i64)),
            Self::Text(to) => to.append_value(cell.raw()),
        }
        Ok(())
    }

    pub(super) fn finish(&mut self) -> ArrayRef {
        match self {
            Self::Boolean(values) => Arc::new(values.finish()),
            Self::Integer(values) => Arc::new(values.finish()),
            Self::Float(values) => Arc::new(values.finish()),
            Self::Date(values) => Arc::new(values.finish()),
            Self::Time(values) => Arc::new(values.finish()),
            Self::Text(values) => Arc::new(values.finish()),
        }
    }
}
