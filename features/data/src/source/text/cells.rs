//! The types of CSV columns, and the conversion of their cells.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, BooleanArray, PrimitiveArray, PrimitiveBuilder, StringArray, StringBuilder,
};
use arrow::compute::cast;
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Date32Type, Float64Type, Int64Type, TimeUnit,
    TimestampMicrosecondType, TimestampNanosecondType,
};
use arrow::error::ArrowError;
use mobula_tables::limits::SEGMENT_BYTES;
use mobula_tables::{Cell, Value};

use crate::columns::EXACT_MAX;
use crate::rules::Rules;

/// So many cells show the size of a column of text.
const SAMPLE_CELLS: usize = 64;
const DAY_S: i64 = 86_400;
/// Nanoseconds in 64 bits reach from 1678 to 2262.
const NANOS_RANGE_S: i64 = i64::MAX / 1_000_000_000 - 1;

/// The kinds of value that a column has, as bits.
#[derive(Clone, Copy, Default)]
pub(super) struct Kinds(u16);

const BOOLEAN: u16 = 1;
const INTEGER: u16 = 1 << 1;
/// An integer that a float would round.
const LONG: u16 = 1 << 2;
const FLOAT: u16 = 1 << 3;
/// A number only beside other numbers, since "Infinity" is also a name.
const INFINITE: u16 = 1 << 4;
const DATE: u16 = 1 << 5;
const LOCAL: u16 = 1 << 6;
const ZONED: u16 = 1 << 7;
const NANOS: u16 = 1 << 8;
/// A time beyond the range of nanoseconds.
const FAR: u16 = 1 << 9;
const TEXT: u16 = 1 << 10;

impl Kinds {
    /// The kinds that a column of this type stands for.
    pub(super) fn of(kind: &DataType) -> Self {
        Self(match kind {
            DataType::Boolean => BOOLEAN,
            DataType::Int64 => INTEGER,
            DataType::Float64 => FLOAT,
            DataType::Date32 => DATE,
            DataType::Timestamp(_, zone) => zone.as_ref().map_or(LOCAL, |_| ZONED),
            _ => TEXT,
        })
    }

    pub(super) fn merge(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) fn add<'a>(&mut self, cells: impl Iterator<Item = Cell<'a>>) {
        let far = |seconds: i64| if seconds.abs() > NANOS_RANGE_S { FAR } else { 0 };
        for cell in cells {
            if self.0 & TEXT != 0 {
                return;
            }
            if self.includes(&cell) {
                continue;
            }
            self.0 |= match cell.value() {
                Value::Missing => 0,
                Value::Boolean(_) => BOOLEAN,
                Value::Integer(whole) if whole.unsigned_abs() <= EXACT_MAX => INTEGER,
                Value::Integer(_) => LONG,
                Value::Float(number) if number.is_finite() => FLOAT,
                Value::Float(_) => INFINITE,
                Value::Date(days) => DATE | far(i64::from(days) * DAY_S),
                Value::Time { seconds, nanos, has_zone } => {
                    let unit = if nanos % 1_000 == 0 { 0 } else { NANOS };
                    unit | far(seconds) | if has_zone { ZONED } else { LOCAL }
                }
                Value::Text => TEXT,
            };
        }
    }

    /// Whether the form of a cell shows that it cannot change the type. Beside floats, short integers do not.
    #[inline(always)]
    fn includes(self, cell: &Cell<'_>) -> bool {
        match () {
            () if self.0 & FLOAT != 0 => cell.is_short_number(),
            () if self.0 & INTEGER != 0 => cell.is_short_integer(),
            () => self.0 & DATE != 0 && cell.is_recent_date(),
        }
    }

    /// The narrowest type that holds them without loss.
    pub(super) fn data_type(self, rules: Rules) -> DataType {
        let bits = if rules < Rules::FORMAT_3 { self.0 & !NANOS } else { self.0 };
        let has = |kinds| bits & kinds != 0;
        let has_only = |kinds: u16| bits != 0 && !has(!kinds);
        let unit = if has(NANOS) { TimeUnit::Nanosecond } else { TimeUnit::Microsecond };
        match () {
            () if has(NANOS) && has(FAR) => DataType::Utf8,
            () if has(INFINITE) && (has_only(INFINITE) || rules < Rules::FORMAT_2) => {
                DataType::Utf8
            }
            () if has_only(BOOLEAN) => DataType::Boolean,
            () if has_only(INTEGER | LONG) => DataType::Int64,
            () if has_only(INTEGER | FLOAT | INFINITE) => DataType::Float64,
            () if has_only(DATE | FAR) => DataType::Date32,
            () if has_only(DATE | LOCAL | NANOS | FAR) => DataType::Timestamp(unit, None),
            () if has_only(ZONED | NANOS | FAR) => DataType::Timestamp(unit, Some("UTC".into())),
            () => DataType::Utf8,
        }
    }
}

