//! Distinguishes the names of columns from a first row of data.

use std::collections::BTreeSet;

use csv::StringRecord;

use crate::cell::is_missing;
use crate::number::{self, Decimals, NoNumber};
use crate::records::filled;
use crate::time;

/// So many rows, with so many digits after the point, are taken for measurements.
const MEASURED_ROWS: usize = 20;
const MEASURED_DIGITS: usize = 6;

/// A header has no numbers or dates, except for periods as in `country,2023,2024`.
pub(crate) fn is_header(row: &StringRecord, below: &[&StringRecord]) -> bool {
    let values: Vec<_> = (0..row.len()).filter(|&at| is_value(&row[at])).collect();
    if values.is_empty() {
        return true;
    }
    let are_periods = values.iter().all(|&at| is_period(&row[at]) && !mostly(below, at, is_period))
        && values.iter().any(|&at| mostly(below, at, is_value))
        && values.windows(2).all(|pair| are_successive(&row[pair[0]], &row[pair[1]]));
    // A single year could also be an amount.
    are_periods && (values.len() > 1 || names_values(row, below))
}

/// What a first row is, if it has values that are not clearly periods.
#[derive(PartialEq)]
pub(crate) enum Verdict {
    Header,
    Data,
    Doubt,
}

/// Numbers can name columns, as in `region,2022` or `team,0,1,2`. One sign of that is a doubt, and two are
/// proof.
pub(crate) fn judge(row: &StringRecord, below: &[&StringRecord]) -> Verdict {
    if is_unnamed_series(row, below) || names_formats(row, below) {
        return Verdict::Header;
    }
    let values: Vec<_> = (0..row.len()).filter(|&at| is_value(&row[at])).collect();
    let is_name = |at| values.contains(&at) || is_word(&row[at]) || (at == 0 && row[at].is_empty());
    let are_names =
        (0..filled(row)).all(is_name) && row.iter().collect::<BTreeSet<_>>().len() == row.len();
    let is_label = |at| is_period(&row[at]) && mostly(below, at, |cell| !is_period(cell));
    let are_periods = values.iter().copied().all(is_label);
    let counts_from =
        |first| (first..).zip(&values).all(|(number, &at)| row[at].trim().parse() == Ok(number));
    let are_counted =
        (values.len() >= 2 && counts_from(0_usize)) || (values.len() >= 5 && counts_from(1));
    let is_fraction = |cell: &str| is_value(cell) && cell.contains(['.', ',']);
    let differs = names_values(row, below)
        || values.iter().any(|&at| mostly(below, at, |cell| is_word(cell) && !is_value(cell)));
    let has_label = values.len() < row.len();
    let stands_out = differs
        || (are_counted && has_label && values.iter().all(|&at| mostly(below, at, is_fraction)));
    match are_names && (are_periods || are_counted) {
        true if stands_out => Verdict::Header,
        true => Verdict::Doubt,
        false if differs => Verdict::Doubt,
        false => Verdict::Data,
    }
}

/// pandas calls a single column without a name `0`. Scattered measurements with long fractions hardly begin
/// with exactly that.
fn is_unnamed_series(row: &StringRecord, below: &[&StringRecord]) -> bool {
    let measurement = |cells: &&StringRecord| {
        let cell = cells.get(0).filter(|cell| cell.contains('.'))?;
        cell.parse::<f64>().ok()
    };
    let is_long =
        |cell: &str| cell.split_once('.').is_some_and(|(_, it)| it.len() >= MEASURED_DIGITS);
    if row.len() != 1 || &row[0] != "0" || below.len() < MEASURED_ROWS || !mostly(below, 0, is_long)
    {
        return false;
    }
    // A signal or a sum that starts at 0 moves in steps that are smaller than its spread.
    let Some(numbers) = below.iter().map(measurement).collect::<Option<Vec<_>>>() else {
        return false;
    };
    let mean = numbers.iter().sum::<f64>() / numbers.len() as f64;
    let steps: f64 = numbers.windows(2).map(|pair| (pair[1] - pair[0]).abs()).sum();
    steps > numbers.iter().map(|number| (number - mean).abs()).sum()
}

/// Formats such as `#,##0.00` look almost like numbers, but no column of numbers has them.
fn names_formats(row: &StringRecord, below: &[&StringRecord]) -> bool {
    let is_format = |cell: &str| {
        cell.contains('#')
            && cell.contains(['.', ','])
            && cell.chars().all(|it| "#0.,%".contains(it))
    };
    2 * row.iter().filter(|cell| is_format(cell)).count() > row.len()
        && !below.iter().any(|cells| cells.iter().any(is_format))
}

/// Whether a row has a word above a column of numbers or dates.
pub(crate) fn names_values(row: &StringRecord, below: &[&StringRecord]) -> bool {
    let is_name = |cell| is_word(cell) && !is_value(cell);
    row.iter().enumerate().any(|(at, cell)| is_name(cell) && mostly(below, at, is_value))
}

/// A cell that is hardly the name of a column.
pub(crate) fn is_value(cell: &str) -> bool {
    number::plain(cell, Decimals::Unknown) != Err(NoNumber::Text) || time::is_date(cell)
}

fn mostly(rows: &[&StringRecord], at: usize, is: fn(&str) -> bool) -> bool {
    let column = || rows.iter().filter_map(|row| row.get(at)).filter(|cell| !is_missing(cell));
    2 * column().filter(|cell| is(cell)).count() > column().count()
}

fn is_word(cell: &str) -> bool {
    cell.contains(char::is_alphabetic) && !is_missing(cell) && cell != "None"
}

fn is_period(cell: &str) -> bool {
    year(cell).is_some() || time::is_date(cell)
}

/// Years may be up to a decade apart.
fn are_successive(first: &str, second: &str) -> bool {
    first != second && year(first).zip(year(second)).is_none_or(|(a, b)| a.abs_diff(b) <= 10)
}

fn year(cell: &str) -> Option<u16> {
    cell.trim().parse().ok().filter(|year| (1900..=2100).contains(year))
}
