//! Some of the columns or rows of a source, or its rows in another order.

use std::ops::Range;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;

use super::{Block, Chunk, Outline, Reader, Source, shuffle};
use crate::columns;
use crate::error::{DataError, Result};
use crate::limits::SHUFFLED_STREAM_BYTES_MAX;

#[derive(Clone, Debug)]
pub(crate) enum View {
    Columns(Vec<String>),
    Skip(u64),
    Limit(u64),
    /// One of several consecutive parts. To be equal, they leave out the last rows.
    Shard {
        index: u64,
        count: u64,
        is_equal: bool,
    },
    Shuffle(u64),
}

impl View {
    /// How many rows of its source it needs to yield so many; none stands for all.
    pub(super) fn rows_needed(&self, wanted: Option<u64>) -> Option<u64> {
        match self {
            _ if wanted == Some(0) => wanted,
            Self::Columns(_) => wanted,
            Self::Skip(rows) => wanted.map(|wanted| wanted.saturating_add(*rows)),
            Self::Limit(rows) => Some(wanted.unwrap_or(*rows).min(*rows).max(1)),
            Self::Shard { .. } | Self::Shuffle(_) => None,
        }
    }

    /// Changes all of an outline but its blocks.
    pub(super) fn outline(&self, mut outline: Outline) -> Result<Outline> {
        if let Self::Columns(names) = self {
            let indexes: Result<Vec<_>, _> =
                names.iter().map(|it| columns::index_of(&outline.schema, it)).collect();
            let schema =
                indexes.and_then(|it| outline.schema.project(&it).map_err(|it| it.to_string()));
            outline.schema =
                schema.and_then(|it| columns::planned(&it)).map_err(DataError::Invalid)?;
            outline.drop_lists_of_columns();
        }
        outline.description += &self.describe();
        Ok(outline)
    }

    /// What it adds to the description of an input. The columns show in its schema.
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Columns(_) => String::new(),
            Self::Skip(rows) => format!(", without the first {rows} rows"),
            Self::Limit(rows) => format!(", up to {rows} rows"),
            Self::Shard { index, count, is_equal } => {
                format!(", {}shard {index} of {count}", if *is_equal { "equal " } else { "" })
            }
            Self::Shuffle(seed) => format!(", shuffled with the seed {seed}"),
        }
    }

    /// `is_seekable` says that a single row of the source costs no more than one of many.
    pub(super) fn apply(
        &self,
        source: Arc<dyn Source>,
        is_seekable: bool,
    ) -> Result<Arc<dyn Source>> {
        let mut outline = self.outline(source.outline().clone())?;
        let all = outline.rows();
        let rows = match *self {
            Self::Shuffle(_) if outline.sequential_bytes > SHUFFLED_STREAM_BYTES_MAX => {
                return Err(DataError::Invalid(format!(
                    "a file that is compressed or not UTF-8 can be shuffled only up to {} MiB of text; write it as Parquet first",
                    SHUFFLED_STREAM_BYTES_MAX >> 20
                )));
            }
            Self::Shuffle(seed) => return Ok(shuffle::of(source, outline, seed, is_seekable)),
            Self::Columns(_) => 0..all,
            Self::Skip(rows) => rows.min(all)..all,
            Self::Limit(rows) => {
                outline.is_partial &= all < rows;
                0..rows.min(all)
            }
            Self::Shard { index, count, is_equal } => {
                let (each, rest) = (all / count, if is_equal { 0 } else { all % count });
                let start = |index: u64| index * each + index.min(rest);
                start(index)..start(index + 1)
            }
        };
        outline.blocks = trimmed(&outline.blocks, &rows);
        Ok(Arc::new(Section { source, outline, start: rows.start }))
    }
}

fn trimmed(blocks: &[Block], rows: &Range<u64>) -> Vec<Block> {
    let mut start = 0;
    let trim = |block: &Block| {
        let kept = (start + block.rows).min(rows.end).saturating_sub(start.max(rows.start));
        start += block.rows;
        (kept > 0).then(|| Block { rows: kept, bytes: block.bytes.div_ceil(block.rows) * kept })
    };
    blocks.iter().filter_map(trim).collect()
}

/// The columns of its outline, from the row `start` of a source on.
struct Section {
    source: Arc<dyn Source>,
    outline: Outline,
    start: u64,
}

impl Source for Section {
    fn outline(&self) -> &Outline {
        &self.outline
    }

    fn reader_of(&self, columns: SchemaRef, chunk_bytes: usize) -> Box<dyn Reader + '_> {
        let rows = self.source.reader_of(columns.clone(), chunk_bytes);
        Box::new(SectionReader { rows, columns, start: self.start })
    }
}

struct SectionReader<'a> {
    rows: Box<dyn Reader + 'a>,
    columns: SchemaRef,
    start: u64,
}

impl Reader for SectionReader<'_> {
    fn read(&mut self, rows: Range<u64>) -> Result<Chunk> {
        let chunk = self.rows.read(self.start + rows.start..self.start + rows.end)?;
        if *chunk.rows.schema_ref() == self.columns {
            return Ok(chunk);
        }
        let indexes = columns::indexes_of(chunk.rows.schema_ref(), &self.columns);
        let rows = indexes.and_then(|it| chunk.rows.project(&it).map_err(|it| it.to_string()));
        Ok(Chunk { rows: rows.map_err(DataError::Invalid)?, ..chunk })
    }

    fn chunk_bytes(&self, row: u64) -> Option<usize> {
        self.rows.chunk_bytes(self.start + row)
    }
}
