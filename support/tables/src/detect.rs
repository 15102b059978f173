//! Finds the header and the columns in the first rows of a table.

use std::sync::Arc;

use csv::StringRecord;

use crate::cell::{Reading, bare, is_missing};
use crate::column::Column;
use crate::error::{TableError, quoted};
use crate::header::{Verdict, is_value, judge};
use crate::hints::Hints;
use crate::number::{self, Decimals, NoNumber};
use crate::options::Options;
use crate::preamble::NumberedRow;
use crate::records::{Dialect, filled, shown};
use crate::sample::Sample;
use crate::segments::Segment;

/// What the first rows say.
#[derive(Debug)]
pub(crate) struct Shape {
    pub(crate) dialect: Dialect,
    /// The rows that start up to this line are titles and the header.
    pub(crate) last_skipped_line: u64,
    pub(crate) header_line: Option<u64>,
    /// The wanted columns, then the others.
    pub(crate) columns: Vec<Reading>,
    /// What the program calls the wanted columns.
    pub(crate) wanted: Vec<String>,
    /// The hints of all columns together.
    pub(crate) hints: Hints,
    pub(crate) guesses: Vec<String>,
}

impl Shape {
    /// `is_cut` says that the text goes on after `head`.
    pub(crate) fn of(
        head: &Segment,
        is_cut: bool,
        wanted: &[Column],
        options: &Options,
    ) -> Result<Self, TableError> {
        let detection =
            Detection { sample: Sample::best(head, is_cut, wanted, options)?, wanted, options };
        match detection.header()? {
            Some(at) => detection.below(at),
            None => detection.without_header(),
        }
    }
}

struct Detection<'a> {
    sample: Sample,
    wanted: &'a [Column],
    options: &'a Options,
}

