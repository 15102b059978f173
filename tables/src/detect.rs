//! Finds the separator and the header in the first rows of a table.

use std::collections::BTreeMap;

use csv::StringRecord;

use crate::cell::bare;
use crate::column::Column;
use crate::encoding::Encoding;
use crate::error::TableError;
use crate::header::{is_header, is_value};
use crate::hints::Hints;
use crate::limits::HEAD_BYTES_MAX;
use crate::number::Decimals;
use crate::preamble::{self, NumberedRow};
use crate::records::{Records, filled, shown};

/// Where several would do, the last one is taken: commas occur in text and numbers, tabs hardly.
const SEPARATORS: [u8; 4] = *b",|;\t";

/// What the first rows say.
#[derive(Debug)]
pub(crate) struct Shape {
    pub(crate) separator: u8,
    /// Rows to pass over: titles and the header.
    pub(crate) skipped: usize,
    pub(crate) header_line: Option<u64>,
    /// Where in a row the columns are: the wanted ones, then the others.
    pub(crate) places: Vec<usize>,
    /// Their names, in the same order.
    pub(crate) names: Vec<String>,
    pub(crate) hints: Hints,
}

impl Shape {
    /// `head` is all of the text, or its first `HEAD_BYTES_MAX`.
    pub(crate) fn of(
        head: &[u8],
        encoding: Option<Encoding>,
        wanted: &[Column],
    ) -> Result<Self, TableError> {
        let sample = Sample::best(head, encoding, wanted)?;
        let mut shape = match sample.header(wanted) {
            Some(at) => sample.below(at, wanted)?,
            None => sample.without_header(wanted)?,
        };
        // Semicolons are usual where `1.250` means 1250, so in an unknown table it is ambiguous.
        if wanted.is_empty() && shape.separator == b';' && shape.hints.decimals == Decimals::Unknown
        {
            shape.hints.decimals = Decimals::Mixed;
        }
        Ok(shape)
    }
}

/// The first rows, if `separator` is the right one.
struct Sample {
    separator: u8,
    rows: Vec<NumberedRow>,
    /// What ended them early.
    fault: Option<TableError>,
    /// How many cells most rows have.
    width: usize,
    /// How many rows speak for the separator, because they have that many.
    even_rows: usize,
}

impl Sample {
    /// The first rows, split at the separator that fits best.
    fn best(
        head: &[u8],
        encoding: Option<Encoding>,
        wanted: &[Column],
    ) -> Result<Self, TableError> {
        let samples = SEPARATORS.map(|separator| Self::of(head, separator, encoding));
        let best = samples.into_iter().max_by_key(|sample| sample.rank(wanted));
        let best = best.ok_or_else(|| TableError::at(1, "a table", "nothing"))?;
        if !wanted.is_empty() || best.separator != b',' {
            return Ok(best);
        }
        if preamble::is_column_of_decimals(&best.rows) {
            return Ok(Self::of(head, b';', encoding));
        }
        if preamble::may_be_column_of_sentences(&best.rows) {
            let expected =
                "quotes around text with commas, or an empty line if a title is above it";
            return Err(TableError::at(best.rows[1].0, expected, shown(&best.rows[1].1, b',')));
        }
        Ok(best)
    }

    fn of(head: &[u8], separator: u8, encoding: Option<Encoding>) -> Self {
        let mut records = Records::new(head, separator, encoding);
        let mut rows = Vec::new();
        let fault = loop {
            let mut cells = StringRecord::new();
            match records.next(&mut cells) {
                Ok(Some(line)) => rows.push((line, cells)),
                Ok(None) => break None,
                Err(fault) => break Some(fault),
            }
        };
        if fault.is_none() && head.len() == HEAD_BYTES_MAX {
            // It may go on.
            rows.pop();
        }
        let mut widths = BTreeMap::<usize, usize>::new();
        rows.iter().for_each(|(_, cells)| *widths.entry(cells.len()).or_default() += 1);
        let most = widths.into_iter().max_by_key(|(width, rows)| (*rows, *width));
        let (width, rows_of_it) = most.unwrap_or_default();
        let even_rows = if width > 1 { rows_of_it } else { 0 };
        Self { separator, rows, fault, width, even_rows }
    }

    /// The separator with the highest rank is the right one: it shows the wanted columns, in as many
    /// cells as the rows below have, and it occurs in many rows.
    fn rank(&self, wanted: &[Column]) -> (bool, bool, usize) {
        let header = self.header(wanted).filter(|_| !wanted.is_empty());
        let cells = header.map_or(wanted.len(), |at| self.rows[at].1.len());
        (header.is_some(), cells == self.width, self.even_rows)
    }

