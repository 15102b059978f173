//! The first rows of a table, split at the separator that fits them best.

use std::collections::BTreeMap;

use csv::StringRecord;

use crate::column::Column;
use crate::error::TableError;
use crate::header::{is_header, is_value, names_values};
use crate::options::Options;
use crate::preamble::{self, NumberedRow};
use crate::records::{Dialect, Records, shown};
use crate::segments::Segment;

/// Where several would do, the last separator is taken: commas occur in text and numbers, tabs hardly.
const SEPARATORS: [u8; 4] = *b",|;\t";

/// The first rows, if `separator` is the right one.
pub(crate) struct Sample {
    pub(crate) separator: u8,
    pub(crate) rows: Vec<NumberedRow>,
    /// What ended them early.
    pub(crate) fault: Option<TableError>,
    /// How many cells most rows have.
    pub(crate) width: usize,
    /// How many rows speak for the separator, because they have that many.
    even_rows: usize,
    /// Whether the first row has all its cells in quotes, and no other row has.
    pub(crate) quotes_only_first_row: bool,
}

impl Sample {
    /// `is_cut` says that the text goes on after `head`.
    pub(crate) fn best(
        head: &Segment,
        is_cut: bool,
        wanted: &[Column],
        options: &Options,
    ) -> Result<Self, TableError> {
        let split = |separator| Self::of(head, is_cut, separator, options);
        if let Some(separator) = options.separator {
            return Ok(split(separator));
        }
        let best = SEPARATORS.map(split).into_iter().max_by_key(|it| it.rank(wanted, options));
        let best = best.ok_or_else(|| TableError::at(1, "a table", "nothing"))?;
        if !wanted.is_empty() {
            return Ok(best);
        }
        if best.separator != b',' {
            return if options.first_rules {
                Ok(best)
            } else {
                best.unless_one_column(split(b','), options)
            };
        }
        if preamble::is_column_of_decimals(&best.rows) {
            return Ok(split(b';'));
        }
        if preamble::may_be_column_of_sentences(&best.rows) {
            let expected = "quotes around text with commas, or an empty line if a title is above it; or \
                            set `separator`";
            return Err(TableError::at(best.rows[1].0, expected, shown(&best.rows[1].1, b',')));
        }
        Ok(best)
    }

    /// The first row with all wanted columns. If none are wanted, the first row below title and
    /// preamble, unless it looks like data or has another width than most.
    pub(crate) fn header(&self, wanted: &[Column]) -> Option<usize> {
        let mut rows = self.rows.iter().map(|(_, cells)| cells);
        if !wanted.is_empty() {
            return rows.position(|row| wanted.iter().all(|column| column.is_in(row)));
        }
        let at = rows.position(|row| !self.is_title(row))?;
        if let Some(below) = preamble::header_below_preamble(&self.rows[at..]) {
            return Some(at + below);
        }
        let row = &self.rows[at].1;
        if row.len() == self.width && is_header(row, &self.below(at)) {
            return Some(at);
        }
        // pandas writes one column under an unnamed index, which looks like a title.
        let above = &self.rows[at.checked_sub(1)?].1;
        (self.width == 2 && above.len() == 2 && above[0].is_empty()).then_some(at - 1)
    }

    /// Whether a row has one cell with words, in a table with several columns.
    pub(crate) fn is_title(&self, row: &StringRecord) -> bool {
        let mut cells = row.iter().filter(|cell| !cell.trim().is_empty());
        self.width > 1 && cells.next().is_some_and(|cell| !is_value(cell)) && cells.next().is_none()
    }

    /// The rows after the one at this index.
    pub(crate) fn below(&self, at: usize) -> Vec<&StringRecord> {
        self.rows[at + 1..].iter().map(|(_, cells)| cells).collect()
    }

