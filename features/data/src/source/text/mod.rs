//! Files of text: CSV, JSON lines and plain lines.
//!
//! A first pass (`scan.rs`) cuts each file into segments of whole rows, counts the rows and finds their
//! types, so that no late row contradicts them. A reader then goes straight to the segment that it needs.

mod cells;
mod compression;
pub(super) mod csv;
pub(super) mod json;
mod json_flat;
mod json_kind;
pub(super) mod lines;
mod scan;
mod undecided;

use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, SchemaRef};
use mobula_actors::Fault;
use mobula_tables::{Options, Place, Segment, Segments, TableError};

use self::compression::Content;
#[cfg(feature = "fuzz")]
pub(crate) use self::json::fuzz as fuzz_json;
use self::scan::{Counted, Scanned};
pub use self::undecided::CELLS_KEY;
use super::listing::Listing;
use super::{Block, BlockIndex, Chunk, Outline, Reader, Source};
use crate::bad::BadRow;
use crate::error::{DataError, Result};
use crate::limits::{BATCH_ROWS_MAX, LINE_BYTES_MAX};
use crate::rules::Rules;
use crate::storage::{OpenFile, Storage};

/// What a pipeline states about its text.
#[derive(Clone, Debug, Default)]
pub(crate) struct TextOptions {
    pub(crate) table: Options,
    pub(crate) names: Option<Vec<String>>,
    pub(crate) types: Vec<(String, DataType)>,
    /// Whether the columns without a stated type are left [`undecided`].
    pub(crate) keeps_cells: bool,
    /// The columns that also have their cells as they are written.
    pub(crate) spelled: Vec<String>,
    /// Whether `trim` is stated, so that spaces need no note.
    pub(crate) states_trim: bool,
}

impl TextOptions {
    fn under(&self, listing: &Listing) -> Options {
        let mut options = self.table.clone();
        options.first_rules = listing.rules < Rules::FORMAT_3;
        options.guesses_encoding = listing.guesses_encoding;
        options
    }

    /// The options that tell one input from another. Names and types show in its columns.
    pub(super) fn describe(&self) -> String {
        let Options {
            separator,
            quote,
            header,
            skip_lines,
            has_decimal_comma,
            missing,
            encoding,
            ..
        } = &self.table;
        let stated = [
            separator.map(|it| format!("the separator {:?}", char::from(it))),
            match quote {
                mobula_tables::Quote::Stated(it) => {
                    Some(format!("the quote {:?}", char::from(*it)))
                }
                mobula_tables::Quote::None => Some("no quote".into()),
                _ => None,
            },
            header.map(|it| if it { "a header" } else { "no header" }.into()),
            (*skip_lines > 0).then(|| format!("{skip_lines} lines skipped")),
            has_decimal_comma.map(|it| if it { "decimal commas" } else { "decimal points" }.into()),
            missing.as_ref().map(|all| format!("the missing values `{}`", all.join("`, `"))),
            encoding.map(|it| format!("the encoding {it}")),
            self.table.trim.then(|| "spaces trimmed".into()),
        ];
        stated.into_iter().flatten().map(|option| format!(", with {option}")).collect()
    }

    /// The names and types that it states, for an input whose columns are not known yet.
    pub(super) fn describe_columns(&self) -> String {
        let names =
            self.names.iter().map(|names| format!(", with the names `{}`", names.join("`, `")));
        let types = self.types.iter().map(|(name, kind)| format!(", with `{name}` as {kind}"));
        names.chain(types).collect()
    }
}

/// What differs between the formats.
trait Syntax: Send + Sync {
    fn split(
        &self,
        file: usize,
        segment: Segment,
        counted: Counted,
    ) -> Result<Box<dyn Rows + '_>, Fault>;
}

/// The rows of a segment.
trait Rows {
    fn count(&self) -> usize;

    fn memory_bytes(&self) -> usize;

    /// Converts at least these columns.
    fn convert(&self, rows: Range<usize>, columns: &SchemaRef) -> Result<Converted, Fault>;
}

struct Converted {
    rows: RecordBatch,
    /// The line of each of them.
    lines: Vec<u64>,
    /// The other rows, each with its line and its reason.
    bad: Vec<(u64, String)>,
}

/// The note for a column that would have another type if it was not for the earlier files of its job.
fn kept_as_text(column: &str) -> String {
    format!("`{column}` stays text, because earlier files had text or no value in it")
}

fn bad_line(error: &TableError) -> (u64, String) {
    (error.line().unwrap_or(0), error.to_string())
}

struct TextFiles {
    outline: Outline,
    storage: Arc<dyn Storage>,
    options: Options,
    syntax: Box<dyn Syntax>,
    /// Each with its file, and whether that is compressed.
    segments: Vec<(usize, bool, Place, Counted)>,
    index: BlockIndex,
}

