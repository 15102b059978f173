//! What the text formats share, and the simplest of them: plain lines.
//!
//! A row of text can be found only by reading all rows before it. So a reader keeps its file open from
//! one piece to the next, and skips the rows of other workers without converting them.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{RecordBatch, StringArray, StringBuilder};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use mobula_actors::Fault;
use mobula_tables::{Lines, TableError};

use super::compression::{Content, content_of};
use super::listing::Listing;
use super::{BlockIndex, Chunk, Outline, Reader, Source};
use crate::bad::BadRow;
use crate::error::{DataError, Result};
use crate::limits::{BATCH_ROWS_MAX, LINE_BYTES_MAX};
use crate::storage::{OpenFile, Storage};

/// Converts the rows of one file.
pub(super) trait Parser {
    fn skip(&mut self) -> Result<(), Fault>;

    /// Appends the next row to the batch, unless it is bad.
    fn parse(&mut self) -> Result<Parsed, Fault>;

    fn take_batch(&mut self) -> Result<RecordBatch, Fault>;
}

pub(super) enum Parsed {
    Row { line: u64, bytes: usize },
    Bad { line: u64, reason: String },
}

impl Parsed {
    /// A bad row, if the error concerns only one.
    pub(super) fn bad(error: TableError) -> Result<Self, Fault> {
        match error.line() {
            Some(line) => Ok(Self::Bad { line, reason: error.to_string() }),
            None => Err(error.into()),
        }
    }
}

pub(super) fn ended_early() -> Fault {
    Fault::new("the file has changed while the job was running")
}

/// Makes the parser for a file with this name.
type NewParser = fn(OpenFile, String, SchemaRef) -> Result<Box<dyn Parser>, Fault>;

struct TextFiles {
    outline: Outline,
    storage: Arc<dyn Storage>,
    index: BlockIndex,
    new_parser: NewParser,
}

/// `rows` has the number of rows in each file, including bad ones.
pub(super) fn source(
    listing: Listing,
    schema: SchemaRef,
    rows: Vec<u64>,
    new_parser: NewParser,
) -> Arc<dyn Source> {
    let (storage, blocks) = (listing.storage.clone(), listing.blocks(rows));
    let index = BlockIndex::of(&blocks);
    Arc::new(TextFiles { outline: listing.outline(schema, blocks), storage, index, new_parser })
}

impl Source for TextFiles {
    fn outline(&self) -> &Outline {
        &self.outline
    }

    fn reader(&self, chunk_bytes: usize) -> Box<dyn Reader + '_> {
        Box::new(TextReader { source: self, chunk_bytes, cursor: None })
    }
}

struct TextReader<'a> {
    source: &'a TextFiles,
    chunk_bytes: usize,
    cursor: Option<Cursor>,
}

struct Cursor {
    file: usize,
    row: u64,
    parser: Box<dyn Parser>,
}

impl Reader for TextReader<'_> {
    fn read(&mut self, rows: Range<u64>) -> Result<Chunk> {
        let (file, rows) = self.source.index.locate(&rows);
        let path = &self.source.outline.files[file].path;
        self.read_file(file, rows).map_err(|cause| DataError::input(path, cause))
    }
}

impl TextReader<'_> {
    fn read_file(&mut self, file: usize, rows: Range<u64>) -> Result<Chunk, Fault> {
        let (mut cursor, name) =
            (self.seek(file, rows.start)?, self.source.outline.files[file].name());
        let (mut lines, mut bad, mut total) = (Vec::new(), Vec::new(), 0);
        while cursor.row < rows.end.min(rows.start + BATCH_ROWS_MAX as u64)
            && total < self.chunk_bytes
        {
            match cursor.parser.parse()? {
                Parsed::Row { line, bytes } => {
                    lines.push(line);
                    total += bytes;
                }
                Parsed::Bad { line, reason } => {
                    bad.push(BadRow::unreadable(name.clone(), line, reason))
                }
            }
            cursor.row += 1;
        }
        let batch = self.cursor.insert(cursor).parser.take_batch()?;
        Ok(Chunk { bad, ..Chunk::new(batch, move |row| (name.clone(), lines[row])) })
    }

    fn seek(&mut self, file: usize, row: u64) -> Result<Cursor, Fault> {
        let TextFiles { outline, storage, new_parser, .. } = self.source;
        let (mut parser, from) = match self.cursor.take() {
            Some(cursor) if cursor.file == file && cursor.row <= row => (cursor.parser, cursor.row),
            _ => {
                let entry = &outline.files[file];
                (new_parser(storage.open(entry)?, entry.name(), outline.schema.clone())?, 0)
            }
        };
        (from..row).try_for_each(|_| parser.skip())?;
        Ok(Cursor { file, row, parser })
    }
}

/// The lines of a file that are not blank, with their numbers. The inner error is a bad row.
pub(super) struct NumberedLines(Lines<Content>);

impl NumberedLines {
    pub(super) fn open(file: OpenFile) -> Result<Self, Fault> {
        Ok(Self(Lines::open(content_of(file)?, LINE_BYTES_MAX)?))
    }

    pub(super) fn expect_next(&mut self) -> Result<Result<(u64, String), Parsed>, Fault> {
        self.next().ok_or_else(ended_early)?
    }
}

impl Iterator for NumberedLines {
    type Item = Result<Result<(u64, String), Parsed>, Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.0.next_line() {
            Ok(line) => line.map(|line| Ok(Ok(line))),
            Err(error) => Some(Parsed::bad(error).map(Err)),
        }
    }
}

pub(super) fn open(listing: Listing) -> Result<Arc<dyn Source>> {
    let rows =
        listing.scan(|file| NumberedLines::open(file)?.map(|line| line.map(|_| 1_u64)).sum())?;
    let fields = ["path", "text"].map(|name| Field::new(name, DataType::Utf8, true));
    Ok(source(listing, Schema::new(fields.to_vec()).into(), rows, |file, path, schema| {
        Ok(Box::new(LineParser {
            lines: NumberedLines::open(file)?,
            path,
            schema,
            texts: StringBuilder::new(),
        }))
    }))
}

struct LineParser {
    lines: NumberedLines,
    path: String,
    schema: SchemaRef,
    texts: StringBuilder,
}

impl Parser for LineParser {
    fn skip(&mut self) -> Result<(), Fault> {
        self.lines.expect_next().map(drop)
    }

    fn parse(&mut self) -> Result<Parsed, Fault> {
        Ok(match self.lines.expect_next()? {
            Ok((line, text)) => {
                self.texts.append_value(&text);
                Parsed::Row { line, bytes: self.path.len() + text.len() }
            }
            Err(bad) => bad,
        })
    }

    fn take_batch(&mut self) -> Result<RecordBatch, Fault> {
        let texts = self.texts.finish();
        let paths = StringArray::from_iter_values(texts.iter().map(|_| &self.path));
        Ok(RecordBatch::try_new(self.schema.clone(), vec![Arc::new(paths), Arc::new(texts)])?)
    }
}
