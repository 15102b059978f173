//! Finds the type for some JSON values, and makes a column of them.
//!
//! Arrow's own reader would cut fractions off and round long integers. Here a value fits or is an error.

use std::borrow::Cow;
use std::sync::Arc;

use mobula_actors::Fault;
use mobula_data::arrow::array::timezone::Tz;
use mobula_data::arrow::array::{
    ArrayRef, BooleanArray, Date32Array, Float64Array, Int64Array, ListArray, NullArray,
    StringArray, StructArray, TimestampMicrosecondArray, UInt64Array,
};
use mobula_data::arrow::buffer::OffsetBuffer;
use mobula_data::arrow::compute::kernels::cast_utils::string_to_datetime;
use mobula_data::arrow::datatypes::{DataType, Field, FieldRef, Fields};
use serde_json::value::RawValue;

use crate::fields::{Text, fields};

/// An object with more keys is a map rather than a record.
const FIELDS_MAX: usize = 4_096;
/// Readers of Parquet refuse much deeper types.
const DEPTH_MAX: usize = 24;
/// A float holds all integers with fewer digits.
const LONG_DIGITS: usize = 16;
const NULL: &str = "null";
const DAY_US: i64 = 86_400_000_000;

/// The narrowest type for the values so far.
#[derive(Clone, Debug)]
pub(super) enum Kind {
    Plain(DataType),
    Number(Number),
    /// The user has chosen it, so it never changes.
    Stated(DataType),
    List(Box<Self>),
    Object(Vec<(String, Self)>),
}

#[derive(Clone, Debug)]
pub(super) struct Number {
    kind: DataType,
    has_negative: bool,
    /// Whether there is an integer that a float would round.
    has_long: bool,
}

impl Kind {
    const UNKNOWN: Self = Self::Plain(DataType::Null);

    pub(super) fn of(kind: &DataType) -> Self {
        let member = |field: &FieldRef| (field.name().clone(), Self::of(field.data_type()));
        match kind {
            DataType::List(item) => Self::List(Self::of(item.data_type()).into()),
            DataType::Struct(fields) => Self::Object(fields.iter().map(member).collect()),
            DataType::Int64 | DataType::UInt64 | DataType::Float64 => {
                Self::Number(Number { kind: kind.clone(), has_negative: false, has_long: false })
            }
            plain => Self::Plain(plain.clone()),
        }
    }

    pub(super) fn data_type(&self) -> DataType {
        let field = |(name, kind): &(String, Self)| Field::new(name, kind.data_type(), true);
        match self {
            Self::Plain(kind) | Self::Stated(kind) | Self::Number(Number { kind, .. }) => {
                kind.clone()
            }
            Self::List(item) => DataType::new_list(item.data_type(), true),
            // Parquet has no type for an object without fields.
            Self::Object(members) if members.is_empty() => DataType::Null,
            Self::Object(members) => DataType::Struct(members.iter().map(field).collect()),
        }
    }

    /// Makes room for a further value, or fails if no type holds it together with the earlier ones.
    pub(super) fn widen(&mut self, json: &str, depth: usize) -> Result<(), Fault> {
        use DataType::{Date32, Null, Timestamp};
        if depth > DEPTH_MAX {
            return Err(Fault::new(format!("it is nested more than {DEPTH_MAX} levels deep")));
        }
        match (&mut *self, Self::outermost(json)) {
            (_, Self::Plain(Null)) => {}
            (Self::Stated(kind) | Self::Plain(kind @ (Date32 | Timestamp(..))), _)
                if fits(json, kind) => {}
            // Parquet cannot hold half of a surrogate pair, which JSON has an escape for.
            (_, Self::Plain(DataType::Utf8)) if json.contains("\\u") && text(json).is_none() => {
                return Err(unfit(json, &DataType::Utf8));
            }
            (Self::Plain(known), Self::Plain(found)) if *known == found => {}
            (Self::Number(known), Self::Number(found)) => known.widen(json, found.kind)?,
            (Self::Plain(Null), found) => {
                *self = found;
                self.widen(json, depth)?;
            }
            (Self::List(item), Self::List(_)) => {
                items(json)?.iter().try_for_each(|it| item.widen(it.get(), depth + 1))?;
            }
            (Self::Object(members), Self::Object(_)) => widen_members(members, json, depth + 1)?,
            _ => return Err(unfit(json, &self.data_type())),
        }
        Ok(())
    }

