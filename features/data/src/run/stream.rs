//! Runs a pipeline without a folder, and hands its rows to a program in their order.
//!
//! The workers take consecutive pieces. The worker whose turn it is delivers its rows at once, and the others
//! keep theirs until it is their turn. A worker whose buffer is full waits for its turn.
//!
//! - **JS-1** The rows arrive in the order of the input, however many workers there are.
//! - **JS-2** Unless the pipeline states a share of bad rows, a bad row ends the run with an error.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use futures::future::BoxFuture;
use mobula_node::Node;
use mobula_platform::files::PrivateFolder;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::cuts;
use super::execution::Execution;
use super::outlet::{Event, Flush, Outlet};
use super::probe::{self, Probed, Sampling};
use super::round::Earlier;
use super::site::{Definition, Site};
use super::steps::{self, Steps};
use super::types::Types;
use super::worker::{Sink, Worker};
use crate::bad::{BadRow, Failed};
use crate::error::{DataError, Result};
use crate::limits::FIRST_FAILURES_MAX;
use crate::memory::{Account, bytes_of};
use crate::source::{Chunk, Origin, Outline, ReadOptions, Source, StoredPlan, View};
use crate::stage::Stage;

/// Up to this limit, one worker computes no more rows than it must.
const SMALL_LIMIT_MAX: u64 = 10_000;

/// Sends at least one batch. With `batch_rows`, all but the last have that length.
pub(crate) fn rows(
    definition: Definition,
    batch_rows: Option<usize>,
    events: mpsc::Sender<Event>,
    node: &Node,
) -> BoxFuture<'static, Result<()>> {
    Site::run(node.clone(), move |site| {
        Streaming::new(&definition.for_reading(), batch_rows, Some(events), site).run().map(drop)
    })
}

pub(crate) fn count(definition: Definition, node: &Node) -> BoxFuture<'static, Result<u64>> {
    Site::run(node.clone(), move |site| {
        Streaming::new(&definition.for_reading(), None, None, site).run()
    })
}

pub(crate) fn schema(definition: Definition, node: &Node) -> BoxFuture<'static, Result<SchemaRef>> {
    Site::run(node.clone(), move |site| {
        let definition = definition.for_reading();
        let needs_rows = definition.samples_types && !definition.stages.is_empty();
        if needs_rows {
            let options = ReadOptions { rows_wanted: Some(1), ..definition.options.clone() };
            let loaded = Loaded::of(&definition, &options, site, |_| Ok(()))?;
            let stages = site.start(&definition)?;
            return Ok(probe::sample(&stages, &*loaded.source, Sampling::Thorough)?.output);
        }
        // Only the columns of the steps count, so the steps do not run either.
        let input = definition.input.with_steps_replaced(&mut |_, step| {
            let columns = site.control.block_on(schema(step.within(&definition), &site.node))??;
            Ok(Origin::Batches(vec![RecordBatch::new_empty(columns).into()]))
        })?;
        let options = ReadOptions { rows_wanted: Some(0), ..definition.options.clone() };
        let columns = input.open(&options, &site.control)?.outline().schema.clone();
        Ok(probe::derive(&site.start(&definition)?, vec![columns])?.output)
    })
}

/// A source, with the bad rows of its steps and its query, and the folder for their results.
struct Loaded {
    source: Arc<dyn Source>,
    skipped: Vec<BadRow>,
    _folder: Option<PrivateFolder>,
}

impl Loaded {
    /// `begin` gets the outline before a query runs.
    fn of(
        definition: &Definition,
        options: &ReadOptions,
        site: &Site,
        begin: impl FnOnce(&Outline) -> Result<()>,
    ) -> Result<Self> {
        let Definition { input, .. } = definition;
        if !input.has_steps() && !input.is_query() {
            let source = input.source(options, &site.control)?;
            begin(source.outline())?;
            return Ok(Self { source, skipped: Vec::new(), _folder: None });
        }
        let (folder, output) = steps::temporary()?;
        let mut steps = Steps::new(definition, &output, Earlier::Continue, site);
        let input =
            steps.run(StoredPlan::Replaced).map_err(|it| definition.as_reading_error(it))?;
        let opened = input.open(options, &site.control)?;
        begin(opened.outline())?;
        let (source, unreadable) = opened
            .into_source(&output, StoredPlan::Replaced, &site.control)
            .map_err(|error| definition.as_reading_error(error))?;
        Ok(Self { source, skipped: [steps.skipped, unreadable].concat(), _folder: Some(folder) })
    }
}

