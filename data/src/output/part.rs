//! The files of one piece.

use std::io::Write;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use mobula_actors::Fault;
use parquet::file::metadata::{KeyValue, ParquetMetaDataReader};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use super::{Output, ParquetWriter, Plan};
use crate::bad::BadRow;
use crate::error::Result;
use crate::storage::Entry;

/// With the underscore, readers of a Parquet dataset ignore these files.
pub(super) const BAD_PREFIX: &str = "bad/_part-";
const SUMMARY_KEY: &str = "mobula.piece";

pub(super) fn name(piece: usize) -> String {
    format!("part-{piece:06}.parquet")
}

pub(super) fn is_name(file: &str) -> bool {
    let number = file.strip_prefix("part-").and_then(|rest| rest.strip_suffix(".parquet"));
    number.and_then(|number| number.parse().ok()).is_some_and(|piece| name(piece) == file)
}

/// What the footer of a part says about its piece.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) rows: u64,
    pub(crate) bad_rows: u64,
    pub(crate) bad_file: Option<String>,
    /// The id of its plan, which earlier releases have left out.
    plan: Option<String>,
}

impl Summary {
    /// `None` if the piece is not done.
    pub(crate) fn of(output: &Output, plan: &Plan, piece: usize) -> Result<Option<Self>> {
        let Some(file) = output.find(&name(piece))? else { return Ok(None) };
        let name = name(piece);
        let summary = Self::read(output, &file).map_err(|cause| {
            output.error(format!("{name}: {cause}; if it is damaged, remove it and run again"))
        })?;
        if summary.plan.as_ref().is_some_and(|id| *id != plan.id) {
            return Err(output.changed(format!("{name} is from a job that may still be running")));
        }
        Ok(Some(summary))
    }

    fn read(output: &Output, file: &Entry) -> Result<Self, Fault> {
        let footer = ParquetMetaDataReader::new().parse_and_finish(&output.storage.open(file)?)?;
        let mut entries = footer.file_metadata().key_value_metadata().into_iter().flatten();
        let text = entries.find(|entry| entry.key == SUMMARY_KEY).and_then(|it| it.value.as_ref());
        Ok(serde_json::from_str(text.ok_or_else(|| Fault::new("another program has written it"))?)?)
    }
}

/// The output of a piece that is being processed. Dropping it leaves nothing behind.
pub(crate) struct Part<'a> {
    output: &'a Output,
    writer: ParquetWriter,
    bad: Option<NamedTempFile>,
    summary: Summary,
}

impl<'a> Part<'a> {
    pub(crate) fn new(
        output: &'a Output,
        plan: &Plan,
        schema: &SchemaRef,
        buffer_bytes: usize,
    ) -> Result<Self> {
        let writer = ParquetWriter::new(output.draft()?, schema, buffer_bytes)
            .map_err(|it| output.error(it))?;
        let summary = Summary { plan: Some(plan.id.clone()), ..Summary::default() };
        Ok(Self { output, writer, bad: None, summary })
    }

    pub(crate) fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        self.summary.rows += rows.num_rows() as u64;
        self.writer.write(rows).map_err(|cause| self.output.error(cause))
    }

    pub(crate) fn write_bad(&mut self, row: &BadRow) -> Result<()> {
        self.summary.bad_rows += 1;
        let file = self.bad.take().map_or_else(|| self.output.draft(), Ok)?;
        let line = serde_json::to_string(row).map_err(|cause| self.output.error(cause))? + "\n";
        self.bad.insert(file).write_all(line.as_bytes()).map_err(|cause| self.output.error(cause))
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.writer.buffered_bytes()
    }

    /// Returns false if another run has published the piece first.
    pub(crate) fn publish(self, piece: usize) -> Result<bool> {
        let Self { output, writer, bad, mut summary } = self;
        if let Some(bad) = bad {
            let name = format!("{BAD_PREFIX}{piece:06}-{:016x}.jsonl", fastrand::u64(..));
            output.publish(bad, summary.bad_file.insert(name))?;
        }
        let summary = serde_json::to_string(&summary).map_err(|cause| output.error(cause))?;
        let draft = writer.finish(Some(KeyValue::new(SUMMARY_KEY.into(), summary)));
        output.publish(draft.map_err(|cause| output.error(cause))?, &name(piece))
    }
}
