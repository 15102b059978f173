//! Converts the JSON lines of a checkpoint to Parquet. Their types are found as they are written.

use std::fs::File;
use std::io::{BufRead, BufReader, Seek};
use std::path::Path;
use std::sync::Arc;

use mobula_actors::Fault;
use mobula_data::arrow::array::{ArrayRef, RecordBatch};
use mobula_data::arrow::datatypes::{DataType, FieldRef, Fields, Schema, SchemaRef};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::properties::WriterProperties;

use super::Types;
use super::columns::{Kind, columns};
use super::rows::{Form, to_json};

const BATCH_BYTES: usize = 256 << 10;
const ROW_GROUP_BYTES: usize = 64 << 20;

/// What decides the columns of the next file, apart from its rows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Converter {
    pub(crate) stated: Types,
    previous: Fields,
    /// The kind of the rows for the next file.
    next: Option<Kind>,
}

impl Converter {
    /// Continues with the columns of a published file.
    pub(crate) fn resume(&mut self, file: File, path: &Path) -> Result<(), Fault> {
        let footer = ParquetRecordBatchReaderBuilder::try_new(file).map_err(|error| {
            Fault::permanent(format!("{} is damaged ({error}): restore it", path.display()))
        })?;
        self.previous = footer.schema().fields().clone();
        Ok(())
    }

    /// Makes room in the next file for an event. This fails if no type holds it together with the others.
    pub(crate) fn admit(&mut self, event: &[u8]) -> Result<(), Fault> {
        let json = str::from_utf8(event)?.trim_start();
        let kind = self.next.take().unwrap_or_else(|| self.first_kind());
        let widened = match json.starts_with('{') {
            true => self.next.insert(kind).widen(json, 0),
            false => self.next.insert(kind).widen(&format!(r#"{{"value":{json}}}"#), 0),
        };
        widened.map_err(refused)
    }

    /// Writes the next file, and returns whether its columns differ from those of the one before.
    pub(crate) fn convert(&mut self, lines: &File, target: &File) -> Result<bool, Fault> {
        let Some(DataType::Struct(fields)) = self.next.take().map(|kind| kind.data_type()) else {
            return Err(refused(Fault::new("the events have no fields")));
        };
        let mut writer = TableWriter::new(target, &fields)?;
        for_batches(lines, |rows| writer.write(columns(&fields, rows).map_err(refused)?))?;
        writer.finish()?;
        Ok(std::mem::replace(&mut self.previous, fields) != self.previous)
    }

    /// Returns the columns of the last file that another file lacks or has with another type.
    pub(crate) fn changes_since(&self, earlier: File) -> Result<Vec<String>, Fault> {
        let footer = ParquetRecordBatchReaderBuilder::try_new(earlier)?;
        let is_new = |field: &&FieldRef| !footer.schema().fields().iter().any(|it| it == *field);
        Ok(self.previous.iter().filter(is_new).map(|field| field.name().clone()).collect())
    }

    /// Copies a file with the columns of the last file. This fails if a value does not fit them.
    pub(crate) fn widen(&self, earlier: File, target: &File) -> Result<(), Fault> {
        let mut writer = TableWriter::new(target, &self.previous)?;
        for rows in ParquetRecordBatchReaderBuilder::try_new(earlier)?.build()? {
            let objects = to_json(&rows?, Form::Exact)?;
            let objects = objects.iter().map(|it| str::from_utf8(it));
            writer.write(columns(&self.previous, &objects.collect::<Result<Vec<_>, _>>()?)?)?;
        }
        writer.finish()
    }

    /// Returns the kind of the rows of a file that has none yet.
    fn first_kind(&self) -> Kind {
        let known = self.previous.iter().map(|it| (it.name().clone(), Kind::of(it.data_type())));
        let mut members: Vec<_> = known.collect();
        for (name, kind) in &self.stated {
            match members.iter_mut().find(|member| member.0 == *name) {
                Some(member) => member.1 = Kind::Stated(kind.clone()),
                None => members.push((name.clone(), Kind::Stated(kind.clone()))),
            }
        }
        Kind::Object(members)
    }
}

struct TableWriter<'a> {
    writer: ArrowWriter<&'a File>,
    schema: SchemaRef,
}

impl<'a> TableWriter<'a> {
    fn new(target: &'a File, fields: &Fields) -> Result<Self, Fault> {
        let schema = Arc::new(Schema::new(fields.clone()));
        let properties =
            WriterProperties::builder().set_compression(Compression::ZSTD(ZstdLevel::default()));
        let writer = ArrowWriter::try_new(target, schema.clone(), Some(properties.build()))?;
        Ok(Self { writer, schema })
    }

    fn write(&mut self, columns: Vec<ArrayRef>) -> Result<(), Fault> {
        self.writer.write(&RecordBatch::try_new(self.schema.clone(), columns)?)?;
        if self.writer.memory_size() >= ROW_GROUP_BYTES {
            self.writer.flush()?;
        }
        Ok(())
    }

    fn finish(self) -> Result<(), Fault> {
        Ok(self.writer.close().map(drop)?)
    }
}

/// An event that is no object becomes the field `value` of one.
fn for_batches(
    mut lines: &File,
    mut take: impl FnMut(&[&str]) -> Result<(), Fault>,
) -> Result<(), Fault> {
    lines.rewind()?;
    let (mut lines, mut text) = (BufReader::with_capacity(BATCH_BYTES, lines), String::new());
    loop {
        text.clear();
        while let start @ ..BATCH_BYTES = text.len()
            && lines.read_line(&mut text)? > 0
        {
            if !text[start..].trim_start().starts_with('{') {
                text.insert_str(start, r#"{"value":"#);
                text.insert(text.len() - 1, '}');
            }
        }
        if text.is_empty() {
            return Ok(());
        }
        take(&text.lines().map(str::trim_start).collect::<Vec<_>>())?;
    }
}

fn refused(cause: Fault) -> Fault {
    Fault::permanent(format!(
        "{cause}: change the events with `map`, or set the option `types` to COLUMN:text, which holds any value"
    ))
}
