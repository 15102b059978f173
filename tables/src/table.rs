//! A table and its rows.

use std::fmt;
use std::io::{Chain, Cursor, Read};

use csv::StringRecord;

use crate::cell::Cell;
use crate::column::Column;
use crate::detect::Shape;
use crate::encoding::Text;
use crate::error::TableError;
use crate::layout::Layout;
use crate::limits::HEAD_BYTES_MAX;
use crate::records::{Records, damaged, filled, shown};

/// A table that is read row by row.
pub struct Table<R> {
    records: Records<Chain<Cursor<Vec<u8>>, Text<R>>>,
    /// The last row.
    cells: StringRecord,
    shape: Shape,
    /// Cells that a row must have, and the most that may have text.
    width: usize,
    wanted: Vec<String>,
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
        let (mut text, encoding) = Text::open(bytes)?;
        let mut head = Vec::new();
        let read = text.by_ref().take(HEAD_BYTES_MAX as u64).read_to_end(&mut head);
        read.map_err(|cause| match cause.kind() {
            std::io::ErrorKind::InvalidData => damaged(lines(&head), "UTF-16"),
            _ => TableError::Unreadable(cause),
        })?;
        let shape = Shape::of(&head, encoding, wanted)?;
        let mut records = Records::new(Cursor::new(head).chain(text), shape.separator, encoding);
        let mut cells = StringRecord::new();
        for _ in 0..shape.skipped {
            records.next(&mut cells)?;
        }
        let width = shape.places.len();
        let wanted = wanted.iter().map(|column| column.name().to_owned()).collect();
        Ok(Self { records, cells, shape, width, wanted })
    }

    /// What was found out about the table up to now.
    pub fn layout(&self) -> Layout {
        Layout {
            separator: char::from(self.shape.separator),
            encoding: self.records.encoding(),
            header_line: self.shape.header_line,
            columns: self.shape.names.clone(),
            wanted: self.wanted.clone(),
            hints: self.shape.hints,
        }
    }

    /// Reads the next row that is not empty; none at the end.
    ///
    /// # Errors
    ///
    /// [`TableError`] if the row has not as many cells as the header, or cannot be read.
    pub fn next_row(&mut self) -> Result<Option<Row<'_>>, TableError> {
        let Some(line) = self.records.next(&mut self.cells)? else { return Ok(None) };
        if self.cells.len() < self.width || filled(&self.cells) > self.width {
            let expected = format!(
                "{} cells, as in the first row; put a cell in quotes if it contains the separator `{}`",
                self.width,
                char::from(self.shape.separator).escape_debug(),
            );
            return Err(TableError::at(line, expected, shown(&self.cells, self.shape.separator)));
        }
        Ok(Some(Row { cells: &self.cells, shape: &self.shape, line }))
    }
}

impl<R: Read> fmt::Debug for Table<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Table({})", self.layout())
    }
}

fn lines(text: &[u8]) -> u64 {
    1 + text.iter().filter(|byte| **byte == b'\n').count() as u64
}

/// A row of a table, with a cell for each column.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    cells: &'a StringRecord,
    shape: &'a Shape,
    line: u64,
}

impl<'a> Row<'a> {
    /// Where the row starts in the file, from 1.
    pub fn line(&self) -> u64 {
        self.line
    }

    /// The cell of a column: first the wanted ones, then the others, as in [`Layout::columns`].
    ///
    /// # Panics
    ///
    /// If the table has no column `at`. It has the wanted ones, whatever the file says.
    pub fn cell(&self, at: usize) -> Cell<'a> {
        Cell {
            raw: &self.cells[self.shape.places[at]],
            line: self.line,
            column: &self.shape.names[at],
            hints: self.shape.hints,
        }
    }

    /// All cells, in the order of [`Layout::columns`].
    pub fn cells(&self) -> impl Iterator<Item = Cell<'a>> {
        let row = *self;
        (0..row.shape.places.len()).map(move |at| row.cell(at))
    }
}
