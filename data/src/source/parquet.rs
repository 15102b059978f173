//! Parquet files, which are read page by page.

use std::ops::Range;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use mobula_actors::Fault;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader,
    ParquetRecordBatchReaderBuilder,
};
use parquet::file::metadata::{ColumnChunkMetaData, RowGroupMetaData};

use super::listing::Listing;
use super::{Block, BlockIndex, Chunk, Outline, Reader, Source};
use crate::columns;
use crate::error::{DataError, Result, catch_panic};
use crate::limits::BATCH_ROWS_MAX;
use crate::storage::{OpenFile, Storage};

/// The usual size of a data page and a dictionary page together.
const PAGES_BYTES: i64 = 2 << 20;

struct Files {
    outline: Outline,
    storage: Arc<dyn Storage>,
    index: BlockIndex,
    /// The file of each block, and its row group there.
    groups: Vec<(usize, usize)>,
}

pub(super) fn open(listing: Listing) -> Result<Arc<dyn Source>> {
    let footers = listing.scan(|file| {
        let footer = footer(&file)?;
        let blocks: Vec<_> = footer.metadata().row_groups().iter().map(block).collect();
        Ok((columns::planned(footer.schema()).map_err(Fault::new)?, blocks))
    })?;
    let (mut schema, mut blocks, mut groups) = (footers[0].0.clone(), Vec::new(), Vec::new());
    for (number, (file, (its_schema, its_blocks))) in listing.files.iter().zip(footers).enumerate()
    {
        schema = columns::merged(&schema, &its_schema).map_err(|cause| {
            DataError::input(
                &file.path,
                format!("it differs from {}: {cause}", listing.files[0].name()),
            )
        })?;
        groups.extend((0..its_blocks.len()).map(|group| (number, group)));
        blocks.extend(its_blocks);
    }
    let (storage, index) = (listing.storage.clone(), BlockIndex::of(&blocks));
    Ok(Arc::new(Files { outline: listing.outline(schema, blocks), storage, index, groups }))
}

fn footer(file: &OpenFile) -> Result<ArrowReaderMetadata, Fault> {
    ArrowReaderMetadata::load(file, ArrowReaderOptions::new()).map_err(|cause| {
        Fault::new(format!(
            "{cause}; if it is truncated or not Parquet, replace it or leave it out"
        ))
    })
}

/// Encoded columns can be far smaller than their values in memory.
fn block(group: &RowGroupMetaData) -> Block {
    let decoded = |column: &ColumnChunkMetaData| {
        let texts = column.unencoded_byte_array_data_bytes().unwrap_or(0);
        column.uncompressed_size().max(texts).max(column.num_values().saturating_mul(8)).max(0)
            as u64
    };
    let bytes = group.columns().iter().map(decoded).fold(0, u64::saturating_add);
    Block { rows: group.num_rows().max(0) as u64, bytes }
}

impl Source for Files {
    fn outline(&self) -> &Outline {
        &self.outline
    }

    fn reader(&self, chunk_bytes: usize) -> Box<dyn Reader + '_> {
        self.reader_of(self.outline.schema.clone(), chunk_bytes)
    }

    fn reader_of(&self, columns: SchemaRef, chunk_bytes: usize) -> Box<dyn Reader + '_> {
        Box::new(FileReader { source: self, columns, chunk_bytes, file: None, cursor: None })
    }
}

struct FileReader<'a> {
    source: &'a Files,
    columns: SchemaRef,
    chunk_bytes: usize,
    file: Option<(usize, OpenFile, ArrowReaderMetadata)>,
    cursor: Option<Cursor>,
}

struct Cursor {
    block: usize,
    /// The rows of the block that are still to come.
    rows: Range<u64>,
    batches: ParquetRecordBatchReader,
    pages_bytes: usize,
}

impl Reader for FileReader<'_> {
    fn read(&mut self, rows: Range<u64>) -> Result<Chunk> {
        let (block, rows) = self.source.index.locate(&rows);
        let file = &self.source.outline.files[self.source.groups[block].0];
        let read = catch_panic(|| self.read_block(block, rows, file.name())).map_err(Fault::new);
        read.flatten().map_err(|cause| DataError::input(&file.path, cause))
    }
}

impl FileReader<'_> {
    fn read_block(&mut self, block: usize, rows: Range<u64>, name: String) -> Result<Chunk, Fault> {
        let starts = &self.source.index.0;
        let first = starts[block] - starts[block - self.source.groups[block].1] + rows.start + 1;
        let current = self.cursor.take().filter(|it| it.block == block && it.rows == rows);
        let mut cursor = current.map_or_else(|| self.seek(block, rows), Ok)?;
        let batch = cursor
            .batches
            .next()
            .ok_or_else(|| Fault::new("it has fewer rows than its footer says"))??;
        let batch = columns::conform(&batch, &self.columns).map_err(Fault::new)?;
        cursor.rows.start += batch.num_rows() as u64;
        let scratch_bytes = cursor.pages_bytes;
        self.cursor = (!cursor.rows.is_empty()).then_some(cursor);
        Ok(Chunk {
            scratch_bytes,
            ..Chunk::new(batch, move |row| (name.clone(), first + row as u64))
        })
    }

    fn seek(&mut self, block: usize, rows: Range<u64>) -> Result<Cursor, Fault> {
        let ((number, group), size) =
            (self.source.groups[block], self.source.outline.blocks[block]);
        let (file, footer) = self.open(number)?;
        let pages = footer.metadata().row_group(group).columns().iter();
        let pages_bytes =
            pages.map(|it| it.uncompressed_size().clamp(0, PAGES_BYTES) as usize).sum();
        let batch_rows = self.chunk_bytes / (size.bytes / size.rows).max(1) as usize;
        let wanted = columns::indexes_of(footer.schema(), &self.columns).map_err(Fault::new)?;
        let projection = ProjectionMask::roots(footer.parquet_schema(), wanted);
        let mut builder = ParquetRecordBatchReaderBuilder::new_with_metadata(file, footer)
            .with_projection(projection)
            .with_row_groups(vec![group])
            .with_batch_size(batch_rows.clamp(1, BATCH_ROWS_MAX));
        if rows != (0..size.rows) {
            builder = builder
                .with_offset(rows.start as usize)
                .with_limit((rows.end - rows.start) as usize);
        }
        Ok(Cursor { block, rows, batches: builder.build()?, pages_bytes })
    }

    fn open(&mut self, number: usize) -> Result<(OpenFile, ArrowReaderMetadata), Fault> {
        if let Some((_, file, footer)) = self.file.as_ref().filter(|open| open.0 == number) {
            return Ok((file.clone(), footer.clone()));
        }
        let file = self.source.storage.open(&self.source.outline.files[number])?;
        let footer = footer(&file)?;
        self.file = Some((number, file.clone(), footer.clone()));
        Ok((file, footer))
    }
}
