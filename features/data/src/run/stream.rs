//! Runs a pipeline without a folder, and hands its rows to a program in their order.
//!
//! The workers take consecutive pieces. The one whose turn it is delivers its rows at once, and the others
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
use mobula_platform::files::{PrivateFolder, private_folder};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::cuts;
use super::execution::Execution;
use super::outlet::{Event, Flush, Outlet};
use super::probe::{self, Probed, Sampling};
use super::site::{Definition, Site};
use super::types::Types;
use super::worker::{Sink, Worker};
use crate::bad::{BadRow, Failed};
use crate::control::Control;
use crate::error::{DataError, Result};
use crate::limits::FIRST_FAILURES_MAX;
use crate::memory::{Account, bytes_of};
use crate::output::Output;
use crate::source::{Chunk, Opened, ReadOptions, Source, StoredPlan};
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
        Streaming::new(&definition, batch_rows, Some(events), site).run().map(drop)
    })
}

pub(crate) fn count(definition: Definition, node: &Node) -> BoxFuture<'static, Result<u64>> {
    Site::run(node.clone(), move |site| Streaming::new(&definition, None, None, site).run())
}

pub(crate) fn schema(definition: Definition, node: &Node) -> BoxFuture<'static, Result<SchemaRef>> {
    Site::run(node.clone(), move |site| {
        let needs_rows = definition.samples_types && !definition.stages.is_empty();
        let options =
            ReadOptions { rows_wanted: Some(needs_rows.into()), ..definition.options.clone() };
        let opened = definition.input.open(&options, &site.control)?;
        let stages = site.start(&definition)?;
        let probed = if needs_rows {
            let loaded = Loaded::of(opened, &site.control)?;
            probe::sample(&stages, &*loaded.source, Sampling::Thorough)
        } else {
            probe::derive(&stages, vec![opened.outline().schema.clone()])
        };
        Ok(probed?.output)
    })
}

/// A source, with the bad rows of a query and the folder for its result.
struct Loaded {
    source: Arc<dyn Source>,
    skipped: Vec<BadRow>,
    _folder: Option<PrivateFolder>,
}

impl Loaded {
    fn of(opened: Opened, control: &Control) -> Result<Self> {
        if let Some(source) = opened.source() {
            return Ok(Self { source, skipped: Vec::new(), _folder: None });
        }
        let folder =
            private_folder("mobula-query-").map_err(|error| DataError::Query(error.to_string()))?;
        let (source, skipped) = opened.into_source(
            &Output::open(folder.path(), &Default::default())?,
            StoredPlan::Replaced,
            control,
        )?;
        Ok(Self { source, skipped, _folder: Some(folder) })
    }
}

struct Streaming<'a> {
    definition: &'a Definition,
    options: ReadOptions,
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
        // There is no folder in which bad rows could be found later, so none is skipped by default
        // (JS-2).
        let bad_share =
            if definition.states_bad_share { definition.options.bad_share } else { 0.0 };
        let outlet = Outlet::new(definition, batch_rows, events, &site.control);
        let options = ReadOptions { bad_share, ..definition.options.clone() };
        Self { definition, options, site, outlet: Mutex::new(outlet) }
    }

    /// Whether a single bad row is an error.
    fn is_strict(&self) -> bool {
        self.options.bad_share == 0.0
    }

    /// Returns the number of rows. If only the first are wanted, the start of a text is tried first.
    fn run(&self) -> Result<u64> {
        let Self { definition, site, .. } = self;
        let open = |rows_wanted| {
            let opened = definition
                .input
                .open(&ReadOptions { rows_wanted, ..self.options.clone() }, &site.control)?;
            self.outlet.lock().begin(opened.outline(), definition.stages.is_empty())?;
            Loaded::of(opened, &site.control)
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
        outlet.flush(Flush::All)?;
        if outlet.taken() == 0 {
            // An empty batch tells the program the columns.
            let schemas = (0..=stages.len()).map_while(|stage| types.after(stage)).collect();
            let guess = Probed { schemas, output: types.output() }.guessed(&stages);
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
            &self.options,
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
        match run.run(&work, &definition.observer.clone().unwrap_or_else(|| Arc::new(|_| ()))) {
            Err(DataError::BadRows { mut causes, .. })
                if self.is_strict() && !causes.is_empty() =>
            {
                Err(DataError::BadRow(causes.swap_remove(0)))
            }
            result => result,
        }?;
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
