//! The spellings under which the key of an event finds the row of a table.
//!
//! A key matches first as it is written, and then by the number, the time or the UUID that it stands for.

use mobula_connectors::iso_time;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::scalars::identity;
use crate::define::{Key, compound_key};

/// A cell of CSV that is not read as text. `features/data/src/source/text/csv.rs` writes it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Cell<'a> {
    #[serde(rename = "$written", borrow)]
    written: &'a RawValue,
    #[serde(rename = "$value", borrow)]
    value: &'a RawValue,
}

/// Returns the spellings of the key with these parts, the closest first. A null in any part leaves none.
pub(super) fn of_key(parts: &[&str], of_part: fn(&str) -> Vec<String>) -> Vec<String> {
    match parts {
        [] => vec![().text()],
        [part] => of_part(part),
        [first, rest @ ..] => {
            let escaped = |part| of_part(part).into_iter().map(|it| compound_key([it]));
            rest.iter().fold(escaped(first).collect(), |starts, part| {
                let extended = |start| escaped(part).map(move |end| format!("{start}/{end}"));
                starts.iter().flat_map(extended).collect()
            })
        }
    }
}

/// Text in an event may be a decimal, whose zeros at the end do not count if the table has a number.
pub(super) fn in_event(json: &str) -> Vec<String> {
    let mut all = spellings(as_written(json), json);
    all.extend(json.strip_prefix('"').and_then(|text| as_decimal(text.trim_end_matches('"'))));
    all
}

/// A cell of CSV may be a code such as `1.10`, so it does not count as a decimal.
pub(super) fn in_row(json: &str) -> Vec<String> {
    match json.starts_with('{').then(|| serde_json::from_str(json)) {
        Some(Ok(Cell { written, value })) => {
            spellings(as_written(written.get()).trim().to_owned(), value.get())
        }
        _ => spellings(as_written(json), json).into_iter().chain(as_decimal(json)).collect(),
    }
}

fn as_written(json: &str) -> String {
    if json.starts_with('"') { identity(json) } else { json.to_owned() }
}

/// Takes what is written, and the JSON of the value as which that is read.
fn spellings(text: String, value: &str) -> Vec<String> {
    if value == "null" {
        return Vec::new();
    }
    let meaning = as_time(&text).or_else(|| as_uuid(&text));
    let mut all = vec![text];
    for other in meaning.into_iter().chain([identity(value)]) {
        all.extend((!all.contains(&other)).then_some(other));
    }
    all
}

/// Returns milliseconds since 1970, as Parquet gives them, and any nanoseconds beyond those.
fn as_time(text: &str) -> Option<String> {
    let is_dated = matches!(text.as_bytes(), [_, _, _, _, b'-', _, _, b'-', ..]);
    let time = is_dated.then(|| iso_time(text))??;
    Some(match time.timestamp_subsec_nanos() % 1_000_000 {
        0 => time.timestamp_millis().to_string(),
        nanos => format!("{} ms {nanos} ns", time.timestamp_millis()),
    })
}

/// Parquet gives a UUID without its hyphens.
fn as_uuid(text: &str) -> Option<String> {
    let digits = matches!(text.len(), 32 | 36).then(|| text.replace('-', "").to_lowercase())?;
    let is_uuid = digits.len() == 32 && digits.bytes().all(|it| it.is_ascii_hexdigit());
    is_uuid.then(|| [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &digits[part]).join("-"))
}

/// The mark at its start keeps it apart from text.
fn as_decimal(number: &str) -> Option<String> {
    let is_plain = number.bytes().all(|it| it.is_ascii_digit() || b"-.".contains(&it));
    (is_plain && number.contains('.')).then(|| format!("\0{}", number.trim_end_matches('0')))
}
