//! The input of a pipeline: a numbered sequence of rows, of which any range can be read.

mod batches;
mod empty;
mod files;
mod footer;
mod format;
mod input;
mod listing;
#[cfg(feature = "query")]
mod numbered;
mod parquet;
mod partitions;
#[cfg(feature = "query")]
pub(crate) mod query;
mod recipe;
mod shuffle;
mod stored;
mod text;
mod union;
mod unreadable;
mod view;

use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::datatypes::{Metadata, Schema, SchemaRef};

pub(crate) use self::format::Format;
pub(crate) use self::input::{Input, Opened, Origin, ReadOptions, StoredPlan};
pub(crate) use self::stored::Stored;
pub use self::text::CELLS_KEY;
pub(crate) use self::text::TextOptions;
#[cfg(feature = "fuzz")]
pub(crate) use self::text::fuzz_json;
pub(crate) use self::view::View;

use crate::annotations::ANNOTATIONS_KEY;
use crate::bad::BadRow;
use crate::error::Result;
use crate::memory::bytes_of;
use crate::rules::Rules;
use crate::storage::Entry;

pub(crate) trait Source: Send + Sync {
    fn outline(&self) -> &Outline;

    /// A reader whose chunks have about `chunk_bytes`.
    fn reader(&self, chunk_bytes: usize) -> Box<dyn Reader + '_> {
        self.reader_of(self.outline().schema.clone(), chunk_bytes)
    }

    /// A reader of the same rows that may leave out all other columns than these.
    fn reader_of(&self, columns: SchemaRef, chunk_bytes: usize) -> Box<dyn Reader + '_>;

    /// Whether any reader of Parquet would find the same rows in its files.
    #[cfg(feature = "sql")]
    fn is_plain_parquet(&self) -> bool {
        false
    }
}

pub(crate) trait Reader {
    /// Reads the start of `rows`, at least one row. Ascending ranges are fastest.
    fn read(&mut self, rows: Range<u64>) -> Result<Chunk>;

    /// The size of a chunk that starts at this row, if it is known in advance.
    fn chunk_bytes(&self, _row: u64) -> Option<usize> {
        None
    }
}

/// What is known about a source before its rows are read.
#[derive(Clone)]
pub(crate) struct Outline {
    /// With the files, this tells one input from another.
    pub(crate) description: String,
    pub(crate) files: Vec<Entry>,
    /// A digest of the order of the files, if that is not the order of their paths.
    pub(crate) order: Option<String>,
    /// The name and the version of each stage in the steps of a recipe.
    pub(crate) steps: Vec<(String, String)>,
    pub(crate) schema: SchemaRef,
    pub(crate) blocks: Vec<Block>,
    /// The files beside them that were not taken.
    pub(crate) left_out: Vec<String>,
    /// What other programs have stored about the whole table.
    pub(crate) metadata: Metadata,
    /// The guesses that users should know about.
    pub(crate) notes: Vec<String>,
    pub(crate) may_have_bad_rows: bool,
    /// Whether more rows follow, because only the first ones were wanted.
    pub(crate) is_partial: bool,
    /// The text of the largest file that can only be read from its start.
    sequential_bytes: u64,
}

/// Rows that are best read together: a row group, or a file.
#[derive(Clone, Copy, Default)]
pub(crate) struct Block {
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
}

impl Outline {
    fn new(description: String, schema: SchemaRef, blocks: Vec<Block>) -> Self {
        let (files, left_out, metadata, notes, may_have_bad_rows, is_partial) = Default::default();
        Self {
            description,
            files,
            order: None,
            steps: Vec::new(),
            schema,
            blocks,
            left_out,
            metadata,
            notes,
            may_have_bad_rows,
            is_partial,
            sequential_bytes: 0,
        }
    }

