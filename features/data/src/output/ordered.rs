//! Writes Parquet with ordered categories.
//!
//! Readers take their order from the dictionary page of the column. The library fills that page with the values
//! as they appear, so the pages of these columns are made here.

use std::collections::HashMap;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Schema, UInt32Type};
use bytes::Bytes;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::{ArrowColumnWriter, ArrowRowGroupWriterFactory, compute_leaves};
use parquet::basic::Encoding;
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::Result;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::writer::{SerializedFileWriter, SerializedPageWriter, TrackedWrite};
use parquet::schema::types::ColumnDescPtr;
use tempfile::NamedTempFile;

use crate::categories::is_ordered_text;

const PAGE_ROWS: usize = 16 << 10;
const ROW_GROUP_ROWS: usize = 1 << 20;

pub(super) struct OrderedWriter {
    pub(super) file: SerializedFileWriter<NamedTempFile>,
    factory: ArrowRowGroupWriterFactory,
    /// One for each column of Parquet, of which a nested field has several.
    columns: Vec<(ArrowColumnWriter, Option<Categories>)>,
    rows: usize,
}

#[derive(Default)]
struct Categories {
    numbers: HashMap<String, u32>,
    /// The content of the dictionary page.
    dictionary: Vec<u8>,
    /// The keys of the current row group.
    keys: Vec<Option<u32>>,
}

impl OrderedWriter {
    pub(super) fn new(writer: ArrowWriter<NamedTempFile>, schema: &Schema) -> Result<Self> {
        let (file, factory) = writer.into_serialized_writer()?;
        let field = |leaf| schema.field(file.schema_descr().get_column_root_idx(leaf));
        let categories = (0..).map(|leaf| is_ordered_text(field(leaf)).then(Categories::default));
        let columns = factory.create_column_writers(0)?.into_iter().zip(categories).collect();
        Ok(Self { file, factory, columns, rows: 0 })
    }

    /// Even a batch without rows adds its categories.
    pub(super) fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        let mut columns = self.columns.iter_mut();
        for (field, column) in rows.schema_ref().fields().iter().zip(rows.columns()) {
            for (leaf, (writer, categories)) in
                compute_leaves(field, column)?.iter().zip(&mut columns)
            {
                match categories {
                    Some(categories) => categories.add(column)?,
                    None => writer.write(leaf)?,
                }
            }
        }
        self.rows += rows.num_rows();
        if self.rows >= ROW_GROUP_ROWS { self.flush() } else { Ok(()) }
    }

    /// Ends the row group.
    pub(super) fn flush(&mut self) -> Result<()> {
        if std::mem::take(&mut self.rows) == 0 {
            return Ok(());
        }
        let next = self.factory.create_column_writers(self.file.flushed_row_groups().len() + 1)?;
        let descriptions = self.file.schema_descr().columns().to_vec();
        let mut group = self.file.next_row_group()?;
        for (((writer, categories), next), column) in
            self.columns.iter_mut().zip(next).zip(descriptions)
        {
            let writer = std::mem::replace(writer, next);
            if let Some(categories) = categories {
                let (pages, summary) = categories.take_chunk(column)?;
                group.append_column(&pages, summary)?;
            } else {
                // Some readers refuse a file in which only some columns have an index of their pages.
                let mut chunk = writer.close()?;
                (chunk.close_mut().column_index, chunk.close_mut().offset_index) = (None, None);
                chunk.append_to_row_group(&mut group)?;
            }
        }
        group.close().map(drop)
    }

    pub(super) fn memory_size(&self) -> usize {
        let size = |(writer, categories): &(ArrowColumnWriter, Option<Categories>)| {
            categories.as_ref().map_or_else(|| writer.memory_size(), |it| size_of_val(&it.keys[..]))
        };
        self.columns.iter().map(size).sum()
    }
}

