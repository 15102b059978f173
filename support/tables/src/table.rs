//! A table that is read row by row.

use std::fmt;
use std::io::Read;
use std::sync::Arc;

use crate::column::Column;
use crate::detect::Shape;
use crate::encoding::Encoding;
use crate::error::TableError;
use crate::grid::{Grid, Notation, Row};
use crate::layout::Layout;
use crate::limits::{HEAD_BYTES_MAX, ROW_BYTES_MAX};
use crate::marks::line_breaks;
use crate::options::Options;
use crate::segments::{Segments, ended_by_error};

/// The start of a table with long rows is extended until it has so many lines.
const HEAD_LINES_MIN: u64 = 4;

/// A table that is read row by row.
pub struct Table<R> {
    segments: Segments<R>,
    notation: Notation,
    /// The current segment, and the index of its next row.
    grid: Option<Grid>,
    next: usize,
    has_failed: bool,
}

impl<R: Read> Table<R> {
    /// Finds out how the table is written, and reads up to its first row.
    ///
    /// The `wanted` columns are those that the program needs, in the order in which it counts them. All
    /// others follow in the order of the file. If the table has no header but as many columns as are
    /// wanted, they are taken in that order. Without any wanted columns, the first row that is no title
    /// is the header, unless it looks like data; a title has one cell, and most rows have more. Rows of
    /// several cells are skipped as well if the header below them is evident.
    ///
    /// # Errors
    ///
    /// [`TableError`] if the bytes are no text, or the wanted columns are not there.
    ///
    /// # Examples
    ///
    /// ```
    /// use mobula_tables::{Column, Table};
    ///
    /// let text = "Name;Born\nAda;10.12.1815\n";
    /// let mut table = Table::open(text.as_bytes(), &[Column::new("born"), Column::new("name")])?;
    /// while let Some(row) = table.next_row()? {
    ///     assert_eq!(row.cell(0).time()?.unix_s(), -4_861_728_000.0);
    ///     assert_eq!(row.cell(1).text(), "Ada");
    /// }
    /// # Ok::<(), mobula_tables::TableError>(())
    /// ```
    pub fn open(bytes: R, wanted: &[Column]) -> Result<Self, TableError> {
        Self::with_options(bytes, wanted, &Options::default())
    }

    /// Like [`open`](Self::open), but detects only what the [`Options`] leave open.
    ///
    /// # Errors
    ///
    /// The errors of `open`. The error for a doubt names the option that settles it.
    pub fn with_options(
        bytes: R,
        wanted: &[Column],
        options: &Options,
    ) -> Result<Self, TableError> {
        let mut segments = Segments::of_lines(bytes, ROW_BYTES_MAX, options)?;
        let mut length = HEAD_BYTES_MAX;
        let head = loop {
            let head = segments.peek(length)?;
            let is_enough = head.bytes.len() < length || line_breaks(&head.bytes) >= HEAD_LINES_MIN;
            if is_enough || options.first_rules || length >= ROW_BYTES_MAX {
                break head;
            }
            length *= 2;
        };
        let shape = Shape::of(&head, head.bytes.len() == length, wanted, options)?;
        segments.quoting = Some(shape.dialect);
        Ok(Self {
            segments,
            notation: Notation(Arc::new(shape)),
            grid: None,
            next: 0,
            has_failed: false,
        })
    }

    /// What was found out about the table up to now.
    pub fn layout(&self) -> Layout {
        let shape = &self.notation.0;
        Layout {
            separator: char::from(shape.dialect.separator),
            encoding: self.segments.encoding.unwrap_or(Encoding::Utf8),
            header_line: shape.header_line,
            columns: shape.columns.iter().map(|column| column.name.clone()).collect(),
            wanted: shape.wanted.clone(),
            hints: shape.hints,
        }
    }

    /// Reads the next row that is not empty; none at the end.
    ///
    /// # Errors
    ///
    /// [`TableError`] if the row has not as many cells as the header, or cannot be read.
    pub fn next_row(&mut self) -> Result<Option<Row<'_>>, TableError> {
        while self.grid.as_ref().is_none_or(|grid| self.next == grid.count()) {
            if self.has_failed {
                return Err(ended_by_error());
            }
            if let Some(failure) = self.grid.as_mut().and_then(Grid::take_failure) {
                self.has_failed = true;
                return Err(failure);
            }
            let Some(segment) = self.segments.next_segment()? else { return Ok(None) };
            (self.grid, self.next) = (Some(self.notation.split(segment)), 0);
        }
        self.next += 1;
        self.grid.as_ref().map(|grid| grid.row(self.next - 1)).transpose()
    }

    /// Gives up reading row by row, so that the segments can be split on several threads. Call it before
    /// [`next_row`](Self::next_row).
    pub fn into_segments(self) -> (Notation, Segments<R>) {
        (self.notation, self.segments)
    }
}

impl<R: Read> fmt::Debug for Table<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Table({})", self.layout())
    }
}
