//! The generated payments, and the output that they must give.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::OnceLock;

use fastrand::Rng;
use mobula_streams::Millis;
use rivals_harness::Outcome;
use tempfile::TempDir;

use crate::job::{Output, Payment, plain_loop};

const FIRST_TIME: Millis = 1_700_000_000_000;
/// Stored events cover nearly three hours at any scale, so that each key has the same work.
const STORED_MS: u64 = 10_000_000;
const LIVE_MS: u64 = 10_000;
/// The number of consecutive events that are shuffled among themselves.
const BLOCK: u64 = 50;

pub(crate) struct Load {
    pub(crate) scale: f64,
    pub(crate) events: u64,
    pub(crate) span_ms: u64,
    pub(crate) disorder_ms: u64,
    cards: u64,
    folder: OnceLock<(TempDir, Box<Path>)>,
    expected: OnceLock<Output>,
}

impl Load {
    pub(crate) fn sorted(scale: f64) -> Self {
        let (events, cards) = ((5e6 * scale).round() as u64, (1e5 * scale).round() as u64);
        let (folder, expected) = Default::default();
        Self { scale, events, span_ms: STORED_MS, disorder_ms: 0, cards, folder, expected }
    }

    pub(crate) fn shuffled(scale: f64) -> Self {
        let sorted = Self::sorted(scale);
        Self { disorder_ms: BLOCK * STORED_MS / sorted.events, ..sorted }
    }

    /// Each of up to three partitions gets an event in every millisecond.
    pub(crate) fn live(scale: f64) -> Self {
        let events = (50.0 * scale).max(3.0) as u64 * LIVE_MS;
        Self { events, span_ms: LIVE_MS, ..Self::sorted(scale) }
    }

    /// Returns the time from the first event to the event `id`.
    pub(crate) fn offset_ms(&self, id: u64) -> u64 {
        id * self.span_ms / self.events
    }

    pub(crate) fn payment(&self, id: u64) -> Payment {
        let mut random = Rng::with_seed(id).fork();
        Payment {
            id,
            time: FIRST_TIME + self.offset_ms(id) as Millis,
            card: format!("card-{}", random.u64(..self.cards)),
            merchant: format!("shop-{}", random.u64(..self.cards.div_ceil(20))),
            cents: random.u32(100..50_000),
        }
    }

    /// Returns the events in the order of their arrival.
    pub(crate) fn payments(&self) -> impl Iterator<Item = Payment> {
        let mut random = Rng::with_seed(1);
        (0..self.events).step_by(BLOCK as usize).flat_map(move |first| {
            let mut ids: Vec<u64> = (first..self.events.min(first + BLOCK)).collect();
            if self.disorder_ms > 0 {
                random.shuffle(&mut ids);
            }
            ids.into_iter().map(|id| self.payment(id))
        })
    }

    /// Returns a file of JSON lines, which the first call writes.
    pub(crate) fn file(&self) -> Outcome<&Path> {
        if let Some((_, path)) = self.folder.get() {
            return Ok(path);
        }
        let folder = tempfile::tempdir()?;
        let path = folder.path().join("payments.jsonl");
        let mut file = BufWriter::new(File::create(&path)?);
        for payment in self.payments() {
            serde_json::to_writer(&mut file, &payment)?;
            file.write_all(b"\n")?;
        }
        // Otherwise the disk would still be busy during the first turn.
        file.into_inner()?.sync_all()?;
        Ok(&self.folder.get_or_init(|| (folder, path.into())).1)
    }

    /// Fails unless the plain loop has the same output.
    pub(crate) fn check(&self, output: Output) -> Outcome<()> {
        let expected = match self.expected.get() {
            Some(expected) => *expected,
            None => plain_loop(self.file()?, self.disorder_ms)?.output,
        };
        if output != *self.expected.get_or_init(|| expected) {
            return Err(format!("it gives {output:?}, but the loop gives {expected:?}").into());
        }
        Ok(())
    }
}