    /// That of rows that are made of several tables. It has no blocks.
    fn over<'a>(
        description: String,
        schema: SchemaRef,
        tables: impl IntoIterator<Item = &'a Self>,
    ) -> Self {
        let mut outline = Self::new(description, schema, Vec::new());
        for table in tables {
            outline.files.extend_from_slice(&table.files);
            outline.steps.extend_from_slice(&table.steps);
            outline.left_out.extend_from_slice(&table.left_out);
            outline.notes.extend_from_slice(&table.notes);
        }
        outline
    }

    /// Describes it as one of several tables. With its files and types, a job that has two tables swapped or
    /// other types counts as another job.
    fn as_table(&self, name: &str, rules: Rules) -> String {
        let mut parts: Vec<String> = self.files.iter().map(Entry::name).collect();
        if rules >= Rules::FORMAT_2 {
            parts.extend(self.schema.fields().iter().map(|field| field.data_type().to_string()));
        }
        format!("{name} ({}, files {:.8})", self.description, digest_of(&parts))
    }

    /// Its columns that are wanted. If that is none, the first column keeps the number of rows.
    fn own_columns(&self, wanted: &Schema) -> SchemaRef {
        let all = self.schema.fields();
        let own: Vec<_> =
            all.iter().filter(|it| wanted.fields().find(it.name()).is_some()).cloned().collect();
        Schema::new(if own.is_empty() { all[..1].to_vec() } else { own }).into()
    }

    /// Other programs list all columns in their metadata, and would fail to read a table that has others.
    fn drop_lists_of_columns(&mut self) {
        self.metadata.retain(|key, _| key == "pandas" || key == ANNOTATIONS_KEY);
    }

    pub(crate) fn rows(&self) -> u64 {
        self.blocks.iter().map(|block| block.rows).sum()
    }
}

fn digest_of(lines: &[String]) -> String {
    blake3::hash(lines.join("\n").as_bytes()).to_hex().to_string()
}

pub(crate) struct Chunk {
    pub(crate) rows: RecordBatch,
    /// The memory of `rows`.
    pub(crate) bytes: usize,
    pub(crate) bad: Vec<BadRow>,
    /// The file of each of `rows`, and its row or line there.
    pub(crate) place: Box<dyn Fn(usize) -> (String, u64)>,
    /// Memory that decoders need in addition to `rows`.
    pub(crate) scratch_bytes: usize,
}

/// Consecutive rows or lines of one file.
#[doc(hidden)]
#[derive(Debug)]
pub struct RowRun {
    pub file: String,
    /// Their numbers, from 1.
    pub rows: Range<u64>,
}

impl Chunk {
    fn new(rows: RecordBatch, place: impl Fn(usize) -> (String, u64) + 'static) -> Self {
        Self {
            bytes: bytes_of(&rows),
            rows,
            bad: Vec::new(),
            place: Box::new(place),
            scratch_bytes: 0,
        }
    }

    /// Says where all of `rows` are.
    pub(crate) fn places(&self) -> Vec<RowRun> {
        let mut runs = Vec::<RowRun>::new();
        for (file, row) in (0..self.rows.num_rows()).map(&self.place) {
            match runs.last_mut() {
                Some(run) if run.rows.end == row && run.file == file => run.rows.end += 1,
                _ => runs.push(RowRun { file, rows: row..row + 1 }),
            }
        }
        runs
    }

    /// How many rows of the input this covers.
    pub(crate) fn input_rows(&self) -> u64 {
        (self.rows.num_rows() + self.bad.len()) as u64
    }
}

/// Finds the block of a row.
struct BlockIndex(Vec<u64>);

impl BlockIndex {
    fn of(blocks: &[Block]) -> Self {
        let mut starts = vec![0];
        for block in blocks {
            starts.push(starts[starts.len() - 1] + block.rows);
        }
        Self(starts)
    }

    /// The block in which `rows` start, and the part of `rows` that it has, counted from its start.
    fn locate(&self, rows: &Range<u64>) -> (usize, Range<u64>) {
        let block = self.0.partition_point(|start| *start <= rows.start) - 1;
        (block, rows.start - self.0[block]..rows.end.min(self.0[block + 1]) - self.0[block])
    }
}

/// Reads all rows of a source in order, up to the first error.
pub(crate) fn chunks(source: &dyn Source) -> impl Iterator<Item = Result<Chunk>> {
    read_all(source.reader(1 << 20), 0..source.outline().rows())
}

pub(crate) fn read_all(
    mut reader: Box<dyn Reader + '_>,
    mut rows: Range<u64>,
) -> impl Iterator<Item = Result<Chunk>> {
    std::iter::from_fn(move || {
        let chunk = (!rows.is_empty()).then(|| reader.read(rows.clone()))?;
        rows.start = chunk.as_ref().map_or(rows.end, |chunk| rows.start + chunk.input_rows());
        Some(chunk)
    })
}
