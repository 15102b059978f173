//! Writes and reads back Parquet with a bounded buffer.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Metadata, Schema, SchemaRef, TimeUnit};
use bytes::Bytes;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ParquetRecordBatchReaderBuilder};
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::arrow::{ArrowSchemaConverter, ArrowWriter};
use parquet::basic::{Compression, ConvertedType, Encoding, Type};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::{ColumnChunkMetaData, KeyValue, RowGroupMetaData};
use parquet::file::properties::{EnabledStatistics, WriterProperties, WriterPropertiesBuilder};
use parquet::file::reader::{ChunkReader, Length};
use parquet::schema::types::ColumnDescPtr;
use tempfile::NamedTempFile;

use super::ordered::OrderedWriter;
use crate::annotations::Annotations;
use crate::categories::{is_ordered_text, ordered_only_if};
use crate::columns::map_leaves;
use crate::limits::BATCH_ROWS_MAX;
use crate::storage::evict;
use crate::widening;

const READ_BYTES: u64 = 2 << 20;
const ROW_GROUP_BYTES_MAX: usize = 32 << 20;
/// A column of measurements or sentences exceeds this soon, and is then written without a dictionary.
const DICTIONARY_BYTES: usize = 128 << 10;

pub(crate) struct ParquetWriter {
    writer: Writer,
    schema: SchemaRef,
    buffer_bytes: usize,
}

enum Writer {
    Plain(Box<ArrowWriter<NamedTempFile>>),
    Ordered(Box<OrderedWriter>),
}

impl ParquetWriter {
    pub(crate) fn new(
        file: NamedTempFile,
        schema: &SchemaRef,
        buffer_bytes: usize,
    ) -> Result<Self> {
        let metadata =
            schema.metadata().iter().map(|(key, value)| KeyValue::new(key.clone(), value.clone()));
        let defaults = WriterProperties::builder()
            .set_key_value_metadata(Some(metadata.collect()))
            .set_compression(Compression::SNAPPY)
            .set_dictionary_enabled(false);
        let annotations = Annotations::of(schema.metadata());
        let stored = annotations.apply(ArrowSchemaConverter::new().convert(schema)?)?;
        let options = ArrowWriterOptions::new()
            .with_properties(stored.columns().iter().fold(defaults, tune).build())
            .with_skip_arrow_metadata(annotations.are_complete)
            .with_parquet_schema(stored);
        let claimed = ordered_only_if(schema, is_ordered_text);
        let writer = ArrowWriter::try_new_with_options(file, claimed, options)?;
        let writer = match schema.fields().iter().any(|field| is_ordered_text(field)) {
            true => Writer::Ordered(OrderedWriter::new(writer, schema)?.into()),
            false => Writer::Plain(writer.into()),
        };
        Ok(Self {
            writer,
            schema: schema.clone(),
            buffer_bytes: buffer_bytes.min(ROW_GROUP_BYTES_MAX),
        })
    }

    pub(crate) fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        let rows = widening::convert(rows, &self.schema).map_err(ParquetError::General)?;
        match &mut self.writer {
            Writer::Plain(writer) => writer.write(&rows)?,
            Writer::Ordered(writer) => writer.write(&rows)?,
        }
        if self.buffered_bytes() >= self.buffer_bytes {
            self.flush()?;
        }
        Ok(())
    }

    /// Ends the row group.
    pub(super) fn flush(&mut self) -> Result<()> {
        match &mut self.writer {
            Writer::Plain(writer) => writer.flush().inspect(|()| evict(writer.inner().as_file())),
            Writer::Ordered(writer) => {
                writer.flush().inspect(|()| evict(writer.file.inner().as_file()))
            }
        }
    }

    pub(super) fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        match &self.writer {
            Writer::Plain(writer) => writer.memory_size(),
            Writer::Ordered(writer) => writer.memory_size(),
        }
    }

    pub(crate) fn finish(self, metadata: Option<KeyValue>) -> Result<NamedTempFile> {
        let mut file = match self.writer {
            Writer::Plain(writer) => writer.into_serialized_writer()?.0,
            Writer::Ordered(mut writer) => writer.flush().map(|()| writer.file)?,
        };
        if let Some(metadata) = metadata {
            file.append_key_value_metadata(metadata);
        }
        file.into_inner()
    }
}