    /// The first row with all wanted columns. If none are wanted, the first row below title and
    /// preamble, unless it looks like data or has another width than most.
    fn header(&self, wanted: &[Column]) -> Option<usize> {
        let mut rows = self.rows.iter().map(|(_, cells)| cells);
        if !wanted.is_empty() {
            return rows.position(|row| wanted.iter().all(|column| column.is_in(row)));
        }
        let at = rows.position(|row| !self.is_title(row))?;
        if let Some(below) = preamble::header_below_preamble(&self.rows[at..]) {
            return Some(at + below);
        }
        let row = &self.rows[at].1;
        let below = self.rows[at + 1..].iter().map(|(_, cells)| cells);
        if row.len() == self.width && is_header(row, &below.collect::<Vec<_>>()) {
            return Some(at);
        }
        // pandas writes one column under an unnamed index, which looks like a title.
        let above = &self.rows[at.checked_sub(1)?].1;
        (self.width == 2 && above.len() == 2 && above[0].is_empty()).then_some(at - 1)
    }

    /// The table below the header in row `at`.
    fn below(&self, at: usize, wanted: &[Column]) -> Result<Shape, TableError> {
        let (line, header) = &self.rows[at];
        let width = self.width_from(at);
        let is_data = |row: &StringRecord| filled(row) == width && row.iter().any(is_value);
        if let Some((above, row)) = self.rows[..at].iter().find(|(_, row)| is_data(row)) {
            let expected = format!("nothing but a title above the header in line {line}");
            return Err(TableError::at(*above, expected, shown(row, self.separator)));
        }
        let place = |column: &Column| match column.places(header)[..] {
            [place] => Ok(place),
            _ => {
                let expected = format!("only one column `{}`; rename the others", column.name());
                Err(TableError::at(*line, expected, shown(header, self.separator)))
            }
        };
        let mut places = wanted.iter().map(place).collect::<Result<Vec<_>, _>>()?;
        let others = (0..width).filter(|place| !places.contains(place)).collect::<Vec<_>>();
        places.extend(others);
        let names = places.iter().map(|place| name(&header[*place], *place)).collect();
        Ok(self.shape(at + 1, Some(*line), places, names))
    }

    /// The number of columns under the header in row `at`. The last ones may have values but no names.
    fn width_from(&self, at: usize) -> usize {
        let header = &self.rows[at].1;
        if header.len() != self.width {
            return filled(header);
        }
        let rows = self.rows[at..].iter().filter(|(_, row)| row.len() == self.width);
        rows.map(|(_, row)| filled(row)).max().unwrap_or(0)
    }

    /// Without names, as many values as there are wanted columns are in their order.
    fn without_header(self, wanted: &[Column]) -> Result<Shape, TableError> {
        let titles = self.rows.iter().take_while(|(_, row)| self.is_title(row)).count();
        let named = |(_, row): &&NumberedRow| wanted.iter().any(|c| c.is_in(row));
        let first = self.rows.get(titles).map(|(_, row)| row);
        let width = first.filter(|row| row.iter().any(is_value)).map_or(0, filled);
        let clear = wanted.is_empty()
            || (width == wanted.len() && !self.rows.iter().any(|row| named(&row)));
        if width == 0 || !clear {
            let near = self.rows.iter().find(named).or_else(|| self.rows.first()).cloned();
            return Err(self.refusal(near, wanted));
        }
        let names = match wanted {
            [] => (0..width).map(|place| name("", place)).collect(),
            wanted => wanted.iter().map(|column| column.name().to_owned()).collect(),
        };
        Ok(self.shape(titles, None, (0..width).collect(), names))
    }

    /// What to say without a header, or with one, in `near`, that lacks columns.
    fn refusal(self, near: Option<NumberedRow>, wanted: &[Column]) -> TableError {
        let Some((line, row)) = near else {
            let empty = || TableError::at(1, "a table with a header", "no text at all");
            return self.fault.unwrap_or_else(empty);
        };
        let names = |columns: &mut dyn Iterator<Item = &Column>| {
            columns.map(Column::name).collect::<Vec<_>>().join(",")
        };
        let missing = names(&mut wanted.iter().filter(|column| !column.is_in(&row)));
        let all = names(&mut wanted.iter());
        let expected = if wanted.is_empty() {
            "a header with as many names as most rows have cells".to_owned()
        } else if missing == all {
            format!("the header `{all}`, in any order, above the values")
        } else {
            format!("also the columns `{missing}` in the header")
        };
        TableError::at(line, expected, shown(&row, self.separator))
    }

    fn shape(
        &self,
        skipped: usize,
        header_line: Option<u64>,
        places: Vec<usize>,
        names: Vec<String>,
    ) -> Shape {
        let hints = Hints::of(self.rows[skipped..].iter().map(|(_, cells)| cells));
        Shape { separator: self.separator, skipped, header_line, places, names, hints }
    }

    /// Whether a row has one cell with words, in a table with several columns.
    fn is_title(&self, row: &StringRecord) -> bool {
        let mut cells = row.iter().filter(|cell| !cell.trim().is_empty());
        self.width > 1 && cells.next().is_some_and(|cell| !is_value(cell)) && cells.next().is_none()
    }
}

/// What a column is called, also if its header is empty.
fn name(header: &str, place: usize) -> String {
    match bare(header) {
        "" => format!("column {}", place + 1),
        name => name.to_owned(),
    }
}
