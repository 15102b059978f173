//! Pipelines whose rows a program takes itself.

use std::fmt;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use arrow::datatypes::SchemaRef;
use futures::future::BoxFuture;
use futures::{FutureExt, Stream, StreamExt};
use mobula_node::Node;
use tokio::sync::mpsc;

use super::builder::Pipeline;
use crate::bad::BadRow;
use crate::batch::Batch;
use crate::control::Control;
use crate::error::DataError;
use crate::run::{Definition, Event, stream};
use crate::source::{RowRun, chunks};
use crate::stage::RowCount;
use crate::{categories, widening};

/// These run the pipeline without a folder, so nothing continues after a crash. The first bad row is an error,
/// unless [`bad_rows_max`](Pipeline::bad_rows_max) is set; skipped rows and guesses are then logged as warnings.
///
/// # Errors
/// See [`DataError`].
///
/// # Examples
/// ```no_run
/// # async fn look(node: &mobula_node::Node) -> Result<(), mobula_data::DataError> {
/// let sales = mobula_data::Pipeline::csv("sales/");
/// println!("{} rows of {}", sales.count(node).await?, sales.schema(node).await?);
/// let mut batches = sales.shuffle(1).stream_batches(256, node);
/// while let Some(batch) = batches.next_batch().await? {
///     println!("{batch:?}");
/// }
/// # Ok(())
/// # }
/// ```
impl Pipeline {
    /// Returns the columns and their types. Of text it reads only the first 16 MiB, whereas a job looks at all rows
    /// and may find a wider type.
    pub async fn schema(&self, node: &Node) -> Result<SchemaRef, DataError> {
        stream::schema(self.clone().checked()?, node).await
    }

    /// Returns the number of rows. Stages that return one row for each, such as the decoding of audio, do not run.
    pub async fn count(&self, node: &Node) -> Result<u64, DataError> {
        let mut definition = self.clone().checked()?;
        while definition.stages.pop_if(|stage| stage.row_count == RowCount::Same).is_some() {}
        stream::count(definition, node).await
    }

    /// Returns the first rows. The stages get that many, and more only if they drop some.
    pub async fn head(&self, rows: u64, node: &Node) -> Result<Batch, DataError> {
        self.clone().limit_output(rows).collect(node).await
    }

    /// Returns all rows as one batch, to which no budget applies.
    pub async fn collect(&self, node: &Node) -> Result<Batch, DataError> {
        let (mut stream, mut batches) = (self.stream(node), Vec::new());
        while let Some(batch) = stream.next_batch().await? {
            batches.extend(batch.arrow().cloned());
        }
        Ok(widening::concat(&batches).map_err(DataError::Invalid)?.into())
    }

    /// Returns the rows in their order, in batches of any length. Without any rows, there is one empty batch.
    pub fn stream(&self, node: &Node) -> RowStream {
        RowStream::new(self.clone(), None, node)
    }

    /// Like [`stream`](Self::stream), but with [`RowStream::take_places`]. It is for pipelines without stages.
    #[doc(hidden)]
    pub fn stream_with_places(mut self, node: &Node) -> RowStream {
        self.definition.locates_rows = true;
        RowStream::new(self, None, node)
    }

    /// Like [`stream`](Self::stream), but all batches except the last have so many rows.
    pub fn stream_batches(&self, rows: usize, node: &Node) -> RowStream {
        RowStream::new(
            self.clone().require(rows > 0, "a batch needs at least one row"),
            Some(rows),
            node,
        )
    }
}

/// The batches of a running [`Pipeline`], which computes ahead within its memory budget. Dropping it stops the
/// pipeline.
#[must_use]
pub struct RowStream {
    events: mpsc::Receiver<Event>,
    running: Option<BoxFuture<'static, Result<(), DataError>>>,
    failure: Option<DataError>,
    bad_rows: Vec<BadRow>,
    notes: Vec<String>,
    places: Vec<RowRun>,
}

impl RowStream {
    /// Returns the next batch, or none at the end.
    ///
    /// # Errors
    /// See [`DataError`]. No batch follows an error.
    pub async fn next_batch(&mut self) -> Result<Option<Batch>, DataError> {
        self.next().await.transpose()
    }

    /// Takes the bad rows that were skipped since the last call.
    pub fn take_bad_rows(&mut self) -> Vec<BadRow> {
        std::mem::take(&mut self.bad_rows)
    }

    /// Takes the notes since the last call. The notes that name the files that are left out, and what was
    /// guessed about the input, arrive before the first batch.
    pub fn take_notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notes)
    }

    /// Takes the places of further rows, in their order. They arrive no later than those rows.
    #[doc(hidden)]
    pub fn take_places(&mut self) -> Vec<RowRun> {
        std::mem::take(&mut self.places)
    }

    fn new(pipeline: Pipeline, batch_rows: Option<usize>, node: &Node) -> Self {
        let (sender, events) = mpsc::channel(2);
        let (running, failure) = match pipeline.checked() {
            Ok(definition) => (Some(stream::rows(definition, batch_rows, sender, node)), None),
            Err(mistake) => (None, Some(mistake)),
        };
        let (bad_rows, notes, places) = Default::default();
        Self { events, running, failure, bad_rows, notes, places }
    }

    pub(crate) fn poll_event(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Event, DataError>>> {
        if let Some(Poll::Ready(result)) = self.running.as_mut().map(|it| it.poll_unpin(context)) {
            (self.running, self.failure) = (None, result.err());
            self.events.close();
        }
        match ready!(self.events.poll_recv(context)) {
            Some(event) => Poll::Ready(Some(Ok(event))),
            None if self.running.is_some() => Poll::Pending,
            None => Poll::Ready(self.failure.take().map(Err)),
        }
    }
}

impl Stream for RowStream {
    type Item = Result<Batch, DataError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            match ready!(self.poll_event(context)?) {
                Some(Event::Rows(rows)) => return Poll::Ready(Some(Ok(rows.into()))),
                Some(Event::Bad(row)) => {
                    tracing::warn!(target: "mobula::data", "skipped {row}");
                    self.bad_rows.push(row);
                }
                Some(Event::Note(note)) => {
                    tracing::warn!(target: "mobula::data", "{note}");
                    self.notes.push(note);
                }
                Some(Event::Places(runs)) => self.places.extend(runs),
                None => return Poll::Ready(None),
            }
        }
    }
}

impl fmt::Debug for RowStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RowStream").finish_non_exhaustive()
    }
}

/// Reads Parquet files, such as the output of a job, into one batch. No budget applies.
///
/// # Errors
/// Fails if there is no such file, if one is damaged, or if the job has not finished.
pub async fn read_parquet(path: impl AsRef<Path>) -> Result<Batch, DataError> {
    let (path, control) = (path.as_ref().to_owned(), Control::new());
    let read = tokio::task::spawn_blocking(move || {
        let Definition { input, options, .. } = Pipeline::parquet(&path).definition;
        let source = input.source(&options, &control)?;
        let batches =
            chunks(&*source).map(|chunk| chunk.map(|it| it.rows)).collect::<Result<Vec<_>, _>>()?;
        categories::concat(&source.outline().schema, &batches)
            .map_err(|it| DataError::input(&path, it))
    });
    Ok(read.await.map_err(|cause| DataError::Thread(cause.to_string()))??.into())
}