struct Streaming<'a> {
    definition: &'a Definition,
    site: &'a Site,
    outlet: Mutex<Outlet<'a>>,
}

impl<'a> Streaming<'a> {
    fn new(
        definition: &'a Definition,
        batch_rows: Option<usize>,
        events: Option<mpsc::Sender<Event>>,
        site: &'a Site,
    ) -> Self {
        let outlet = Outlet::new(definition, batch_rows, events, &site.control);
        Self { definition, site, outlet: Mutex::new(outlet) }
    }

    /// Whether a single bad row is an error.
    fn is_strict(&self) -> bool {
        self.definition.options.bad_share == 0.0
    }

    /// Returns the number of rows. If only the first are wanted, the start of a text is tried first.
    fn run(&self) -> Result<u64> {
        let Self { definition, site, .. } = self;
        let open = |rows_wanted| {
            let options = ReadOptions { rows_wanted, ..definition.options.clone() };
            let begin = |it: &Outline| self.outlet.lock().begin(it, definition.stages.is_empty());
            Loaded::of(definition, &options, site, begin)
        };
        let wanted = definition.limit.map(|limit| limit.saturating_add(definition.skip).max(1));
        let first = open(wanted)?;
        let outline = first.source.outline();
        let is_count = self.outlet.lock().is_counting();
        let keeps_all_rows = definition.stages.is_empty()
            && wanted.is_none()
            && definition.skip == 0
            && !outline.may_have_bad_rows;
        if is_count && keeps_all_rows {
            // The outline has the answer, so no row has to be read.
            return Ok(outline.rows());
        }
        let stages = site.start(definition)?;
        let mut types = self.pass(&first, 0, &stages)?;
        if outline.is_partial && !self.outlet.lock().is_full() {
            // The start of the input has not given enough rows, so the rest is read too.
            types = self.pass(&open(None)?, outline.rows(), &stages)?;
        }
        let mut outlet = self.outlet.lock();
        types.notes().into_iter().try_for_each(|note| outlet.send(Event::Note(note)))?;
        if wanted.is_none() && definition.skip == 0 && outlet.taken() != outline.rows() {
            let is_equal = |view: &View| matches!(view, View::Shard { is_equal: true, .. });
            if definition.input.views.iter().any(is_equal) {
                outlet.send(Event::Note(format!(
                    "this shard has {} rows instead of {}, so the shards are not equal; `materialize` the stages before taking it",
                    outlet.taken(),
                    outline.rows()
                )))?;
            }
        }
        outlet.flush(Flush::All)?;
        if outlet.taken() == 0 {
            // An empty batch tells the program the columns.
            let schemas = (0..=stages.len()).map_while(|stage| types.after(stage)).collect();
            let guess = Probed::guessed(schemas, &stages);
            outlet.send_rows(RecordBatch::new_empty(guess.output))?;
        }
        Ok(outlet.taken())
    }

