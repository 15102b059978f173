//! The rows of one segment of a table.

use std::ops::Range;
use std::sync::Arc;

use crate::cell::Cell;
use crate::detect::Shape;
use crate::error::TableError;
use crate::records::{Record, Records, shown};
use crate::segments::Segment;

/// How a table is written, which is all that is needed to split any of its segments.
///
/// ```
/// let table = mobula_tables::Table::open(&b"item;price\nnut;0,25\nbolt\n"[..], &[])?;
/// let (notation, mut segments) = table.into_segments();
/// let grid = notation.split(segments.next_segment()?.unwrap());
/// assert_eq!(grid.row(0)?.cell(1).number::<f64>()?, 0.25);
/// assert_eq!(grid.refused(0..2).count(), 1);
/// # Ok::<(), mobula_tables::TableError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Notation(pub(crate) Arc<Shape>);

/// The rows of a segment, of which some may be refused.
#[derive(Debug)]
pub struct Grid {
    shape: Arc<Shape>,
    /// Its rows are the good rows only.
    records: Records,
    /// Each with its index among all rows.
    refused: Vec<(usize, TableError)>,
}

/// A row of a table, with a cell for each column.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    grid: &'a Grid,
    record: Record,
}

impl Notation {
    /// The guesses that a reader of the result should know about, each with the option that settles it.
    pub fn guesses(&self) -> &[String] {
        &self.0.guesses
    }

    /// Splits a segment of this table.
    pub fn split(&self, segment: Segment) -> Grid {
        let shape = &*self.0;
        let mut records = Records::of(segment, shape.dialect);
        let is_plain = |row: &Record| {
            row.width as usize == shape.columns.len() && row.line > shape.last_skipped_line
        };
        if records.flaws.is_empty() && records.rows.iter().all(is_plain) {
            return Grid { shape: self.0.clone(), records, refused: Vec::new() };
        }
        let mut rows = std::mem::take(&mut records.rows);
        let mut flaws = std::mem::take(&mut records.flaws).into_iter().peekable();
        let (mut refused, mut index, mut above) = (Vec::new(), 0, 0);
        rows.retain(|row| {
            let flaw = flaws.next_if(|(at, _)| *at == index).map(|(_, flaw)| flaw);
            index += 1;
            if row.line <= shape.last_skipped_line {
                if Some(row.line) == shape.header_line && flaw.is_some() {
                    records.failure = flaw;
                }
                above += 1;
                return false;
            }
            let flaw = flaw.or_else(|| check_width(&records, *row, shape));
            flaw.map(|flaw| refused.push((index - 1 - above, flaw))).is_none()
        });
        records.rows = rows;
        Grid { shape: self.0.clone(), records, refused }
    }
}

impl Grid {
    /// The number of rows, including the refused ones.
    pub fn count(&self) -> usize {
        self.records.rows.len() + self.refused.len()
    }

    /// The number of rows that were skipped because they have nothing but separators.
    pub fn empty_rows(&self) -> u64 {
        self.records.empty_rows
    }

    /// Takes the error that ends the table after these rows, such as a quote that is not closed.
    pub fn take_failure(&mut self) -> Option<TableError> {
        self.records.failure.take()
    }

    /// Returns a row.
    ///
    /// # Errors
    ///
    /// [`TableError::Line`] if it is refused.
    ///
    /// # Panics
    ///
    /// Unless `index` is less than the [`count`](Self::count).
    pub fn row(&self, index: usize) -> Result<Row<'_>, TableError> {
        match self.refused(index..index + 1).next() {
            Some(TableError::Line { line, expected, found }) => {
                Err(TableError::at(*line, expected, found))
            }
            _ => Ok(Row { grid: self, record: self.records.rows[self.good_before(index)] }),
        }
    }

    /// The rows of a range that are not refused.
    ///
    /// # Panics
    ///
    /// If the range exceeds the [`count`](Self::count).
    pub fn rows(&self, range: Range<usize>) -> impl ExactSizeIterator<Item = Row<'_>> + Clone {
        let good = &self.records.rows[self.good_before(range.start)..self.good_before(range.end)];
        good.iter().map(|record| Row { grid: self, record: *record })
    }

    /// The cells of these rows in one column, which is faster than taking them from each row.
    ///
    /// # Panics
    ///
    /// If the range exceeds the [`count`](Self::count), or if there is no such column.
    #[inline]
    pub fn column(
        &self,
        at: usize,
        range: Range<usize>,
    ) -> impl ExactSizeIterator<Item = Cell<'_>> + Clone {
        let good = &self.records.rows[self.good_before(range.start)..self.good_before(range.end)];
        let column = &self.shape.columns[at];
        self.records.column(good, column.place).map(move |(line, raw)| Cell { raw, line, column })
    }

    /// Why the other rows of a range are refused.
    pub fn refused(&self, range: Range<usize>) -> impl Iterator<Item = &TableError> {
        let [start, end] = [range.start, range.end].map(|index| index - self.good_before(index));
        self.refused[start..end].iter().map(|(_, flaw)| flaw)
    }

    /// The memory that it takes.
    pub fn memory_bytes(&self) -> usize {
        self.records.memory_bytes()
    }

    fn good_before(&self, index: usize) -> usize {
        index - self.refused.partition_point(|(at, _)| *at < index)
    }
}

impl<'a> Row<'a> {
    /// Where the row starts in the file, from 1.
    #[inline]
    pub fn line(&self) -> u64 {
        self.record.line
    }

    /// The cell of a column: first the wanted columns, then the others, as in
    /// [`Layout::columns`](crate::Layout::columns).
    ///
    /// # Panics
    ///
    /// If the table has no column `at`. It has the wanted columns, whatever the file says.
    #[inline]
    pub fn cell(&self, at: usize) -> Cell<'a> {
        let column = &self.grid.shape.columns[at];
        Cell {
            raw: self.grid.records.cell(self.record, column.place),
            line: self.record.line,
            column,
        }
    }

    /// All cells, in the order of [`Layout::columns`](crate::Layout::columns).
    pub fn cells(&self) -> impl Iterator<Item = Cell<'a>> {
        let row = *self;
        (0..row.grid.shape.columns.len()).map(move |at| row.cell(at))
    }
}

/// A row must have a cell for each column, and may have empty cells after them.
#[inline]
fn check_width(records: &Records, row: Record, shape: &Shape) -> Option<TableError> {
    let (width, cells) = (shape.columns.len(), row.width as usize);
    if cells >= width && (width..cells).all(|at| records.cell(row, at).trim().is_empty()) {
        return None;
    }
    let separator = shape.dialect.separator;
    let expected = format!(
        "{width} cells, as in the first row; put a cell in quotes if it contains the separator `{}`",
        char::from(separator).escape_debug(),
    );
    Some(TableError::at(row.line, expected, shown(&records.copy(row), separator)))
}
