//! Compares, adds and tells apart the values of fields.
//!
//! Events are JSON between steps, where a `Decimal`, a `datetime` and a `timedelta` are text. Text of those forms
//! therefore counts as what it spells. A result has a value as it came, so text stays text.

use std::cmp::Ordering;

use bigdecimal::{BigDecimal, ToPrimitive};
use mobula_connectors::iso_time;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::python::fields;

/// How far the last digit of a decimal may be from its point. A sum has all digits in between.
const SCALE_MAX: u64 = 1_000;

/// A value that can be compared. Numbers come first, then durations, times and other text.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Scalar {
    Whole(i64),
    Fraction(f64),
    Decimal(Decimal),
    /// It is in seconds.
    Duration(f64),
    /// It is in microseconds since 1970.
    Time(i64),
    Text(String),
}

/// A number in quotes, or a whole one beyond 64 bits.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct Decimal(BigDecimal);

/// The sum of some numbers. It is exact unless one of them is a float.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Sum(u64, i128, Option<f64>, Option<Box<(Decimal, IsQuoted)>>);

type IsQuoted = bool;

/// Returns a text that is the same for equal values of JSON, however they are spelled. As with the keys of actors, a whole
/// number equals the text of its digits.
pub(super) fn identity(json: &str) -> String {
    let json = if json == "-0.0" { "0" } else { json };
    fields::key(json).unwrap_or_else(|_| match serde_json::from_str(json) {
        Ok(Value::Null) => "(null)".to_owned(),
        Ok(mut value) if !may_be_rounded(&value) => {
            normalize(&mut value);
            value.to_string()
        }
        _ => json.to_owned(),
    })
}

impl Scalar {
    /// Returns `None` for null.
    pub(super) fn of(json: &str) -> Result<Option<Self>, String> {
        let scalar = match json.as_bytes().first() {
            Some(b'n') => return Ok(None),
            Some(b't') => Some(Self::Whole(1)),
            Some(b'f') => Some(Self::Whole(0)),
            Some(b'"') => serde_json::from_str(json).ok().map(Self::of_text),
            _ if json.contains(['.', 'e', 'E']) => json.parse().ok().map(Self::Fraction),
            _ => json.parse().map(Self::Whole).ok().or_else(|| decimal(json).map(Self::Decimal)),
        };
        scalar.map(Some).ok_or_else(|| format!("{json:.50} is neither a number nor text"))
    }

    fn of_text(text: String) -> Self {
        let is_dated = text.as_bytes().get(4) == Some(&b'-');
        let time = || Some(iso_time(&text)?.timestamp_micros());
        (decimal(&text).map(Self::Decimal))
            .or_else(|| is_dated.then(time)?.map(Self::Time))
            .or_else(|| iso_seconds(&text).map(Self::Duration))
            .unwrap_or(Self::Text(text))
    }

    fn as_float(&self) -> Option<f64> {
        match self {
            Self::Whole(number) => Some(*number as f64),
            Self::Fraction(number) => Some(*number),
            Self::Decimal(number) => number.0.to_f64(),
            _ => None,
        }
    }

    fn class(&self) -> u8 {
        match self {
            Self::Whole(_) | Self::Fraction(_) | Self::Decimal(_) => 0,
            Self::Duration(_) => 1,
            Self::Time(_) => 2,
            Self::Text(_) => 3,
        }
    }
}

impl Sum {
    /// Returns the sum of one value, unless that is no number.
    pub(super) fn of(json: &str) -> Option<Self> {
        Some(match Scalar::of(json).ok()?? {
            Scalar::Whole(number) => Self(1, number.into(), None, None),
            Scalar::Fraction(number) => Self(1, 0, Some(number), None),
            Scalar::Decimal(number) => {
                Self(1, 0, None, Some(Box::new((number, json.starts_with('"')))))
            }
            _ => return None,
        })
    }

    pub(super) fn add(&mut self, Self(count, whole, floats, decimals): &Self) {
        (self.0, self.1) = (self.0 + count, self.1 + whole);
        self.2 = self.2.iter().chain(floats).copied().reduce(|first, second| first + second);
        match (self.3.as_deref_mut(), decimals.as_deref()) {
            (Some((own, is_quoted)), Some(other)) => {
                own.0 += &other.0.0;
                *is_quoted |= other.1;
            }
            (None, _) => self.3.clone_from(decimals),
            (_, None) => {}
        }
    }

    /// Returns the JSON of the sum, unless it is too large for a float. That of decimals is in quotes, as they are.
    pub(super) fn total(&self) -> Option<String> {
        match (self.2, self.3.as_deref()) {
            (Some(_), _) => finite(self.as_float()),
            (None, None) => Some(self.1.to_string()),
            (None, Some((decimals, is_quoted))) => {
                let digits = (&decimals.0 + self.1).normalized().to_plain_string();
                Some(if *is_quoted { format!("\"{digits}\"") } else { digits })
            }
        }
    }

    /// Does the same for the mean, which is always a float.
    pub(super) fn mean(&self) -> Option<String> {
        finite(self.as_float() / self.0 as f64)
    }

    fn as_float(&self) -> f64 {
        let decimals = self.3.as_ref().map_or(Some(0.0), |it| it.0.0.to_f64());
        self.1 as f64 + self.2.unwrap_or(0.0) + decimals.unwrap_or(f64::NAN)
    }
}