    /// Returns the kind of a value without that of its parts.
    fn outermost(json: &str) -> Self {
        match json.as_bytes().first() {
            Some(b'n') => Self::UNKNOWN,
            Some(b'[') => Self::List(Self::UNKNOWN.into()),
            Some(b'{') => Self::Object(Vec::new()),
            Some(b'"') => Self::Plain(DataType::Utf8),
            Some(b't' | b'f') => Self::Plain(DataType::Boolean),
            _ if json.parse::<i64>().is_ok() => Self::of(&DataType::Int64),
            _ if json.parse::<u64>().is_ok() => Self::of(&DataType::UInt64),
            _ => Self::of(&DataType::Float64),
        }
    }
}

impl Number {
    fn widen(&mut self, json: &str, found: DataType) -> Result<(), Fault> {
        self.has_negative |= json.starts_with('-');
        self.has_long |= json.len() >= LONG_DIGITS && float(json).is_none();
        let wider = match (&self.kind, found) {
            (DataType::Float64, _) | (_, DataType::Int64) => self.kind.clone(),
            (_, found) => found,
        };
        match wider {
            DataType::Float64 if self.has_long => return Err(unfit(json, &self.kind)),
            DataType::UInt64 if self.has_negative => return Err(unfit(json, &self.kind)),
            _ => self.kind = wider,
        }
        Ok(())
    }
}

/// Whether a column of a type that never widens takes a value.
fn fits(json: &str, kind: &DataType) -> bool {
    match kind {
        DataType::Boolean => json.parse::<bool>().is_ok(),
        DataType::Int64 => integer(json).is_some(),
        DataType::Float64 => float(json).is_some(),
        DataType::Timestamp(..) => micros(json).is_some(),
        DataType::Date32 => days(json).is_some(),
        _ => text(json).is_some(),
    }
}

/// Makes a column of values for which the type has been widened.
fn column(kind: &DataType, values: &[&str]) -> Result<ArrayRef, Fault> {
    let valid = || Some(values.iter().map(|json| *json != NULL).collect());
    Ok(match kind {
        DataType::Null => Arc::new(NullArray::new(values.len())),
        DataType::Boolean => {
            Arc::new(parsed::<BooleanArray, bool>(kind, values, |it| it.parse().ok())?)
        }
        DataType::Int64 => Arc::new(parsed::<Int64Array, _>(kind, values, integer)?),
        DataType::UInt64 => {
            Arc::new(parsed::<UInt64Array, u64>(kind, values, |it| it.parse().ok())?)
        }
        DataType::Float64 => Arc::new(parsed::<Float64Array, _>(kind, values, float)?),
        DataType::Timestamp(_, zone) => {
            let times: TimestampMicrosecondArray = parsed(kind, values, micros)?;
            Arc::new(times.with_timezone_opt(zone.clone()))
        }
        DataType::Date32 => Arc::new(parsed::<Date32Array, _>(kind, values, days)?),
        DataType::List(item) => {
            let lists = values.iter().map(|it| items(it)).collect::<Result<Vec<_>, _>>()?;
            let offsets = OffsetBuffer::from_lengths(lists.iter().map(Vec::len));
            let all: Vec<_> = lists.iter().flatten().map(|it| it.get()).collect();
            let all = column(item.data_type(), &all)?;
            Arc::new(ListArray::try_new(item.clone(), offsets, all, valid())?)
        }
        DataType::Struct(members) => {
            Arc::new(StructArray::try_new(members.clone(), columns(members, values)?, valid())?)
        }
        _ => Arc::new(parsed::<StringArray, _>(kind, values, text)?),
    })
}