    /// Processes the input from the row `start` on.
    fn pass(&self, input: &Loaded, start: u64, stages: &[Stage]) -> Result<Types> {
        let definition = self.definition;
        let outline = input.source.outline();
        let probed = if definition.samples_types {
            Probed::blind(outline.schema.clone())
        } else {
            probe::derive(stages, vec![outline.schema.clone()])?
        };
        let piece_rows = definition
            .piece_rows
            .unwrap_or_else(|| cuts::streamed_rows(&definition.input, stages, outline));
        let mut cuts = cuts::of(&outline.blocks, piece_rows);
        let small_limit = definition
            .limit
            .map(|limit| limit.saturating_add(definition.skip))
            .filter(|rows| *rows <= SMALL_LIMIT_MAX);
        if let Some(rows) = small_limit {
            cuts = cuts::growing(cuts, rows);
        }
        // The pieces that an earlier pass has covered become empty.
        cuts.iter_mut().for_each(|cut| *cut = start.max(*cut));
        // The first bad row is reported once its place is known, unless a stage fails on all.
        let excused =
            if self.is_strict() { FIRST_FAILURES_MAX } else { input.skipped.len() as u64 };
        let types = Types::new(&probed, stages.len());
        let mut run = Execution::new(
            stages,
            &types,
            (outline.rows(), excused),
            &definition.options,
            &self.site.control,
        );
        if small_limit.is_some() {
            run.workers = 1;
        }
        let next_piece = AtomicUsize::new(0);
        let turn = watch::Sender::new(0);
        // The outlet stays locked while its program is busy, and workers must go on meanwhile.
        let is_full = AtomicBool::new(definition.limit == Some(0));
        let work = || {
            let mut reader = input.source.reader(run.batch_bytes);
            while let piece = next_piece.fetch_add(1, Relaxed)
                && let Some(&[first, end]) = cuts.get(piece..piece + 2)
            {
                let mut sink = Turn {
                    streaming: self,
                    run: &run,
                    turn: &turn,
                    piece,
                    waiting: Vec::new(),
                    bytes: 0,
                };
                // A piece that is no longer needed is empty, but still passes the turn on.
                let rows = if is_full.load(Relaxed) { end..end } else { first..end };
                // The bad rows of a query are reported once, with the very first piece.
                let skipped = if piece == 0 && start == 0 { &input.skipped[..] } else { &[] };
                Worker::new(&run, &mut sink).process(&mut *reader, rows, skipped)?;
                is_full.fetch_or(
                    self.outlet.try_lock().is_some_and(|outlet| outlet.is_full()),
                    Relaxed,
                );
            }
            Ok(())
        };
        let observer = definition.observer.clone().unwrap_or_else(|| Arc::new(|_| ()));
        run.run(&work, &observer).map_err(|error| definition.as_reading_error(error))?;
        Ok(types)
    }
}

/// The output of one piece.
struct Turn<'a, 'b> {
    streaming: &'a Streaming<'b>,
    run: &'a Execution<'a>,
    /// The piece that may deliver.
    turn: &'a watch::Sender<usize>,
    piece: usize,
    waiting: Vec<Event>,
    bytes: usize,
}

impl Turn<'_, '_> {
    /// Waits until it is the turn of this piece (JS-1), and passes on what it has kept.
    fn deliver(&mut self, account: &mut Account<'_>) -> Result<()> {
        let mut turn = self.turn.subscribe();
        account.idle(|| {
            self.run
                .control
                .block_on(async { drop(turn.wait_for(|piece| *piece == self.piece).await) })
        })?;
        self.bytes = 0;
        let is_strict = self.streaming.is_strict();
        let mut outlet = self.streaming.outlet.lock();
        self.waiting.drain(..).try_for_each(|event| match event {
            _ if outlet.is_full() => Ok(()),
            // The error is still to come, and nothing from beyond its row may pass.
            Event::Rows(_) if is_strict && self.run.tolerance.count() > 0 => Ok(()),
            Event::Rows(rows) => outlet.take(&rows),
            Event::Bad(row) if is_strict => Err(DataError::BadRow(format!("{row:#}"))),
            other => outlet.send(other),
        })
    }
}

impl Sink for Turn<'_, '_> {
    fn begin_chunk(&mut self, chunk: &Chunk) {
        if self.streaming.definition.locates_rows {
            self.waiting.push(Event::Places(chunk.places()));
        }
    }

    fn write(&mut self, rows: &RecordBatch, account: &mut Account<'_>) -> Result<()> {
        self.bytes += bytes_of(rows);
        self.waiting.push(Event::Rows(rows.clone()));
        let is_due = *self.turn.borrow() == self.piece || self.bytes >= self.run.buffer_bytes;
        if is_due { self.deliver(account) } else { Ok(()) }
    }

    fn write_bad(&mut self, failed: Failed) -> Result<()> {
        self.waiting.push(Event::Bad(failed.row));
        Ok(())
    }

    fn buffered_bytes(&self) -> usize {
        self.bytes
    }

    fn finish(&mut self, account: &mut Account<'_>) -> Result<()> {
        self.deliver(account).map(|()| self.turn.send_modify(|piece| *piece += 1))
    }
}
