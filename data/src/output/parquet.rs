//! Writes Parquet with a bounded buffer.

use arrow::array::RecordBatch;
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Metadata, Schema, SchemaRef, TimeUnit};
use parquet::arrow::{ArrowSchemaConverter, ArrowWriter};
use parquet::basic::{Compression, ConvertedType, Encoding, Type};
use parquet::errors::Result;
use parquet::file::metadata::KeyValue;
use parquet::file::properties::{EnabledStatistics, WriterProperties, WriterPropertiesBuilder};
use parquet::schema::types::ColumnDescPtr;
use tempfile::NamedTempFile;

use crate::columns::map_leaves;
use crate::storage::evict;

const ROW_GROUP_BYTES_MAX: usize = 32 << 20;
/// A column of measurements exceeds this soon, and is then written without a dictionary.
const FLOAT_DICTIONARY_BYTES: usize = 128 << 10;

pub(crate) struct ParquetWriter {
    writer: ArrowWriter<NamedTempFile>,
    schema: SchemaRef,
    buffer_bytes: usize,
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
        let properties =
            ArrowSchemaConverter::new().convert(schema)?.columns().iter().fold(defaults, tune);
        let writer = ArrowWriter::try_new(file, schema.clone(), Some(properties.build()))?;
        Ok(Self {
            writer,
            schema: schema.clone(),
            buffer_bytes: buffer_bytes.min(ROW_GROUP_BYTES_MAX),
        })
    }

    pub(crate) fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        let strict = CastOptions { safe: false, ..CastOptions::default() };
        let columns = rows.columns().iter().zip(self.schema.fields());
        let columns = columns.map(|(column, field)| match field.data_type() {
            kind if kind == column.data_type() => Ok(column.clone()),
            kind => cast_with_options(column, kind, &strict),
        });
        let columns = columns.collect::<Result<_, _>>()?;
        self.writer.write(&RecordBatch::try_new(self.schema.clone(), columns)?)?;
        if self.buffered_bytes() >= self.buffer_bytes {
            self.writer.flush()?;
            evict(self.writer.inner().as_file());
        }
        Ok(())
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.writer.memory_size()
    }

    pub(crate) fn finish(mut self, metadata: Option<KeyValue>) -> Result<NamedTempFile> {
        if let Some(metadata) = metadata {
            self.writer.append_key_value_metadata(metadata);
        }
        self.writer.into_inner()
    }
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
    let is_opaque = match column.physical_type() {
        Type::BYTE_ARRAY if column.converted_type() == ConvertedType::UTF8 => {
            return properties.set_column_dictionary_enabled(path(), true);
        }
        Type::INT32 | Type::INT64 => {
            return properties.set_column_encoding(path(), Encoding::DELTA_BINARY_PACKED);
        }
        Type::DOUBLE if column.max_rep_level() == 0 => {
            return properties
                .set_column_dictionary_enabled(path(), true)
                .set_column_dictionary_page_size_limit(path(), FLOAT_DICTIONARY_BYTES);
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
