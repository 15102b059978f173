//! A value of a record, and its conversions. Each gives the same value for all usual forms, or refuses.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};
use chrono::{DateTime, Datelike, NaiveTime, SecondsFormat, Utc};
use mobula_connectors::{LIKELY_SECONDS, fields, iso_time};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::Misfit;

const DEPTH_MAX: usize = 64;
/// A number with a larger exponent is not written out.
const EXPONENT_MAX: usize = 400;
const MILLI_NS: i128 = 1_000_000;

#[derive(Clone)]
pub(super) struct Value<'a> {
    text: Cow<'a, str>,
    form: Form,
    depth: usize,
}

/// How the text is to be understood. The last three are cells of CSV, as
/// `features/data/src/source/text/undecided.rs` writes them.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Form {
    /// Any JSON but a string.
    Json,
    Text,
    Missing,
    Ambiguous,
    Plain(String),
}

#[derive(Deserialize)]
struct Cell {
    #[serde(rename = "$text")]
    text: String,
    #[serde(rename = "$means")]
    form: Form,
}

#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> Value<'a> {
    /// Takes valid JSON.
    pub(super) fn record(json: &'a str) -> Result<Self, Misfit> {
        Self::of(json, 0)
    }

    pub(super) fn key(name: &'a str) -> Self {
        Self { text: name.into(), form: Form::Text, depth: DEPTH_MAX }
    }

    fn of(json: &'a str, depth: usize) -> Result<Self, Misfit> {
        if depth > DEPTH_MAX {
            return Err(Misfit::new(format!("it is nested more than {DEPTH_MAX} levels deep")));
        }
        let invalid = |_| Misfit::new(format!("{json:.50} is no valid text"));
        let (text, form) = if json.starts_with('"') {
            (serde_json::from_str::<Text<'_>>(json).map_err(invalid)?.0, Form::Text)
        } else if json.starts_with(r#"{"$text":"#)
            && let Ok(Cell { text, form }) = serde_json::from_str(json)
        {
            (text.into(), form)
        } else {
            (json.into(), Form::Json)
        };
        Ok(Self { text, form, depth })
    }
}

impl Value<'_> {
    pub(super) fn is_null(&self) -> bool {
        self.json() == Some("null")
    }

    /// Whether it is an empty cell or one such as `NA`, which is missing unless it is text.
    pub(super) fn may_be_missing(&self) -> bool {
        matches!(self.form, Form::Missing)
    }

    pub(super) fn is_empty_cell(&self) -> bool {
        self.may_be_missing() && self.text.is_empty()
    }

    /// Returns the JSON of anything but a string or a cell.
    pub(super) fn json(&self) -> Option<&str> {
        matches!(self.form, Form::Json).then_some(&self.text)
    }

    /// A number keeps the digits with which it is written.
    pub(super) fn text(&self) -> Result<&str, Misfit> {
        match self.json() {
            Some(json) if json.starts_with(['n', '[', '{']) => Err(self.unfit("text")),
            _ => Ok(&self.text),
        }
    }

    pub(super) fn boolean(&self) -> Result<bool, Misfit> {
        match self.plain()?.to_ascii_lowercase().as_str() {
            "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(self.unfit("boolean")),
        }
    }

    /// A time becomes Unix milliseconds.
    pub(super) fn integer(&self) -> Result<i128, Misfit> {
        let plain = self.plain()?;
        let written_out = || written_out(plain)?.parse().ok();
        let millis = || iso_time(plain).map(|time| time.timestamp_millis().into());
        plain
            .parse()
            .ok()
            .or_else(written_out)
            .or_else(millis)
            .ok_or_else(|| self.unfit("whole number"))
    }

    pub(super) fn float(&self) -> Result<f64, Misfit> {
        let plain = self.plain()?;
        let number = plain.parse().ok().filter(|it: &f64| it.is_finite());
        let millis = || iso_time(plain).map(|time| time.timestamp_millis() as f64);
        number.or_else(millis).ok_or_else(|| self.unfit("finite number"))
    }

    /// Returns all its digits. Tables pad a fraction with zeros, so these zeros are left out.
    pub(super) fn decimal(&self) -> Result<String, Misfit> {
        written_out(self.plain()?).ok_or_else(|| self.unfit("decimal number"))
    }

    /// Takes Base64, hexadecimal digits after `\x`, or an array of numbers.
    pub(super) fn bytes(&self) -> Result<Vec<u8>, Misfit> {
        let text = self.text.trim();
        let bytes = if text.starts_with('[') || self.json().is_some() {
            serde_json::from_str(text).ok()
        } else if let Some(digits) = text.strip_prefix("\\x") {
            let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
            (0..digits.len()).step_by(2).map(byte).collect()
        } else {
            BASE64_STANDARD.decode(text).or_else(|_| BASE64_STANDARD_NO_PAD.decode(text)).ok()
        };
        bytes.filter(|_| !self.may_be_missing()).ok_or_else(|| self.unfit("bytes in Base64"))
    }

    /// Takes ISO 8601 or Unix milliseconds. Parquet keeps no offset, so the result has none either.
    pub(super) fn time(&self) -> Result<DateTime<Utc>, Misfit> {
        let time = match self.duration_ns() {
            Ok(nanos)
                if (nanos / MILLI_NS).try_into().is_ok_and(|it| LIKELY_SECONDS.contains(&it)) =>
            {
                let remedy = "declare a number for it, since a time is in milliseconds";
                return Err(Misfit::new(format!("{self} looks like seconds: {remedy}")));
            }
            Ok(nanos) => i64::try_from(nanos.div_euclid(1_000_000_000)).ok().and_then(|seconds| {
                DateTime::from_timestamp(seconds, nanos.rem_euclid(1_000_000_000) as u32)
            }),
            Err(_) => iso_time(self.plain()?).map(|time| time.to_utc()),
        };
        let time = time.filter(|time| (1..=9_999).contains(&time.year()));
        time.ok_or_else(|| self.unfit("time in ISO 8601 or in milliseconds since 1970"))
    }

    /// Returns the time as in `2025-03-01T12:00:00Z`.
    pub(super) fn time_text(&self, digits: SecondsFormat) -> Result<String, Misfit> {
        Ok(self.time()?.to_rfc3339_opts(digits, true))
    }

    /// Returns the date as in `2025-03-01`. It refuses a time other than midnight.
    pub(super) fn date_text(&self) -> Result<String, Misfit> {
        let midnight = self.time().ok().filter(|time| time.time() == NaiveTime::MIN);
        midnight.map(|time| time.date_naive().to_string()).ok_or_else(|| self.unfit("date"))
    }

    /// Takes milliseconds, which may have a fraction.
    pub(super) fn duration_ns(&self) -> Result<i128, Misfit> {
        let nanos = written_out(self.plain()?).and_then(|digits| {
            let (whole, fraction) = digits.split_once('.').unwrap_or((&digits, ""));
            format!("{whole}{fraction:0<6.6}").parse().ok()
        });
        nanos.ok_or_else(|| self.unfit("number of milliseconds"))
    }

    /// Takes an array, or a text that has one, as a cell of CSV does.
    pub(super) fn items(&self) -> Result<Vec<Value<'_>>, Misfit> {
        let items: Vec<&RawValue> =
            serde_json::from_str(&self.text).map_err(|_| self.unfit("list"))?;
        items.into_iter().map(|item| Value::of(item.get(), self.depth + 1)).collect()
    }

    /// Takes an object, or a text that has one.
    pub(super) fn members(&self) -> Result<Vec<(Cow<'_, str>, Value<'_>)>, Misfit> {
        let members = fields(&self.text);
        let member = |(name, json)| match Value::of(json, self.depth + 1) {
            Ok(value) => Ok((name, value)),
            Err(misfit) => Err(misfit.within(name)),
        };
        members.map_err(|_| self.unfit("object"))?.into_iter().map(member).collect()
    }

    /// Returns the value as programs write it.
    fn plain(&self) -> Result<&str, Misfit> {
        match &self.form {
            Form::Plain(plain) => Ok(plain),
            Form::Ambiguous => Err(Misfit::new(format!(
                "{self} does not clearly fit the notation of its table: set the option `decimal`"
            ))),
            Form::Json | Form::Text | Form::Missing => Ok(self.text.trim()),
        }
    }

    fn unfit(&self, wanted: &str) -> Misfit {
        match self.is_null() || self.is_empty_cell() {
            true => Misfit::missing(),
            false => Misfit::new(format!("{self} is no {wanted}")),
        }
    }
}

impl fmt::Display for Value<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quote = if self.json().is_some() { "" } else { "\"" };
        write!(f, "{quote}{:.50}{quote}", self.text)
    }
}

/// Writes a number without an exponent and without zeros that mean nothing.
fn written_out(number: &str) -> Option<String> {
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let exponent = exponent.parse().ok().filter(|it: &isize| it.unsigned_abs() <= EXPONENT_MAX)?;
    let unsigned = mantissa.trim_prefix(['-', '+']);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let digits = [whole, fraction].concat();
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let zeros = "0".repeat(exponent.unsigned_abs());
    let padded = [zeros.as_str(), &digits, &zeros].concat();
    let (whole, fraction) =
        padded.split_at((zeros.len() + whole.len()).checked_add_signed(exponent)?);
    let sign = if mantissa.starts_with('-') { "-" } else { "" };
    Some(match (whole.trim_start_matches('0'), fraction.trim_end_matches('0')) {
        ("", "") => "0".into(),
        (whole, "") => format!("{sign}{whole}"),
        (whole, fraction) => format!("{sign}{whole:0>1}.{fraction}"),
    })
}