/// Makes a column of each member of some objects.
pub(super) fn columns(members: &Fields, objects: &[&str]) -> Result<Vec<ArrayRef>, Fault> {
    let mut cells = vec![vec![NULL; objects.len()]; members.len()];
    for (row, object) in objects.iter().enumerate().filter(|(_, it)| **it != NULL) {
        let mut next = 0;
        for (name, value) in fields(object)? {
            let index = find(members, next, |it| *it.name() == name);
            let index = index.ok_or_else(|| Fault::new(format!("there is no column `{name}`")))?;
            (cells[index][row], next) = (value, index + 1);
        }
    }
    let convert = |(field, cells): (&FieldRef, Vec<_>)| {
        column(field.data_type(), &cells).map_err(|fault| within(field.name(), &fault))
    };
    members.iter().zip(cells).map(convert).collect()
}

fn widen_members(members: &mut Vec<(String, Kind)>, json: &str, depth: usize) -> Result<(), Fault> {
    let mut next = 0;
    for (name, value) in fields(json)? {
        let index = find(members, next, |it| it.0 == name).unwrap_or(members.len());
        if index == FIELDS_MAX {
            return Err(Fault::new(format!("there are more than {FIELDS_MAX} different keys")));
        } else if index == members.len() {
            members.push((name.to_string(), Kind::UNKNOWN));
        }
        members[index].1.widen(value, depth).map_err(|fault| within(&name, &fault))?;
        next = index + 1;
    }
    Ok(())
}

/// Most objects have their keys in the same order, so the search begins after the last match.
fn find<T>(members: &[T], from: usize, matches: impl Fn(&T) -> bool) -> Option<usize> {
    (from..members.len()).chain(0..from).find(|index| matches(&members[*index]))
}

fn parsed<'a, A: FromIterator<Option<T>>, T>(
    kind: &DataType,
    values: &[&'a str],
    parse: impl Fn(&'a str) -> Option<T>,
) -> Result<A, Fault> {
    let cell = |json: &&'a str| {
        (*json != NULL).then(|| parse(json).ok_or_else(|| unfit(json, kind))).transpose()
    };
    // Arrow needs to know the length in advance.
    Ok(values.iter().map(cell).collect::<Result<Vec<_>, _>>()?.into_iter().collect())
}

fn items(list: &str) -> serde_json::Result<Vec<&RawValue>> {
    serde_json::from_str(list).map(Option::unwrap_or_default)
}

/// Takes a string as it is, and any other value as JSON.
fn text(json: &str) -> Option<Cow<'_, str>> {
    match json.starts_with('"') {
        true => serde_json::from_str(json).map(|Text(text)| text).ok(),
        false => Some(json.into()),
    }
}

fn integer(json: &str) -> Option<i64> {
    json.trim_suffix(".0").parse().ok()
}

/// Reads Unix milliseconds, or a time in ISO 8601, which is in UTC unless it has an offset.
fn micros(json: &str) -> Option<i64> {
    let Ok(Text(text)) = serde_json::from_str(json) else {
        return integer(json)?.checked_mul(1_000);
    };
    let utc: Tz = "+00:00".parse().ok()?;
    Some(string_to_datetime(&utc, &text).ok()?.timestamp_micros())
}

/// Refuses a time of day, which would be lost.
fn days(json: &str) -> Option<i32> {
    micros(json).filter(|it| it % DAY_US == 0).and_then(|it| (it / DAY_US).try_into().ok())
}

/// Refuses an integer that would be rounded.
fn float(json: &str) -> Option<f64> {
    let number: f64 = json.parse().ok()?;
    let is_exact = json.len() < LONG_DIGITS
        || json.contains(['.', 'e', 'E'])
        || format!("{number:.0}") == json;
    is_exact.then_some(number)
}

fn unfit(json: &str, kind: &DataType) -> Fault {
    Fault::new(format!("the value {json:.100} does not fit the type {kind}"))
}

fn within(name: &str, fault: &Fault) -> Fault {
    Fault::new(format!("in `{name}`, {fault}"))
}