/// Reads a file that a job has written, in batches of a few MiB.
pub(super) fn batches(
    file: impl ChunkReader + 'static,
) -> Result<impl Iterator<Item = Result<RecordBatch>>> {
    let footer = ArrowReaderMetadata::load(&file, Default::default())?;
    let file = Arc::new(file);
    let groups = footer.metadata().row_groups().iter();
    let row_bytes = groups.map(|group| decoded_bytes(group) / group.num_rows().max(1) as u64).max();
    let rows = (READ_BYTES / row_bytes.unwrap_or(0).max(1)) as usize;
    let groups = 0..footer.metadata().num_row_groups();
    let read = move |group| {
        let reader = ParquetRecordBatchReaderBuilder::new_with_metadata(
            Shared(file.clone()),
            footer.clone(),
        );
        reader.with_row_groups(vec![group]).with_batch_size(rows.clamp(1, BATCH_ROWS_MAX)).build()
    };
    // A batch from two row groups would get a new dictionary, and lose the order of its categories.
    Ok(groups.map(read).flat_map(|reader| {
        let (batches, failure) = reader.map_or_else(|it| (None, Some(it)), |it| (Some(it), None));
        batches.into_iter().flatten().map(|rows| Ok(rows?)).chain(failure.map(Err))
    }))
}

/// A file that the readers of several row groups use in turn.
struct Shared<F>(Arc<F>);

impl<F: Length> Length for Shared<F> {
    fn len(&self) -> u64 {
        self.0.len()
    }
}

impl<F: ChunkReader> ChunkReader for Shared<F> {
    type T = F::T;

    fn get_read(&self, start: u64) -> Result<F::T> {
        self.0.get_read(start)
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        self.0.get_bytes(start, length)
    }
}

/// Encoded columns can be far smaller than their values in memory.
pub(crate) fn decoded_bytes(group: &RowGroupMetaData) -> u64 {
    let decoded = |column: &ColumnChunkMetaData| {
        let texts = column.unencoded_byte_array_data_bytes().unwrap_or(0);
        column.uncompressed_size().max(texts).max(column.num_values().saturating_mul(8)).max(0)
            as u64
    };
    group.columns().iter().map(decoded).fold(0, u64::saturating_add)
}

/// Replaces the kinds of time that Parquet lacks, and that other programs would read as integers.
pub(crate) fn storable(schema: &Schema, metadata: Metadata) -> SchemaRef {
    let fields = map_leaves(schema.fields(), &mut |kind| match kind {
        DataType::Timestamp(TimeUnit::Second, zone) => {
            DataType::Timestamp(TimeUnit::Millisecond, zone.clone())
        }
        DataType::Time32(TimeUnit::Second) => DataType::Time32(TimeUnit::Millisecond),
        DataType::Date64 => DataType::Date32,
        kind => kind.clone(),
    });
    Schema::new_with_metadata(fields, metadata).into()
}

/// By default the writer hashes every value into a dictionary, which is most of its time and pays only
/// for text and for floats that repeat, such as prices. Media and vectors hardly compress, and nobody
/// filters by their minimum.
fn tune(properties: WriterPropertiesBuilder, column: &ColumnDescPtr) -> WriterPropertiesBuilder {
    let path = || column.path().clone();
    let with_dictionary = |properties: WriterPropertiesBuilder| {
        properties
            .set_column_dictionary_enabled(path(), true)
            .set_column_dictionary_page_size_limit(path(), DICTIONARY_BYTES)
    };
    let is_opaque = match column.physical_type() {
        Type::BYTE_ARRAY if column.converted_type() == ConvertedType::UTF8 => {
            return with_dictionary(properties);
        }
        Type::INT32 | Type::INT64 => {
            return properties.set_column_encoding(path(), Encoding::DELTA_BINARY_PACKED);
        }
        Type::DOUBLE if column.max_rep_level() == 0 => {
            return with_dictionary(properties);
        }
        Type::BYTE_ARRAY => true,
        Type::FLOAT => column.max_rep_level() > 0,
        _ => false,
    };
    if !is_opaque {
        return properties;
    }
    properties
        .set_column_compression(path(), Compression::UNCOMPRESSED)
        .set_column_statistics_enabled(path(), EnabledStatistics::None)
}
