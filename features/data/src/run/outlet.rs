//! Cuts the rows of a stream to what is wanted, and sends them.

use arrow::array::RecordBatch;
use arrow::datatypes::{Metadata, Schema, SchemaRef};
use tokio::sync::mpsc;

use super::site::Definition;
use crate::bad::BadRow;
use crate::control::Control;
use crate::error::{DataError, Result};
use crate::limits::NOTES_MAX;
use crate::source::{Outline, RowRun};
use crate::widening;

/// A note names at most this many of the files that are left out.
const NAMED_FILES_MAX: usize = 10;

pub(crate) enum Event {
    Rows(RecordBatch),
    Bad(BadRow),
    Note(String),
    /// Where the next rows are in the input.
    Places(Vec<RowRun>),
}

/// Which of the waiting rows are sent.
#[derive(Clone, Copy)]
pub(super) enum Flush {
    FullBatches,
    /// No more rows follow, so the last batch may be short.
    All,
}

pub(super) struct Outlet<'a> {
    /// None if the rows are only counted.
    events: Option<mpsc::Sender<Event>>,
    control: &'a Control,
    /// The rows that are still to be skipped, the most that may follow, and those that were taken.
    skip: u64,
    left: u64,
    taken: u64,
    batch_rows: Option<usize>,
    pending: Vec<RecordBatch>,
    metadata: Metadata,
    /// The schema of the last batch. A later batch is at least as wide, even if it was computed earlier.
    schema: Option<SchemaRef>,
}

impl<'a> Outlet<'a> {
    pub(super) fn new(
        definition: &Definition,
        batch_rows: Option<usize>,
        events: Option<mpsc::Sender<Event>>,
        control: &'a Control,
    ) -> Self {
        let (skip, left) = (definition.skip, definition.limit.unwrap_or(u64::MAX));
        let (pending, metadata, schema) = Default::default();
        Self { events, control, skip, left, taken: 0, batch_rows, pending, metadata, schema }
    }

    pub(super) fn is_counting(&self) -> bool {
        self.events.is_none()
    }

    pub(super) fn is_full(&self) -> bool {
        self.left == 0
    }

    pub(super) fn taken(&self) -> u64 {
        self.taken
    }

    pub(super) fn begin(&mut self, outline: &Outline, keeps_metadata: bool) -> Result<()> {
        if keeps_metadata {
            self.metadata = outline.metadata.clone();
            self.metadata.retain(|key, _| !key.starts_with("mobula."));
        }
        let left_out = left_out_note(&outline.left_out);
        let mut notes = left_out.iter().chain(&outline.notes).take(NOTES_MAX);
        notes.try_for_each(|note| self.send(Event::Note(note.clone())))
    }

    pub(super) fn take(&mut self, rows: &RecordBatch) -> Result<()> {
        let skipped = self.skip.min(rows.num_rows() as u64);
        let length = self.left.min(rows.num_rows() as u64 - skipped);
        (self.skip, self.left, self.taken) =
            (self.skip - skipped, self.left - length, self.taken + length);
        self.pending.extend((length > 0).then(|| rows.slice(skipped as usize, length as usize)));
        self.flush(Flush::FullBatches)
    }

    pub(super) fn flush(&mut self, flush: Flush) -> Result<()> {
        let waiting: usize = self.pending.iter().map(RecordBatch::num_rows).sum();
        let length = self.batch_rows.unwrap_or(waiting).max(1);
        let batches = match flush {
            Flush::FullBatches => waiting / length,
            Flush::All => waiting.div_ceil(length),
        };
        for _ in 0..batches {
            let (mut parts, mut missing) = (Vec::new(), length);
            while missing > 0 && !self.pending.is_empty() {
                let next = self.pending.remove(0);
                let used = missing.min(next.num_rows());
                self.pending.splice(
                    0..0,
                    (used < next.num_rows()).then(|| next.slice(used, next.num_rows() - used)),
                );
                parts.push(next.slice(0, used));
                missing -= used;
            }
            self.send_rows(widening::concat(&parts).map_err(DataError::Invalid)?)?;
        }
        Ok(())
    }

    pub(super) fn send_rows(&mut self, rows: RecordBatch) -> Result<()> {
        let schema = match &self.schema {
            Some(last) => widening::widened(last, rows.schema_ref()).map_err(DataError::Invalid)?,
            None => {
                Schema::new_with_metadata(rows.schema_ref().fields().clone(), self.metadata.clone())
                    .into()
            }
        };
        let rows =
            widening::convert(&rows, self.schema.insert(schema)).map_err(DataError::Invalid)?;
        self.send(Event::Rows(rows))
    }

    pub(super) fn send(&self, event: Event) -> Result<()> {
        let Some(events) = &self.events else { return Ok(()) };
        self.control.block_on(events.send(event))?.map_err(|_| DataError::Stopped)
    }
}

pub(super) fn left_out_note(files: &[String]) -> Option<String> {
    let names = files[..files.len().min(NAMED_FILES_MAX)].join(", ");
    let fact = match files.len() {
        0 => return None,
        1 => format!("{names} is left out"),
        count @ ..=NAMED_FILES_MAX => format!("{count} files are left out: {names}"),
        count => format!("{count} files are left out, such as {names}"),
    };
    Some(format!("{fact}; to read a file with another name, rename it or match it with a pattern"))
}
