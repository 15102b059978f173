//! Distinguishes the names of columns from a first row of data.

use csv::StringRecord;

use crate::cell::is_missing;
use crate::number::{self, Decimals, NoNumber};
use crate::time;

/// A header has no numbers or dates, except for periods as in `country,2023,2024`.
pub(crate) fn is_header(row: &StringRecord, below: &[&StringRecord]) -> bool {
    let column = |at| below.iter().filter_map(move |row| row.get(at)).filter(|it| !is_missing(it));
    let mostly =
        |at, is: fn(&str) -> bool| 2 * column(at).filter(|it| is(it)).count() > column(at).count();
    let (values, words): (Vec<_>, Vec<_>) = (0..row.len()).partition(|&at| is_value(&row[at]));
    let are_periods = values.iter().all(|&at| is_period(&row[at]) && !mostly(at, is_period));
    let names_values = |&at: &usize| !is_missing(&row[at]) && mostly(at, is_value);
    // A single year could also be an amount.
    values.is_empty()
        || (are_periods
            && !below.is_empty()
            && (values.len() > 1 || words.iter().any(names_values)))
}

/// A cell that is hardly the name of a column.
pub(crate) fn is_value(cell: &str) -> bool {
    number::plain(cell, Decimals::Unknown) != Err(NoNumber::Text) || time::is_date(cell)
}

/// A year or a date.
fn is_period(cell: &str) -> bool {
    matches!(cell.trim().parse(), Ok(1900..=2100_u16)) || time::is_date(cell)
}
