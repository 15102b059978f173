//! Parquet files, which are read page by page.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arrow::datatypes::{DataType, Metadata, Schema, SchemaRef, TimeUnit};
use mobula_actors::Fault;
use parking_lot::Mutex;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader,
    ParquetRecordBatchReaderBuilder,
};
use parquet::arrow::{ARROW_SCHEMA_META_KEY, ProjectionMask};
use parquet::basic::{ConvertedType, Type};
use parquet::column::reader::ColumnReaderImpl;
use parquet::data_type::FixedLenByteArrayType;
use parquet::file::metadata::RowGroupMetaData;
use parquet::file::serialized_reader::SerializedPageReader;
use serde_json::Value;

use super::listing::Listing;
use super::{Block, BlockIndex, Chunk, Outline, Reader, Source, footer};
use crate::annotations::{ANNOTATIONS_KEY, Annotations};
use crate::categories::{is_ordered_text, ordered_only_if};
use crate::error::{DataError, Result, catch_panic};
use crate::limits::BATCH_ROWS_MAX;
use crate::output::{PARTITIONS_KEY, decoded_bytes};
use crate::rules::Rules;
use crate::storage::{OpenFile, Storage};
use crate::{columns, widening};

/// The usual size of a data page and a dictionary page together.
const PAGES_BYTES: i64 = 2 << 20;

struct Files {
    outline: Outline,
    storage: Arc<dyn Storage>,
    index: BlockIndex,
    /// The file of each block, and its row group there.
    groups: Vec<(usize, usize)>,
    rules: Rules,
    /// Whether a file has INT96 or a flawed footer, which other readers would take differently.
    #[cfg_attr(not(feature = "sql"), expect(dead_code))]
    is_unusual: bool,
}

pub(super) fn open(mut listing: Listing) -> Result<Arc<dyn Source>> {
    let (rules, is_unusual, shared) = (listing.rules, AtomicBool::new(false), Mutex::new(None));
    let footers = listing.scan(|file| {
        let (footer, is_mended) = footer::load(&file)?;
        let footer = with_far_times(footer, rules)?;
        is_unusual.fetch_or(is_mended || int96_columns(&footer).any(|it| it), Ordering::Relaxed);
        keep_common(&mut shared.lock(), &metadata_of(&footer, rules));
        let blocks: Vec<_> = footer.metadata().row_groups().iter().map(block).collect();
        let schema = ordered_only_if(footer.schema(), is_ordered_text);
        Ok((columns::planned(&schema).map_err(Fault::new)?, blocks))
    })?;
    let names =
        footers.iter().map(|(it, _)| Some(it.fields().iter().map(|it| it.name()).collect()));
    let widest = listing.widest(&Vec::from_iter(names))?.unwrap_or(0);
    let (mut schema, mut blocks, mut groups) = (footers[widest].0.clone(), Vec::new(), Vec::new());
    for (number, (file, (its_schema, its_blocks))) in listing.files.iter().zip(footers).enumerate()
    {
        schema = columns::merged(&schema, &its_schema).map_err(|cause| {
            DataError::input(
                &file.path,
                format!("it differs from {}: {cause}", listing.files[widest].name()),
            )
        })?;
        groups.extend((0..its_blocks.len()).map(|group| (number, group)));
        blocks.extend(its_blocks);
    }
    let (storage, index) = (listing.storage.clone(), BlockIndex::of(&blocks));
    let metadata = shared.into_inner().unwrap_or_default();
    let outline = Outline { metadata, ..listing.outline(schema, blocks) };
    let is_unusual = is_unusual.into_inner();
    Ok(Arc::new(Files { outline, storage, index, groups, rules, is_unusual }))
}

fn with_far_times(footer: ArrowReaderMetadata, rules: Rules) -> Result<ArrowReaderMetadata, Fault> {
    if rules < Rules::FORMAT_2 || has_arrow_schema(&footer) || !int96_columns(&footer).any(|it| it)
    {
        return Ok(footer);
    }
    // Nanoseconds end in 2262, and Spark's tables often have 9999-12-31.
    let mut is_int96 = int96_columns(&footer);
    let fields = columns::map_leaves(footer.schema().fields(), &mut |kind| match is_int96.next() {
        Some(true) => DataType::Timestamp(TimeUnit::Microsecond, None),
        _ => kind.clone(),
    });
    let schema = Schema::new_with_metadata(fields, footer.schema().metadata().clone());
    let options = ArrowReaderOptions::new().with_schema(schema.into());
    Ok(ArrowReaderMetadata::try_new(footer.metadata().clone(), options)?)
}