impl Categories {
    /// Categories that earlier batches lacked go to the end.
    fn add(&mut self, column: &ArrayRef) -> Result<()> {
        let column = column.as_any_dictionary();
        let (names, keys) =
            (cast(column.values(), &DataType::Utf8)?, cast(column.keys(), &DataType::UInt32)?);
        let names = names.as_string::<i32>().iter();
        let numbers: Vec<_> = names.map(|name| Some(self.number_of(name?))).collect();
        let keys = keys.as_primitive::<UInt32Type>().iter();
        self.keys.extend(keys.map(|key| *numbers.get(key? as usize)?));
        Ok(())
    }

    fn number_of(&mut self, name: &str) -> u32 {
        let next = self.numbers.len() as u32;
        *self.numbers.entry(name.to_owned()).or_insert_with(|| {
            self.dictionary.extend((name.len() as u32).to_le_bytes());
            self.dictionary.extend(name.bytes());
            next
        })
    }

    /// Returns the pages of the row group, and their description.
    fn take_chunk(&mut self, column: ColumnDescPtr) -> Result<(Bytes, ColumnCloseResult)> {
        let (keys, mut bytes) = (std::mem::take(&mut self.keys), TrackedWrite::new(Vec::new()));
        let mut pages = SerializedPageWriter::new(&mut bytes);
        let mut write = |page: Page| {
            let size = page.buffer().len();
            pages.write_page(CompressedPage::new(page, size))
        };
        let (buf, num_values) = (self.dictionary.clone().into(), self.numbers.len() as u32);
        let first = write(Page::DictionaryPage {
            buf,
            num_values,
            encoding: Encoding::PLAIN,
            is_sorted: false,
        })?;
        let key_bits = (u32::BITS - num_values.saturating_sub(1).leading_zeros()).max(1);
        for keys in keys.chunks(PAGE_ROWS) {
            write(data_page(keys, key_bits, column.max_def_level() > 0))?;
        }
        let bytes = Bytes::from(bytes.into_inner()?);
        let metadata = ColumnChunkMetaData::builder(column)
            .set_encodings(vec![Encoding::PLAIN, Encoding::RLE, Encoding::RLE_DICTIONARY])
            .set_num_values(keys.len() as i64)
            .set_total_compressed_size(bytes.len() as i64)
            .set_total_uncompressed_size(bytes.len() as i64)
            .set_dictionary_page_offset(Some(0))
            .set_data_page_offset(first.bytes_written as i64)
            .build()?;
        let (bytes_written, rows_written) = (bytes.len() as u64, keys.len() as u64);
        let (bloom_filter, column_index, offset_index) = Default::default();
        Ok((
            bytes,
            ColumnCloseResult {
                bytes_written,
                rows_written,
                metadata,
                bloom_filter,
                column_index,
                offset_index,
            },
        ))
    }
}

/// A page says which rows have a value, how many bits a key has, and then the keys.
fn data_page(keys: &[Option<u32>], key_bits: u32, is_nullable: bool) -> Page {
    let mut content = Vec::new();
    if is_nullable {
        let levels = bit_packed(&Vec::from_iter(keys.iter().map(|key| key.is_some().into())), 1);
        content.extend((levels.len() as u32).to_le_bytes());
        content.extend(levels);
    }
    content.push(key_bits as u8);
    content.extend(bit_packed(&Vec::from_iter(keys.iter().flatten().copied()), key_bits));
    Page::DataPage {
        buf: content.into(),
        num_values: keys.len() as u32,
        encoding: Encoding::RLE_DICTIONARY,
        def_level_encoding: Encoding::RLE,
        rep_level_encoding: Encoding::RLE,
        statistics: None,
    }
}

/// Makes runs of up to 63 groups of eight numbers, so that the header of each is one byte.
fn bit_packed(numbers: &[u32], bits: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    for run in numbers.chunks(63 * 8) {
        let groups = run.len().div_ceil(8);
        bytes.push((groups as u8) << 1 | 1);
        let (mut pending, mut pending_bits) = (0_u64, 0);
        for number in run.iter().copied().chain(std::iter::repeat(0)).take(groups * 8) {
            pending |= u64::from(number) << pending_bits;
            pending_bits += bits;
            while pending_bits >= 8 {
                bytes.push(pending as u8);
                (pending, pending_bits) = (pending >> 8, pending_bits - 8);
            }
        }
    }
    bytes
}