impl Detection<'_> {
    /// The index of the row with the names.
    fn header(&self) -> Result<Option<usize>, TableError> {
        let Sample { rows, width, separator, .. } = &self.sample;
        if let Some(has_header) = self.options.header {
            return Ok((has_header && !rows.is_empty()).then_some(0));
        }
        let found = self.sample.header(self.wanted);
        if found.is_some() || !self.wanted.is_empty() || self.options.first_rules {
            return Ok(found);
        }
        let at = self.titles();
        let Some((line, row)) = rows.get(at).filter(|(_, row)| row.len() == *width) else {
            return Ok(None);
        };
        match judge(row, &self.sample.below(at)) {
            Verdict::Header => Ok(Some(at)),
            // Many programs quote all names, even if they are numbers, and only those values that need it.
            _ if at == 0 && self.sample.quotes_only_first_row && row.iter().any(is_number) => {
                Ok(Some(0))
            }
            // What looked like a title has names for only some of the columns.
            Verdict::Data if at == 1 && rows[0].1.len() == *width => Ok(Some(0)),
            Verdict::Data => Ok(None),
            Verdict::Doubt => {
                let expected = "either names or data in the first row; set `header`";
                Err(TableError::at(*line, expected, shown(row, *separator)))
            }
        }
    }

    fn titles(&self) -> usize {
        let titles = self.sample.rows.iter().take_while(|(_, row)| self.sample.is_title(row));
        if self.options.header.is_some() { 0 } else { titles.count() }
    }

    /// The table below the header in row `at`.
    fn below(&self, at: usize) -> Result<Shape, TableError> {
        let Sample { rows, separator, .. } = &self.sample;
        let (line, header) = &rows[at];
        let width = self.width_from(at);
        let is_data = |row: &StringRecord| filled(row) == width && row.iter().any(is_value);
        if let Some((above, row)) = rows[..at].iter().find(|(_, row)| is_data(row)) {
            let remedy = if self.wanted.is_empty() { "; set `skip_lines` or `header`" } else { "" };
            let expected = format!("nothing but a title above the header in line {line}{remedy}");
            return Err(TableError::at(*above, expected, shown(row, *separator)));
        }
        let place = |column: &Column| match column.places(header)[..] {
            [place] => Ok(place),
            _ => {
                let expected = format!("only one column `{}`; rename the others", column.name());
                Err(TableError::at(*line, expected, shown(header, *separator)))
            }
        };
        let mut places = self.wanted.iter().map(place).collect::<Result<Vec<_>, _>>()?;
        let others = (0..width).filter(|place| !places.contains(place)).collect::<Vec<_>>();
        places.extend(others);
        let columns = places.into_iter().map(|place| (name(&header[place], place), place));
        Ok(self.shape(at + 1, Some(*line), columns.collect()))
    }

    /// The number of columns under the header in row `at`. The last columns may have values but no names.
    fn width_from(&self, at: usize) -> usize {
        let Sample { rows, width, .. } = &self.sample;
        let header = &rows[at].1;
        if header.len() != *width {
            return filled(header);
        }
        let rows = rows[at..].iter().filter(|(_, row)| row.len() == *width);
        rows.map(|(_, row)| filled(row)).max().unwrap_or(0)
    }

    /// Without names, as many values as there are wanted columns are in their order.
    fn without_header(self) -> Result<Shape, TableError> {
        let (rows, wanted, titles) = (&self.sample.rows, self.wanted, self.titles());
        let named = |(_, row): &&NumberedRow| wanted.iter().any(|c| c.is_in(row));
        let first = rows.get(titles).map(|(_, row)| row);
        let width = match first.filter(|row| row.iter().any(is_value)) {
            _ if self.options.header.is_some() => self.sample.width,
            Some(row) if self.options.first_rules || !wanted.is_empty() => filled(row),
            Some(row) if row.len() == self.sample.width => self.width_from(titles),
            _ => 0,
        };
        let clear =
            wanted.is_empty() || (width == wanted.len() && !rows.iter().any(|row| named(&row)));
        if width == 0 || !clear {
            let near = rows.iter().find(named).or_else(|| rows.first()).cloned();
            return Err(self.refusal(near));
        }
        let name = |place| wanted.get(place).map_or_else(|| name("", place), |it| it.name().into());
        Ok(self.shape(titles, None, (0..width).map(|place| (name(place), place)).collect()))
    }

    /// What to say without a header, or with one, in `near`, that lacks columns.
    fn refusal(self, near: Option<NumberedRow>) -> TableError {
        let wanted = self.wanted;
        let Some((line, row)) = near else {
            let empty = || TableError::at(1, "a table with a header", "no text at all");
            return self.sample.fault.unwrap_or_else(empty);
        };
        let names = |columns: &mut dyn Iterator<Item = &Column>| {
            columns.map(Column::name).collect::<Vec<_>>().join(",")
        };
        let missing = names(&mut wanted.iter().filter(|column| !column.is_in(&row)));
        let all = names(&mut wanted.iter());
        let expected = if wanted.is_empty() {
            "a header with as many names as most rows have cells; set `header`, `separator` or `skip_lines`".to_owned()
        } else if missing == all {
            format!("the header `{all}`, in any order, above the values")
        } else {
            format!("also the columns `{missing}` in the header")
        };
        TableError::at(line, expected, shown(&row, self.sample.separator))
    }

    /// `columns` are names with their places.
    fn shape(
        &self,
        skipped: usize,
        header_line: Option<u64>,
        columns: Vec<(String, usize)>,
    ) -> Shape {
        let (Sample { rows, separator, .. }, options) = (&self.sample, self.options);
        let data = || rows[skipped..].iter().map(|(_, cells)| cells);
        let mut hints = Hints::of(data().flatten());
        // Semicolons are usual where `1.250` means 1250, so in an unknown table it is ambiguous.
        if self.wanted.is_empty() && *separator == b';' && hints.decimals == Decimals::Unknown {
            hints.decimals = Decimals::Mixed;
        }
        let lent = hints.lent_decimals(*separator, data().flatten());
        let missing: Option<Arc<[String]>> = options.missing.clone().map(Arc::from);
        let mut guesses = self.layout_guesses(skipped, header_line);
        let mut reading = |(name, place): (String, usize)| {
            let cells = || data().filter_map(|row| row.get(place));
            let decimals = match (options.has_decimal_comma, Hints::of(cells()).decimals) {
                (Some(true), _) => Decimals::Comma,
                (Some(false), _) => Decimals::Point,
                _ if options.first_rules => hints.decimals,
                (None, Decimals::Unknown) => lent,
                (None, own) => own,
            };
            if options.has_decimal_comma.is_none() {
                guesses.extend(decimal_guess(&name, cells().collect(), decimals, *separator));
            }
            Reading { name, place, hints: Hints { decimals, ..hints }, missing: missing.clone() }
        };
        let columns = columns.into_iter().map(&mut reading).collect();
        Shape {
            dialect: Dialect {
                separator: *separator,
                quote: options.quote,
                is_lenient: options.first_rules,
                trims: options.trim,
            },
            last_skipped_line: skipped.checked_sub(1).map_or(0, |last| rows[last].0),
            header_line,
            columns,
            wanted: self.wanted.iter().map(|column| column.name().to_owned()).collect(),
            hints,
            guesses,
        }
    }

    fn layout_guesses(&self, skipped: usize, header_line: Option<u64>) -> Vec<String> {
        let mut guesses = Vec::new();
        if skipped > usize::from(header_line.is_some()) {
            let first = shown(&self.sample.rows[0].1, self.sample.separator);
            guesses.push(format!("{first} is skipped as a title; set `skip_lines` or `header`"));
        }
        if header_line.is_none() && self.options.header.is_none() {
            guesses.push("the first row is taken for data; set `header`".into());
        }
        if skipped == 1 && self.options.header.is_none() && self.sample.rows[0].1.iter().eq(["0"]) {
            guesses.push("the `0` in the first row is taken for a name; set `header`".into());
        }
        guesses
    }
}

/// Says so if a column of numbers stays text, or has commas where other readers would see text.
fn decimal_guess(
    name: &str,
    cells: Vec<&str>,
    decimals: Decimals,
    separator: u8,
) -> Option<String> {
    let present = || cells.iter().filter(|cell| !is_missing(cell));
    if present().any(|cell| number::plain(cell, decimals) == Err(NoNumber::Text)) {
        return None;
    }
    if let Some(cell) = present().find(|cell| number::plain(cell, decimals).is_err()) {
        let cell = quoted(cell);
        return Some(format!(
            "`{name}` stays text, because {cell} can mean two numbers; set `decimal`"
        ));
    }
    let is_doubtful =
        (separator == b',' && decimals == Decimals::Comma) || decimals == Decimals::LikelyComma;
    let cell = present().find(|it| is_doubtful && it.contains(','))?;
    Some(format!("{} in `{name}` is read as a fraction; set `decimal`", quoted(cell)))
}

/// A number that would need no quotes as a value.
fn is_number(cell: &str) -> bool {
    cell.parse().is_ok_and(f64::is_finite)
}

/// What a column is called, also if its header is empty.
fn name(header: &str, place: usize) -> String {
    match bare(header) {
        "" => format!("column {}", place + 1),
        name => name.to_owned(),
    }
}