/// Converts the cells of a column. Cells that do not fit its type become null.
pub(super) fn convert<'a>(
    cells: impl ExactSizeIterator<Item = Cell<'a>> + Clone,
    kind: &DataType,
    rules: Rules,
) -> Result<ArrayRef, ArrowError> {
    let is_utc = |zone: &Option<Arc<str>>| zone.as_deref().is_none_or(|it| it == "UTC");
    Ok(match kind {
        DataType::Utf8 => {
            let sample: usize = cells.clone().take(SAMPLE_CELLS).map(|cell| cell.raw().len()).sum();
            let bytes = (sample + sample / 4) * cells.len().div_ceil(SAMPLE_CELLS);
            let mut texts = StringBuilder::with_capacity(cells.len(), bytes.min(SEGMENT_BYTES));
            cells.for_each(|cell| {
                texts.append_option((!cell.is_stated_missing()).then(|| cell.raw()))
            });
            Arc::new(texts.finish())
        }
        DataType::LargeUtf8 | DataType::Utf8View => {
            cast(&convert(cells, &DataType::Utf8, rules)?, kind)?
        }
        DataType::Boolean => Arc::new(cells.map(boolean).collect::<BooleanArray>()),
        DataType::Int64 => Arc::new(numbers::<Int64Type>(cells, integer)),
        DataType::Float64 => Arc::new(numbers::<Float64Type>(cells, float)),
        DataType::Date32 => Arc::new(numbers::<Date32Type>(cells, date)),
        DataType::Timestamp(TimeUnit::Microsecond, zone) if rules < Rules::FORMAT_3 => {
            let rounded = |cell: Cell<'_>| Some((cell.time().ok()?.unix_s() * 1e6).round() as i64);
            Arc::new(
                numbers::<TimestampMicrosecondType>(cells, rounded).with_timezone_opt(zone.clone()),
            )
        }
        DataType::Timestamp(TimeUnit::Microsecond, zone) if is_utc(zone) => {
            let times = numbers::<TimestampMicrosecondType>(cells, |cell| time(cell, 1_000));
            Arc::new(times.with_timezone_opt(zone.clone()))
        }
        DataType::Timestamp(TimeUnit::Nanosecond, zone) if is_utc(zone) => {
            let times = numbers::<TimestampNanosecondType>(cells, |cell| time(cell, 1));
            Arc::new(times.with_timezone_opt(zone.clone()))
        }
        other => {
            let text = |cell: Cell<'_>| match cell.number::<String>() {
                _ if cell.is_missing() => None,
                Ok(number) if other.is_numeric() => Some(number),
                // It may mean two numbers.
                Err(_) if other.is_numeric() && cell.value() == Value::Text => None,
                _ => Some(cell.text().to_owned()),
            };
            cast(&cells.map(text).collect::<StringArray>(), other)?
        }
    })
}

/// The indexes of the cells that [`convert`] has turned into null although they are not missing.
pub(super) fn unfit<'a>(
    cells: impl Iterator<Item = Cell<'a>>,
    converted: &dyn Array,
) -> impl Iterator<Item = (usize, Cell<'a>)> {
    let nulls = converted.logical_nulls();
    cells.enumerate().filter(move |(at, cell)| {
        nulls.as_ref().is_some_and(|nulls| nulls.is_null(*at)) && !cell.is_missing()
    })
}

fn numbers<'a, T: ArrowPrimitiveType>(
    cells: impl ExactSizeIterator<Item = Cell<'a>>,
    read: impl Fn(Cell<'a>) -> Option<T::Native>,
) -> PrimitiveArray<T> {
    let mut values = PrimitiveBuilder::<T>::with_capacity(cells.len());
    cells.for_each(|cell| values.append_option(read(cell)));
    values.finish()
}

fn boolean(cell: Cell<'_>) -> Option<bool> {
    match cell.value() {
        Value::Boolean(value) => Some(value),
        Value::Integer(digit @ (0 | 1)) => Some(digit == 1),
        _ => None,
    }
}

/// Text such as `007` is read only in a column whose type is stated.
#[inline(always)]
fn integer(cell: Cell<'_>) -> Option<i64> {
    match cell.value() {
        Value::Integer(whole) => Some(whole),
        Value::Text => cell.number().ok(),
        _ => None,
    }
}

#[inline(always)]
fn float(cell: Cell<'_>) -> Option<f64> {
    match cell.value() {
        Value::Float(number) => Some(number),
        Value::Integer(0) if cell.text().starts_with('-') => Some(-0.0),
        Value::Integer(whole) => Some(whole as f64),
        Value::Text => cell.number().ok(),
        _ => None,
    }
}

#[inline(always)]
fn date(cell: Cell<'_>) -> Option<i32> {
    match cell.value() {
        Value::Date(days) => Some(days),
        Value::Time { seconds, nanos: 0, has_zone: false } if seconds % DAY_S == 0 => {
            Some((seconds / DAY_S) as i32)
        }
        _ => None,
    }
}

/// The time in units of so many nanoseconds.
fn time(cell: Cell<'_>, unit: u32) -> Option<i64> {
    let (seconds, nanos) = match cell.value() {
        Value::Date(days) => (i64::from(days) * DAY_S, 0),
        Value::Time { seconds, nanos, .. } => (seconds, nanos),
        Value::Integer(_) | Value::Float(_) => cell.time().ok()?.exact(),
        _ => return None,
    };
    seconds.checked_mul(i64::from(1_000_000_000 / unit))?.checked_add(i64::from(nanos / unit))
}
