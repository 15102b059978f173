//! Splits a segment into rows and cells, with the line in which each row starts.

use std::ops::Range;

use csv::StringRecord;

use crate::encoding::{Encoding, damaged, decode};
use crate::error::{TableError, quoted};
use crate::marks::{Marks, line_breaks};
use crate::options::Quote;
use crate::segments::{Segment, unclosed};

/// How cells are delimited.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dialect {
    pub(crate) separator: u8,
    pub(crate) quote: Quote,
    /// Text after a closing quote joins its cell, and all line breaks become LF.
    pub(crate) is_lenient: bool,
    /// The spaces around a cell are dropped, so its opening quote may follow some.
    pub(crate) trims: bool,
}

/// The rows of a segment that have some text in them.
#[derive(Debug, Default)]
pub(crate) struct Records {
    /// The segment, followed by the cells that differ from their place in it.
    text: String,
    cells: Vec<Range<u32>>,
    pub(crate) rows: Vec<Record>,
    /// The rows that cannot be read, by their index.
    pub(crate) flaws: Vec<(usize, TableError)>,
    /// The rows that had nothing but separators.
    pub(crate) empty_rows: u64,
    /// Why nobody can tell where the next row starts.
    pub(crate) failure: Option<TableError>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    pub(crate) line: u64,
    first_cell: u32,
    pub(crate) width: u32,
}

impl Records {
    pub(crate) fn of(segment: Segment, dialect: Dialect) -> Self {
        let Segment { place, bytes } = segment;
        if let Some(flaw) = place.omission() {
            let row = Record { line: place.line, first_cell: 0, width: 0 };
            return Self { rows: vec![row], flaws: vec![(0, flaw)], ..Self::default() };
        }
        let (mut text, damage) = match decode(bytes, place.encoding, place.line) {
            Ok(decoded) => decoded,
            Err(failure) => return Self { failure: Some(failure), ..Self::default() },
        };
        let mut splitter = Splitter {
            source: &text,
            marks: Marks::new(text.as_bytes(), dialect.separator, dialect.quote.byte()),
            dialect,
            damage: &damage,
            line: place.line,
            has_text_after_quote: false,
            found: Self { cells: Vec::with_capacity(text.len() / 6), ..Self::default() },
        };
        let failure = splitter.split().err();
        let found = splitter.found;
        text.push_str(&found.text);
        Self { text, failure, ..found }
    }

    #[inline]
    pub(crate) fn cell(&self, row: Record, at: usize) -> &str {
        let Range { start, end } = self.cells[row.first_cell as usize + at];
        &self.text[start as usize..end as usize]
    }

    /// The cells at one place of some rows.
    #[inline]
    pub(crate) fn column<'a>(
        &'a self,
        rows: &'a [Record],
        at: usize,
    ) -> impl ExactSizeIterator<Item = (u64, &'a str)> + Clone {
        let (text, cells) = (self.text.as_str(), &self.cells[at.min(self.cells.len())..]);
        rows.iter().map(move |row| {
            let Range { start, end } = cells[row.first_cell as usize];
            (row.line, &text[start as usize..end as usize])
        })
    }

    pub(crate) fn copy(&self, row: Record) -> StringRecord {
        (0..row.width as usize).map(|at| self.cell(row, at)).collect()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.text.capacity() + size_of_val(&self.cells[..]) + size_of_val(&self.rows[..])
    }
}

struct Splitter<'a> {
    source: &'a str,
    marks: Marks<'a>,
    dialect: Dialect,
    /// The positions of damaged bytes in the rows that are still to come.
    damage: &'a [usize],
    line: u64,
    has_text_after_quote: bool,
    found: Records,
}