fn int96_columns(footer: &ArrowReaderMetadata) -> impl Iterator<Item = bool> {
    footer.parquet_schema().columns().iter().map(|column| column.physical_type() == Type::INT96)
}

fn has_arrow_schema(footer: &ArrowReaderMetadata) -> bool {
    let mut stored = footer.metadata().file_metadata().key_value_metadata().into_iter().flatten();
    stored.any(|entry| entry.key == ARROW_SCHEMA_META_KEY)
}

fn metadata_of(footer: &ArrowReaderMetadata, rules: Rules) -> Metadata {
    let mut metadata = footer.schema().metadata().clone();
    metadata.retain(|key, _| !key.starts_with("mobula.") || key == PARTITIONS_KEY);
    let annotations = Annotations::describe(footer.parquet_schema(), !has_arrow_schema(footer));
    if let Some(annotations) = annotations.filter(|_| rules >= Rules::FORMAT_3) {
        metadata.insert(ANNOTATIONS_KEY.to_owned(), annotations);
    }
    metadata
}

/// The reader takes either the months of an interval or the rest, and would drop the months without a word.
fn refuse_months(
    file: &OpenFile,
    footer: &ArrowReaderMetadata,
    group: usize,
    wanted: &[usize],
) -> Result<(), Fault> {
    let schema = footer.parquet_schema();
    for (leaf, column) in schema.columns().iter().enumerate() {
        if column.converted_type() != ConvertedType::INTERVAL
            || !wanted.contains(&schema.get_column_root_idx(leaf))
        {
            continue;
        }
        let chunk = footer.metadata().row_group(group);
        let pages = SerializedPageReader::new(
            Arc::new(file.clone()),
            chunk.column(leaf),
            chunk.num_rows() as usize,
            None,
        )?;
        let mut reader =
            ColumnReaderImpl::<FixedLenByteArrayType>::new(column.clone(), Box::new(pages));
        let (mut definitions, mut repetitions, mut values) = Default::default();
        reader.read_records(
            chunk.num_rows() as usize,
            Some(&mut definitions),
            Some(&mut repetitions),
            &mut values,
        )?;
        if values.iter().any(|interval| !interval.data().starts_with(&[0; 4])) {
            let name = &column.path().parts()[0];
            return Err(Fault::new(format!(
                "the intervals in `{name}` have months, which cannot be read; store them as text, or leave them out with `columns`"
            )));
        }
    }
    Ok(())
}

/// Keeps the metadata that is true of all files.
fn keep_common(common: &mut Option<Metadata>, file: &Metadata) {
    let Some(common) = common else {
        *common = Some(file.clone());
        return;
    };
    common.retain(|key, value| match file.get(key) {
        Some(other) if key == "pandas" && other != value => {
            *value = without_range(value);
            *value == without_range(other)
        }
        other => other == Some(value),
    });
}

/// pandas describes the row numbers of each file.
fn without_range(metadata: &str) -> String {
    let Ok(mut parsed) = serde_json::from_str::<Value>(metadata) else { return metadata.into() };
    if let Some(Value::Array(indexes)) = parsed.get_mut("index_columns") {
        indexes.retain(Value::is_string);
    }
    parsed.to_string()
}

fn block(group: &RowGroupMetaData) -> Block {
    Block { rows: group.num_rows().max(0) as u64, bytes: decoded_bytes(group) }
}

impl Source for Files {
    fn outline(&self) -> &Outline {
        &self.outline
    }

    fn reader_of(&self, columns: SchemaRef, chunk_bytes: usize) -> Box<dyn Reader + '_> {
        Box::new(FileReader { source: self, columns, chunk_bytes, file: None, cursor: None })
    }

    #[cfg(feature = "sql")]
    fn is_plain_parquet(&self) -> bool {
        !self.is_unusual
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
        // Schemas are equal whether or not they claim an order, so the batch may still have the file's claim.
        let batch = columns::conform(&batch, &columns::shared(&self.columns, batch.schema_ref()))
            .and_then(|it| widening::convert(&it, &self.columns));
        let batch = batch.map_err(Fault::new)?;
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
        let stored =
            self.columns.fields().iter().map(|it| footer.schema().fields().find(it.name()));
        let wanted: Vec<_> = stored.flatten().map(|(index, _)| index).collect();
        if self.source.rules >= Rules::FORMAT_3 {
            refuse_months(&file, &footer, group, &wanted)?;
        }
        file.expect_cursors(footer.parquet_schema().num_columns());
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
        let footer = with_far_times(footer::load(&file)?.0, self.source.rules)?;
        self.file = Some((number, file.clone(), footer.clone()));
        Ok((file, footer))
    }
}