fn source<H, T>(
    listing: Listing,
    schema: SchemaRef,
    scanned: Vec<Scanned<H, T>>,
    options: &TextOptions,
    syntax: Box<dyn Syntax>,
) -> Arc<dyn Source> {
    let storage = listing.storage.clone();
    let table_options = options.under(&listing);
    let mut outline = listing.outline(schema, Vec::new());
    outline.description += &options.describe();
    // Cells that do not fit a stated type are found only when they are converted.
    outline.may_have_bad_rows = options.types.iter().any(|(_, kind)| *kind != DataType::Utf8);
    let (mut segments, mut sizes) = (Vec::new(), Vec::new());
    for (number, file) in scanned.into_iter().enumerate() {
        let name = outline.files[number].name();
        outline.notes.extend(file.notes.iter().map(|note| format!("{name}: {note}")));
        let mut whole = Block::default();
        for (place, counted) in file.segments {
            let size = Block { rows: counted.rows, bytes: place.bytes() };
            whole = Block { rows: whole.rows + size.rows, bytes: whole.bytes + size.bytes };
            outline.may_have_bad_rows |= counted.has_bad_rows;
            if file.is_packed || place.in_file().is_none() {
                outline.sequential_bytes = outline.sequential_bytes.max(whole.bytes);
            }
            sizes.push(size);
            segments.push((number, file.is_packed, place, counted));
        }
        outline.blocks.push(whole);
    }
    let index = BlockIndex::of(&sizes);
    Arc::new(TextFiles { outline, storage, options: table_options, syntax, segments, index })
}

impl Source for TextFiles {
    fn outline(&self) -> &Outline {
        &self.outline
    }

    fn reader_of(&self, columns: SchemaRef, chunk_bytes: usize) -> Box<dyn Reader + '_> {
        Box::new(TextReader {
            source: self,
            columns,
            chunk_bytes,
            file: None,
            stream: None,
            current: None,
        })
    }
}

struct TextReader<'a> {
    source: &'a TextFiles,
    columns: SchemaRef,
    chunk_bytes: usize,
    /// Each of these has the number of its file or segment.
    file: Option<(usize, OpenFile)>,
    stream: Option<(usize, Segments<Content>)>,
    current: Option<(usize, Box<dyn Rows + 'a>)>,
}

impl Reader for TextReader<'_> {
    fn read(&mut self, rows: Range<u64>) -> Result<Chunk> {
        let (segment, rows) = self.source.index.locate(&rows);
        let file = &self.source.outline.files[self.source.segments[segment].0];
        self.read_segment(segment, rows, file.name()).map_err(|it| DataError::input(&file.path, it))
    }
}

impl TextReader<'_> {
    fn read_segment(
        &mut self,
        number: usize,
        rows: Range<u64>,
        name: String,
    ) -> Result<Chunk, Fault> {
        let (file, _, place, counted) = &self.source.segments[number];
        let current = match self.current.take().filter(|it| it.0 == number) {
            Some((_, current)) => current,
            None => self.source.syntax.split(*file, self.load(number)?, *counted)?,
        };
        if current.count() as u64 != counted.rows {
            return Err(Fault::new(crate::storage::CHANGED));
        }
        let row_bytes = (place.bytes() / counted.rows) as usize + 8 * self.columns.fields().len();
        let length = (self.chunk_bytes / row_bytes.max(1)).clamp(1, BATCH_ROWS_MAX);
        let range = rows.start as usize..(rows.end as usize).min(rows.start as usize + length);
        let Converted { rows, lines, mut bad } = current.convert(range.clone(), &self.columns)?;
        let scratch_bytes = current.memory_bytes();
        self.current = (range.end < current.count()).then_some((number, current));
        bad.sort();
        let bad = bad
            .into_iter()
            .map(|(line, reason)| BadRow::unreadable(name.clone(), line, reason))
            .collect();
        Ok(Chunk { bad, scratch_bytes, ..Chunk::new(rows, move |row| (name.clone(), lines[row])) })
    }

    /// A file that is compressed, or in an encoding that is converted, has to be read from its start.
    fn load(&mut self, number: usize) -> Result<Segment, Fault> {
        let TextFiles { outline, storage, options, segments, .. } = self.source;
        let (file, is_packed, ref place, _) = segments[number];
        let open = || storage.open(&outline.files[file]);
        if let Some(range) = place.in_file().filter(|_| !is_packed) {
            let kept = self.file.take().filter(|it| it.0 == file);
            let opened = kept.map_or_else(open, |it| Ok(it.1))?;
            return Ok(place.with(self.file.insert((file, opened)).1.read_range(range)?));
        }
        let stream = match self.stream.take().filter(|it| it.0 == file && !it.1.is_past(place)) {
            Some((_, stream)) => stream,
            None => Segments::of_lines(Content::of(open()?)?, LINE_BYTES_MAX, options)?,
        };
        Ok(self.stream.insert((file, stream)).1.segment_at(place)?)
    }
}
