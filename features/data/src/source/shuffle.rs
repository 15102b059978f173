//! The rows of a source in a random order, with bounded memory.
//!
//! The source is cut into runs of consecutive rows, which are shuffled and grouped into windows. A reader
//! holds one window at a time, and shuffles its rows. The order depends on nothing but the seed and the
//! input, so that all ranks of a training agree on it, and a job can continue. A change to these constants
//! or to [`Dice`] therefore needs a new format.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use super::{Block, BlockIndex, Chunk, Outline, Reader, Source};
use crate::categories;
use crate::error::{DataError, Result};
use crate::limits::BATCH_ROWS_MAX;

const WINDOW_BYTES: u64 = 16 << 20;
const WINDOW_RUNS_MAX: usize = 256;
const RUN_BYTES: u64 = 512 << 10;
/// Large rows get longer runs, because a page of Parquet is read whole.
const RUN_ROWS_MIN: u64 = 64;
const RUN_BYTES_MAX: u64 = 4 << 20;

struct Shuffled {
    source: Arc<dyn Source>,
    outline: Outline,
    /// The runs of each window, which is a block of the outline.
    windows: Vec<Vec<Range<u64>>>,
    index: BlockIndex,
    seed: u64,
    /// Each run is a single row, so any part of a window can be read alone.
    is_seekable: bool,
}

pub(super) fn of(
    source: Arc<dyn Source>,
    mut outline: Outline,
    seed: u64,
    is_seekable: bool,
) -> Arc<dyn Source> {
    let (mut runs, mut start) = (Vec::new(), 0);
    for block in outline.blocks.iter().filter(|block| block.rows > 0) {
        let (row_bytes, end) = (block.bytes.div_ceil(block.rows).max(1), start + block.rows);
        let rows = (RUN_BYTES / row_bytes).max(RUN_ROWS_MIN.min(RUN_BYTES_MAX / row_bytes));
        let rows = if is_seekable { 1 } else { rows.max(1) };
        runs.extend(
            (start..end).step_by(rows as usize).map(|it| (it..end.min(it + rows), row_bytes)),
        );
        start = end;
    }
    Dice(seed).shuffle(&mut runs);
    let (mut windows, mut blocks) = (Vec::<Vec<Range<u64>>>::new(), Vec::<Block>::new());
    for (run, row_bytes) in runs {
        let rows = run.end - run.start;
        match (windows.last_mut(), blocks.last_mut()) {
            (Some(window), Some(block))
                if window.len() < WINDOW_RUNS_MAX && block.bytes < WINDOW_BYTES =>
            {
                *block = Block { rows: block.rows + rows, bytes: block.bytes + rows * row_bytes };
                window.push(run);
            }
            _ => {
                blocks.push(Block { rows, bytes: rows * row_bytes });
                windows.push(vec![run]);
            }
        }
    }
    if !is_seekable {
        // Reading forwards is fastest.
        windows.iter_mut().for_each(|window| window.sort_by_key(|run| run.start));
    }
    let index = BlockIndex::of(&blocks);
    outline.blocks = blocks;
    Arc::new(Shuffled { source, outline, windows, index, seed, is_seekable })
}

impl Source for Shuffled {
    fn outline(&self) -> &Outline {
        &self.outline
    }

    fn reader_of(&self, columns: SchemaRef, chunk_bytes: usize) -> Box<dyn Reader + '_> {
        let rows = self.source.reader_of(columns, WINDOW_BYTES as usize);
        Box::new(WindowReader { source: self, rows, chunk_bytes, window: None })
    }
}

struct WindowReader<'a> {
    source: &'a Shuffled,
    rows: Box<dyn Reader + 'a>,
    chunk_bytes: usize,
    window: Option<Window>,
}

struct Window {
    number: usize,
    chunks: Rc<[Chunk]>,
    slots: Vec<Slot>,
}

/// A row of a window, by its chunk and its index among the good or the bad rows there.
#[derive(Clone, Copy)]
enum Slot {
    Good(u32, u32),
    Bad(u32, u32),
}

impl Reader for WindowReader<'_> {
    fn read(&mut self, rows: Range<u64>) -> Result<Chunk> {
        let (number, rows) = self.source.index.locate(&rows);
        let size = self.source.outline.blocks[number];
        let length =
            (self.chunk_bytes / (size.bytes / size.rows) as usize).clamp(1, BATCH_ROWS_MAX);
        let range = rows.start as usize..(rows.end as usize).min(rows.start as usize + length);
        let runs = &self.source.windows[number];
        let (window, range) = match self.window.take().filter(|window| window.number == number) {
            Some(window) => (window, range),
            None if self.source.is_seekable => {
                (self.load(number, &runs[range.clone()])?, 0..range.len())
            }
            None => (self.load(number, runs)?, range),
        };
        let (mut good, mut bad) = (Vec::new(), Vec::new());
        for slot in &window.slots[range.clone()] {
            match *slot {
                Slot::Good(chunk, row) => good.push((chunk as usize, row as usize)),
                Slot::Bad(chunk, row) => {
                    bad.push(window.chunks[chunk as usize].bad[row as usize].clone())
                }
            }
        }
        let chunks = window.chunks.clone();
        let batches: Vec<&RecordBatch> = chunks.iter().map(|chunk| &chunk.rows).collect();
        let rows = categories::interleave(&batches, &good)
            .map_err(|cause| DataError::Invalid(format!("cannot shuffle these rows: {cause}")))?;
        let scratch_bytes = chunks.iter().map(|chunk| chunk.bytes).sum::<usize>()
            + chunks.iter().map(|chunk| chunk.scratch_bytes).max().unwrap_or(0);
        self.window = (range.end < window.slots.len()).then_some(window);
        let place = move |row: usize| (chunks[good[row].0].place)(good[row].1);
        Ok(Chunk { bad, scratch_bytes, ..Chunk::new(rows, place) })
    }
}

impl WindowReader<'_> {
    fn load(&mut self, number: usize, runs: &[Range<u64>]) -> Result<Window> {
        let mut chunks = Vec::new();
        for mut run in runs.iter().cloned() {
            while !run.is_empty() {
                let chunk = self.rows.read(run.clone())?;
                run.start += chunk.input_rows();
                chunks.push(chunk);
            }
        }
        // The bad rows come last, so that the order does not depend on the sizes of the chunks.
        let numbered = || (0..).zip(&chunks);
        let good = numbered().flat_map(|(at, it)| {
            (0..it.rows.num_rows() as u32).map(move |row| Slot::Good(at, row))
        });
        let bad = numbered()
            .flat_map(|(at, it)| (0..it.bad.len() as u32).map(move |row| Slot::Bad(at, row)));
        let mut slots: Vec<_> = good.chain(bad).collect();
        if !self.source.is_seekable {
            Dice(Dice(self.source.seed).next() ^ number as u64).shuffle(&mut slots);
        }
        Ok(Window { number, chunks: chunks.into(), slots })
    }
}

/// The generator SplitMix64. That of a library could change between releases.
struct Dice(u64);

impl Dice {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }

    fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, ((u128::from(self.next()) * (last as u128 + 1)) >> 64) as usize);
        }
    }
}
