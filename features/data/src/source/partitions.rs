//! Adds the columns that only the names of folders hold, as in `year=2024/`.

use std::collections::HashMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray, UInt32Array};
use arrow::compute::{CastOptions, cast_with_options, take};
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use percent_encoding::percent_decode_str;

use super::{Chunk, Outline, Reader, Source};
use crate::error::{DataError, Result};
use crate::memory::added_bytes;
use crate::output::{NULL_PARTITION, PARTITIONS_KEY};

struct Partitioned {
    files: Arc<dyn Source>,
    outline: Outline,
    /// Each with its value for each file.
    columns: Vec<(FieldRef, ArrayRef)>,
    numbers: HashMap<String, u32>,
}

/// Only the folders below the `bases` count. A column that the files have themselves stays as it is.
pub(super) fn add(files: Arc<dyn Source>, bases: &[PathBuf]) -> Arc<dyn Source> {
    let Outline { files: entries, schema, .. } = files.outline();
    let found: Vec<_> = entries.iter().map(|file| partitions(&file.path, bases)).collect();
    let stated = files.outline().metadata.get(PARTITIONS_KEY);
    let types: HashMap<String, String> =
        stated.and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default();
    let mut columns = Vec::<(FieldRef, ArrayRef)>::new();
    for (name, _) in found.iter().flatten() {
        let is_new = columns.iter().all(|(field, _)| field.name() != name);
        if is_new && schema.fields().find(name).is_none() {
            let stated = types.get(name).and_then(|kind| kind.parse().ok());
            let values = column(name, &found, stated);
            columns.push((Field::new(name, values.data_type().clone(), true).into(), values));
        }
    }
    if columns.is_empty() {
        return files;
    }
    let mut outline = Outline { schema: extended(schema, &columns), ..files.outline().clone() };
    outline.drop_lists_of_columns();
    let numbers = entries.iter().map(|file| file.name()).zip(0..).collect();
    Arc::new(Partitioned { files, outline, columns, numbers })
}

/// Whether a folder of the file gives it this column.
pub(super) fn has(file: &Path, bases: &[PathBuf], column: &str) -> bool {
    partitions(file, bases).iter().any(|(name, _)| name == column)
}

impl Source for Partitioned {
    fn outline(&self) -> &Outline {
        &self.outline
    }

    fn reader_of(&self, columns: SchemaRef, chunk_bytes: usize) -> Box<dyn Reader + '_> {
        let rows = self.files.reader_of(self.files.outline().own_columns(&columns), chunk_bytes);
        Box::new(PartitionReader { source: self, rows })
    }
}

struct PartitionReader<'a> {
    source: &'a Partitioned,
    rows: Box<dyn Reader + 'a>,
}

impl Reader for PartitionReader<'_> {
    fn read(&mut self, rows: Range<u64>) -> Result<Chunk> {
        let (chunk, Partitioned { columns, numbers, .. }) = (self.rows.read(rows)?, self.source);
        // All rows of a chunk are from one file.
        let length = chunk.rows.num_rows();
        let file = if length == 0 { String::new() } else { (chunk.place)(0).0 };
        let indexes = UInt32Array::from_value(numbers.get(&file).copied().unwrap_or(0), length);
        let added = columns.iter().map(|(_, values)| take(values, &indexes, None));
        let all =
            chunk.rows.columns().iter().cloned().map(Ok).chain(added).collect::<Result<_, _>>();
        let rows = all
            .and_then(|all| RecordBatch::try_new(extended(chunk.rows.schema_ref(), columns), all))
            .map_err(|cause| DataError::input(Path::new(&file), cause))?;
        Ok(Chunk { bytes: chunk.bytes + added_bytes(&chunk.rows, &rows), rows, ..chunk })
    }
}

fn extended(schema: &Schema, columns: &[(FieldRef, ArrayRef)]) -> SchemaRef {
    let fields = schema.fields().iter().chain(columns.iter().map(|(field, _)| field));
    Schema::new(fields.cloned().collect::<Vec<_>>()).into()
}

fn partitions(file: &Path, bases: &[PathBuf]) -> Vec<(String, Option<String>)> {
    let relative = bases.iter().find_map(|base| file.strip_prefix(base).ok());
    let folders = relative.and_then(Path::parent).into_iter().flatten();
    let decode = |text: &str| {
        percent_decode_str(text).decode_utf8().map_or_else(|_| text.to_owned(), String::from)
    };
    let pairs = folders.filter_map(|folder| folder.to_str()?.split_once('='));
    pairs
        .filter(|(name, _)| !name.is_empty())
        .map(|(name, value)| (decode(name), (value != NULL_PARTITION).then(|| decode(value))))
        .collect()
}

/// Unless a job has stated its type, it has integers only if that changes no value, so `007` and `01` stay text.
fn column(
    name: &str,
    files: &[Vec<(String, Option<String>)>],
    stated: Option<DataType>,
) -> ArrayRef {
    let values = files.iter().map(|pairs| {
        let (_, value) = pairs.iter().rfind(|(key, _)| key == name)?;
        value.as_ref()
    });
    let strict = CastOptions { safe: false, ..CastOptions::default() };
    let texts = values.clone().collect::<StringArray>();
    if let Some(column) = stated.and_then(|kind| cast_with_options(&texts, &kind, &strict).ok()) {
        return column;
    }
    let integer = |text: &String| text.parse::<i64>().ok().filter(|it| it.to_string() == *text);
    if values.clone().flatten().all(|text| integer(text).is_some()) {
        return Arc::new(values.map(|value| value.and_then(integer)).collect::<Int64Array>());
    }
    Arc::new(texts)
}