impl PartialOrd for Scalar {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Whole(first), Self::Whole(second)) | (Self::Time(first), Self::Time(second)) => {
                first.partial_cmp(second)
            }
            (Self::Decimal(first), Self::Decimal(second)) => first.0.partial_cmp(&second.0),
            (Self::Decimal(first), Self::Whole(second)) => {
                first.0.partial_cmp(&BigDecimal::from(*second))
            }
            (Self::Whole(_), Self::Decimal(_)) => other.partial_cmp(self).map(Ordering::reverse),
            (Self::Duration(first), Self::Duration(second)) => first.partial_cmp(second),
            (Self::Text(first), Self::Text(second)) => first.partial_cmp(second),
            _ => (self.class(), self.as_float()).partial_cmp(&(other.class(), other.as_float())),
        }
    }
}

impl PartialEq for Scalar {
    fn eq(&self, other: &Self) -> bool {
        self.partial_cmp(other) == Some(Ordering::Equal)
    }
}

impl TryFrom<String> for Decimal {
    type Error = bigdecimal::ParseBigDecimalError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

impl From<Decimal> for String {
    fn from(number: Decimal) -> Self {
        number.0.to_plain_string()
    }
}

/// Reads a number as Python's `Decimal` writes it. Its exponent always has a sign, unlike the `12e4` of an id.
fn decimal(text: &str) -> Option<Decimal> {
    let (digits, exponent) = text.split_once('E').unwrap_or((text, "+0"));
    let is_number = digits.bytes().all(|it| it.is_ascii_digit() || b"-.".contains(&it));
    let number: BigDecimal =
        (is_number && exponent.starts_with(['+', '-'])).then(|| text.parse().ok())??;
    (number.fractional_digit_count().unsigned_abs() <= SCALE_MAX).then_some(Decimal(number))
}

/// Reads a duration in ISO 8601 without years and months, such as `-P1DT2.5S`.
fn iso_seconds(text: &str) -> Option<f64> {
    let (sign, text) = text.strip_prefix('-').map_or((1.0, text), |rest| (-1.0, rest));
    let parts = text.strip_prefix('P').filter(|parts| parts.len() > 1)?;
    let (date, time) = parts.split_once('T').unwrap_or((parts, ""));
    let date_units = [('W', 604_800.0), ('D', 86_400.0)];
    let time_units = [('H', 3_600.0), ('M', 60.0), ('S', 1.0)];
    let mut seconds = 0.0;
    for (mut rest, units) in [(date, &date_units[..]), (time, &time_units[..])] {
        for (letter, length) in units {
            if let Some((count, later)) = rest.split_once(*letter) {
                seconds += count.parse::<f64>().ok().filter(|it| it.is_finite())? * length;
                rest = later;
            }
        }
        rest.is_empty().then_some(())?;
    }
    Some(sign * seconds)
}

fn finite(number: f64) -> Option<String> {
    number.is_finite().then(|| Value::from(number).to_string())
}

/// Whether it has a float that may stand for a whole number beyond 64 bits, within a list or an object.
fn may_be_rounded(value: &Value) -> bool {
    let is_long =
        |it: &Value| it.is_f64() && it.as_f64().is_some_and(|it| it.abs().to_i64().is_none());
    let has_one = |it: &Value| is_long(it) || may_be_rounded(it);
    match value {
        Value::Array(items) => items.iter().any(has_one),
        Value::Object(fields) => fields.values().any(has_one),
        _ => false,
    }
}

/// Sorts the fields of objects, and writes floats without a fraction as whole numbers.
fn normalize(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::Object(fields) => {
            fields.sort_keys();
            fields.values_mut().for_each(normalize);
        }
        Value::Number(number) if number.is_f64() => {
            let whole = number.as_f64().filter(|it| it.fract() == 0.0).and_then(|it| it.to_i64());
            whole.into_iter().for_each(|whole| *number = whole.into());
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_in_the_order_of_what_they_spell() {
        let ascending = r#"-1.5 "-1" false "9.5" 25 "1E+2" 10000000000000000001 10000000000000000002
            "-PT1S" "PT9.000000S" "PT100S" "P1DT1S" "2024-01-01T11:00:00+02:00" "2024-01-01T10:00:00Z"
            "2024-01-01T10:00:00.7Z" "" "1.2.3" "12e4" "1E+9999" "P" "PT" "a""#;
        let values: Vec<_> =
            ascending.split_whitespace().map(|it| Scalar::of(it).unwrap()).collect();
        for (index, first) in values.iter().enumerate() {
            for (other, second) in values.iter().enumerate() {
                assert_eq!(first.partial_cmp(second), Some(index.cmp(&other)), "{index}, {other}");
            }
        }
    }

    #[test]
    fn a_sum_is_exact_unless_it_has_a_float() {
        for (numbers, total) in [
            (r#""0.1" "0.20" 1"#, r#""1.3""#),
            (r#""1E+2""#, r#""100""#),
            ("10000000000000000001 10000000000000000002", "20000000000000000003"),
            (r#"0.5 "1" 1"#, "2.5"),
        ] {
            let mut sum = Sum::default();
            numbers.split(' ').for_each(|json| sum.add(&Sum::of(json).unwrap()));
            let stored: Sum = rmp_serde::from_slice(&rmp_serde::to_vec(&sum).unwrap()).unwrap();
            assert_eq!(stored.total().unwrap(), total);
        }
    }

    #[test]
    fn equal_values_have_one_identity() {
        for (first, second) in [
            ("19.9", "19.90"),
            ("-0.0", "0.0"),
            ("20.00", r#""20""#),
            (r#"{"a":1,"b":[2.0]}"#, r#"{"b": [2], "a": 1}"#),
        ] {
            assert_eq!(identity(first), identity(second));
        }
        assert_ne!(identity("[100000000000000000001]"), identity("[100000000000000000002]"));
        assert_ne!(identity("null"), identity(r#""null""#));
    }
}