impl Splitter<'_> {
    fn split(&mut self) -> Result<(), TableError> {
        let (bytes, mut start) = (self.source.as_bytes(), 0);
        while start < bytes.len() {
            let (line, first_cell) = (self.line, self.found.cells.len() as u32);
            let end = self.split_row(start).ok_or_else(|| unclosed(line))?;
            let width = self.found.cells.len() as u32 - first_cell;
            self.keep(Record { line, first_cell, width }, start..end)?;
            start = end + 1;
            if bytes[end..].starts_with(b"\r\n") {
                self.marks.next();
                start += 1;
            }
            self.line += 1;
        }
        Ok(())
    }

    /// Returns the position of the line end; none inside of a quotation that is not closed.
    #[inline]
    fn split_row(&mut self, mut start: usize) -> Option<usize> {
        let (bytes, quote) = (self.source.as_bytes(), self.dialect.quote.byte());
        loop {
            let mut end = self.split_usual_cells(&mut start);
            let mut mark = bytes.get(end).copied();
            if mark != quote || mark.is_none() {
                self.add_plain(start..end);
            } else {
                let opens = self.trimmed(start..end).is_empty();
                end = if opens { self.split_quoted(end)? } else { self.split_plain(start) };
                mark = bytes.get(end).copied();
            }
            if mark != Some(self.dialect.separator) {
                return Some(end);
            }
            start = end + 1;
        }
    }

    /// Adds the cells from `start` on that a separator ends, unless cells are trimmed. Returns the next mark.
    ///
    /// Most of a table passes through this loop, whose copy of the marks can stay in registers.
    #[inline(always)]
    fn split_usual_cells(&mut self, start: &mut usize) -> usize {
        let (bytes, mut marks) = (self.source.as_bytes(), self.marks.clone());
        let Dialect { separator, trims, .. } = self.dialect;
        loop {
            let end = marks.next().unwrap_or(bytes.len());
            if trims || bytes.get(end) != Some(&separator) {
                self.marks = marks;
                return end;
            }
            self.found.cells.push(*start as u32..end as u32);
            *start = end + 1;
        }
    }

    /// Adds a cell in which quotes are ordinary characters, and returns its end.
    fn split_plain(&mut self, start: usize) -> usize {
        let end = self.cell_end();
        self.add_plain(start..end);
        end
    }

    #[inline]
    fn add_plain(&mut self, range: Range<usize>) {
        let Range { start, end } = self.trimmed(range);
        self.found.cells.push(start as u32..end as u32);
    }

    #[inline(always)]
    fn trimmed(&self, range: Range<usize>) -> Range<usize> {
        if !self.dialect.trims {
            return range;
        }
        let text = self.source[range.clone()].trim_start_matches(' ');
        let start = range.end - text.len();
        start..start + text.trim_end_matches(' ').len()
    }

    fn cell_end(&mut self) -> usize {
        let (bytes, quote) = (self.source.as_bytes(), self.dialect.quote.byte());
        self.marks.find(|at| Some(bytes[*at]) != quote).unwrap_or(bytes.len())
    }

    /// Adds the cell whose opening quote is at `start`, and returns its end.
    fn split_quoted(&mut self, start: usize) -> Option<usize> {
        let bytes = self.source.as_bytes();
        let (quote, mut is_changed, mut has_breaks) = (bytes[start], false, false);
        let close = loop {
            let at = self.marks.next()?;
            if bytes[at] != quote {
                has_breaks |= bytes[at] != self.dialect.separator;
            } else if bytes.get(at + 1) == Some(&quote) {
                self.marks.next();
                is_changed = true;
            } else {
                break at;
            }
        };
        let end = self.cell_end();
        let inner = &self.source[start + 1..close];
        let rest = &self.source[self.trimmed(close + 1..end)];
        if has_breaks {
            self.line += line_breaks(inner.as_bytes());
        }
        let unifies = has_breaks && self.dialect.is_lenient;
        if !(is_changed || unifies) && rest.is_empty() {
            self.found.cells.push(start as u32 + 1..close as u32);
            return Some(end);
        }
        self.has_text_after_quote |= !self.dialect.is_lenient && !rest.trim_ascii().is_empty();
        let single = char::from(quote).to_string();
        let mut cell = inner.replace(&single.repeat(2), &single);
        if unifies {
            cell = cell.replace("\r\n", "\n").replace('\r', "\n");
        }
        let from = self.source.len() + self.found.text.len();
        self.found.text.extend([&cell, rest]);
        self.found.cells.push(from as u32..(from + cell.len() + rest.len()) as u32);
        Some(end)
    }

    /// Keeps the row that has these bytes of the segment, unless it is empty.
    #[inline]
    fn keep(&mut self, row: Record, range: Range<usize>) -> Result<(), TableError> {
        let starts_with_text =
            self.source.as_bytes().get(range.start).is_some_and(u8::is_ascii_alphanumeric);
        let is_usual =
            !self.has_text_after_quote && self.damage.is_empty() && row.line == self.line;
        if (starts_with_text && is_usual) || self.inspect(row, range)? {
            self.found.rows.push(row);
        }
        Ok(())
    }

    /// Notes what is wrong with a row, and returns whether it counts.
    fn inspect(&mut self, row: Record, range: Range<usize>) -> Result<bool, TableError> {
        let (raw, Dialect { separator, quote, is_lenient, .. }) =
            (&self.source[range.clone()], self.dialect);
        let has_lines = self.line > row.line;
        let damaged_bytes = self.damage.partition_point(|at| *at < range.end);
        self.damage = &self.damage[damaged_bytes..];
        if has_lines
            && !is_lenient
            && (separator, quote) == (b'\t', Quote::Usual)
            && is_rows(raw, row.width)
        {
            let expected = "no whole rows inside of quotes; set `quote` to none if quotes are just \
                            text, or else to `\"`";
            return Err(TableError::at(row.line, expected, quoted(raw)));
        }
        let index = self.found.rows.len();
        if std::mem::take(&mut self.has_text_after_quote) {
            let expected = "the end of the cell after a closing quote; double the quotes inside of a \
                            cell, or set `quote` to none if quotes are just text";
            let flaw = TableError::at(row.line, expected, quoted(raw));
            if has_lines {
                return Err(flaw);
            }
            self.found.flaws.push((index, flaw));
        } else if damaged_bytes > 0 {
            self.found.flaws.push((index, damaged(row.line, Encoding::Utf8)));
        } else if self.is_blank(row) {
            // This is how programs write an empty cell in a table of one column.
            let is_explicit = row.width == 1 && !raw.trim_ascii().is_empty() && !is_lenient;
            self.found.empty_rows += u64::from(row.width > 1);
            return Ok(is_explicit);
        }
        Ok(true)
    }

    fn is_blank(&self, row: Record) -> bool {
        self.found.cells[row.first_cell as usize..].iter().all(|cell| {
            let (start, end) = (cell.start as usize, cell.end as usize);
            let text = match start.checked_sub(self.source.len()) {
                Some(start) => &self.found.text[start..end - self.source.len()],
                None => &self.source[start..end],
            };
            text.trim_ascii().is_empty()
        })
    }
}

/// Whether each line of a row has as many cells as the whole row, as if it was one of its own.
fn is_rows(text: &str, width: u32) -> bool {
    let lines = text.split(['\n', '\r']).filter(|line| !line.is_empty());
    width > 1 && lines.map(|line| line.split('\t').count()).all(|cells| cells == width as usize)
}

/// The cells of a row without the empty ones at its end.
pub(crate) fn filled(row: &StringRecord) -> usize {
    (0..row.len()).rfind(|at| !row[*at].trim().is_empty()).map_or(0, |last| last + 1)
}

/// What an error shows of a row.
pub(crate) fn shown(cells: &StringRecord, separator: u8) -> String {
    let separator = char::from(separator).to_string();
    quoted(&cells.iter().collect::<Vec<_>>().join(&separator))
}
