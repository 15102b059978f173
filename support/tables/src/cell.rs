//! One cell, as text, as a number or as a time.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::sync::Arc;

use crate::error::{TableError, quoted};
use crate::hints::Hints;
use crate::number::{self, NoNumber};
use crate::time::{self, Time};

/// A cell of a row. Nothing is converted before you ask for it: `007` and `1-2` stay text.
#[derive(Clone, Copy, Debug)]
pub struct Cell<'a> {
    pub(crate) raw: &'a str,
    pub(crate) line: u64,
    pub(crate) column: &'a Reading,
}

/// How the cells of a column are read.
#[derive(Debug)]
pub(crate) struct Reading {
    pub(crate) name: String,
    /// Where in a row it is.
    pub(crate) place: usize,
    pub(crate) hints: Hints,
    /// What was stated to mean a missing value.
    pub(crate) missing: Option<Arc<[String]>>,
}

impl<'a> Cell<'a> {
    /// The text without the spaces around it.
    pub fn text(&self) -> &'a str {
        bare(self.raw)
    }

    /// The text with the spaces around it.
    #[inline]
    pub fn raw(&self) -> &'a str {
        self.raw
    }

    /// Whether there is nothing but spaces.
    pub fn is_empty(&self) -> bool {
        self.text().is_empty()
    }

    /// Whether it is empty or a usual marker of a missing value, such as `NA` or `NULL`. The
    /// option `missing` replaces these markers.
    pub fn is_missing(&self) -> bool {
        match self.column.missing {
            Some(_) => self.is_empty() || self.is_stated_missing(),
            None => is_missing(self.raw),
        }
    }

    /// Whether it is one of the texts in the option `missing`.
    #[inline]
    pub fn is_stated_missing(&self) -> bool {
        self.column.missing.as_ref().is_some_and(|all| all.iter().any(|it| it == self.text()))
    }

    /// The number in the notation of the table, such as `1289.5`, `1.289,5` or `1 289,5`.
    ///
    /// # Errors
    ///
    /// [`TableError::Cell`] if it is no number, does not fit `T`, or can mean two: `1,234` is read only
    /// if another number at the start of the table shows what its commas are.
    pub fn number<T: FromStr>(&self) -> Result<T, TableError> {
        let expected = || format!("{} that fits `{}`", kind::<T>(), std::any::type_name::<T>());
        self.parsed(expected)
    }

    /// The number, if it is in `range`.
    ///
    /// # Errors
    ///
    /// The errors of [`number`](Self::number), and [`TableError::Cell`] outside of the range.
    pub fn number_in<T>(&self, range: RangeInclusive<T>) -> Result<T, TableError>
    where
        T: FromStr + PartialOrd + Display,
    {
        let expected = || format!("{} from {} to {}", kind::<T>(), range.start(), range.end());
        let number = self.parsed(expected)?;
        if range.contains(&number) { Ok(number) } else { Err(self.refused(expected())) }
    }

    /// The time: seconds since 1970, a date of ISO 8601, `24.12.2016 18:45` or `12/24/2016 6:45 PM`.
    ///
    /// # Errors
    ///
    /// [`TableError::Cell`] if it is no time, or can mean two: `03/04/2016` is read only if another date
    /// at the start of the table shows whether the month is first.
    pub fn time(&self) -> Result<Time, TableError> {
        time::parse(self.text(), self.column.hints.decimals, self.column.hints.slashes)
            .map_err(|expected| self.refused(expected))
    }

    /// The error for this cell if the program expected something else.
    pub fn refused(&self, expected: impl Into<String>) -> TableError {
        TableError::Cell {
            line: self.line,
            column: self.column.name.clone(),
            expected: expected.into(),
            found: quoted(self.raw),
        }
    }

    fn parsed<T: FromStr>(&self, expected: impl Fn() -> String) -> Result<T, TableError> {
        match number::plain(self.text(), self.column.hints.decimals) {
            Ok(plain) => plain.parse().map_err(|_| self.refused(expected())),
            Err(NoNumber::Text) => Err(self.refused(expected())),
            Err(NoNumber::Ambiguous([one, other])) => Err(self.refused(time::either(&one, &other))),
        }
    }
}

fn kind<T: FromStr>() -> &'static str {
    if "0.5".parse::<T>().is_ok() { "a number" } else { "a whole number" }
}

/// A text without spaces around it, and without the quotes that are kept where a space is before them.
pub(crate) fn bare(raw: &str) -> &str {
    let text = raw.trim();
    let inner = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    inner.filter(|_| raw.starts_with(' ')).map_or(text, str::trim)
}

pub(crate) fn is_missing(raw: &str) -> bool {
    matches!(bare(raw), "" | "NA" | "N/A" | "n/a" | "#N/A" | "NaN" | "NULL" | "null" | "\\N")
}