    fn of(head: &Segment, is_cut: bool, separator: u8, options: &Options) -> Self {
        let dialect =
            Dialect { separator, quote: options.quote, is_lenient: true, trims: options.trim };
        let mut records = Records::of(head.place.with(head.bytes.clone()), dialect);
        let mut fault = records.failure.take();
        if options.first_rules && !records.flaws.is_empty() {
            let (index, flaw) = records.flaws.swap_remove(0);
            records.rows.truncate(index);
            fault = Some(flaw);
        }
        let mut rows: Vec<_> =
            records.rows.iter().map(|row| (row.line, records.copy(*row))).collect();
        if fault.is_none() && is_cut {
            // It may go on.
            rows.pop();
        }
        let mut widths = BTreeMap::<usize, usize>::new();
        rows.iter().for_each(|(_, cells)| *widths.entry(cells.len()).or_default() += 1);
        let most = widths.into_iter().max_by_key(|(width, rows)| (*rows, *width));
        let (width, rows_of_it) = most.unwrap_or_default();
        let even_rows = if width > 1 { rows_of_it } else { 0 };
        let quotes_only_first_row =
            options.quote.byte().is_some_and(|it| quotes_only_first_row(&head.bytes, &rows, it));
        Self { separator, rows, fault, width, even_rows, quotes_only_first_row }
    }

    /// The separator with the highest rank is the right one: it shows the wanted columns, in as many
    /// cells as the rows below have, and it occurs in all rows, or else in many.
    fn rank(&self, wanted: &[Column], options: &Options) -> (bool, bool, bool, usize) {
        let header = if wanted.is_empty() { None } else { self.header(wanted) };
        let cells = header.map_or(wanted.len(), |at| self.rows[at].1.len());
        // A wrong separator can have more rows, because it does not see the quotes around line breaks.
        let is_in_all =
            self.even_rows > 0 && self.even_rows == self.rows.len() && !options.first_rules;
        (header.is_some(), cells == self.width, is_in_all, self.even_rows)
    }

    /// One name above cells such as `red;blue` is a valid table of one column, or a title above another.
    fn unless_one_column(self, by_commas: Self, options: &Options) -> Result<Self, TableError> {
        let may_be_one = self.width > 1
            && preamble::starts_with_one_name(&self.rows)
            && by_commas.rows.iter().all(|(_, cells)| cells.len() == 1);
        if !may_be_one {
            return Ok(self);
        }
        if options.header == Some(true) {
            return Ok(by_commas);
        }
        let is_evident = |at: usize| {
            self.separator == b'\t'
                || (self.separator == b';'
                    && self.width > 2
                    && at + self.even_rows == self.rows.len())
                || (at > 1 && at + self.even_rows == self.rows.len())
                || names_values(&self.rows[at].1, &self.below(at))
                || preamble::follows_empty_line(&self.rows, at)
                || self.rows[0].1[0].starts_with("sep=")
        };
        if self.header(&[]).is_some_and(|at| at > 0 && is_evident(at))
            || self.rows[0].1[0].is_empty()
        {
            return Ok(self);
        }
        if 2 * self.even_rows <= self.rows.len() && self.even_rows + 1 < self.rows.len() {
            return Ok(by_commas);
        }
        let expected = "either one column or a title above several; set `separator`";
        Err(TableError::at(self.rows[1].0, expected, shown(&self.rows[1].1, self.separator)))
    }
}

/// It counts the quotes of each line, and so holds only for a table with a line for each row.
fn quotes_only_first_row(text: &[u8], rows: &[NumberedRow], quote: u8) -> bool {
    let lines = text.split(|byte| matches!(byte, b'\n' | b'\r')).filter(|line| !line.is_empty());
    let is_quoted = |(line, (_, cells)): (&[u8], &NumberedRow)| {
        let filled = cells.iter().filter(|cell| !cell.is_empty()).count();
        line.iter().filter(|byte| **byte == quote).count() >= 2 * filled
    };
    let mut are_quoted = lines.zip(rows).map(is_quoted);
    rows.len() > 2
        && are_quoted.next() == Some(true)
        && !are_quoted.any(|it| it)
        && !rows.iter().any(|(_, cells)| cells.as_slice().contains(['\n', '\r']))
        && !rows[0].1.as_slice().contains(char::from(quote))
}
