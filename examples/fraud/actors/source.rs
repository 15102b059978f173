//! Deals the halves of the events out to the partitions. As from a log, they can be read again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use mobula::prelude::*;

use super::BATCH_MAX;
use crate::domain::event::Event;
use crate::domain::halves::{owner, trader};
use crate::harness::load::{Figures, Load};
use crate::input::Input;

pub struct Source {
    input: Arc<Input>,
    /// Decides when events enter, and times them.
    load: Load,
    lines: Vec<Line>,
    replayed: u64,
}

/// The halves of one partition. The halves before `taken` have been handed out, and the rest is
/// `due`.
#[derive(Clone, Default)]
struct Line {
    taken: u64,
    due: VecDeque<u64>,
}

#[mobula::actor(protocol = "fraud.source/1")]
impl Source {
    fn new(input: Arc<Input>, rate: Option<u64>, count: usize, ctx: &mut Context<Self>) -> Self {
        if rate.is_some() {
            ctx.every(Duration::from_millis(1), || SourceMsg::Draw);
        }
        let (load, lines) = (Load::new(input.len(), rate), vec![Line::default(); count]);
        Self { input, load, lines, replayed: 0 }
    }

    /// Returns the next halves of a partition, with their numbers.
    #[when(self.lines[*partition].taken > *from || !self.lines[*partition].due.is_empty())]
    pub fn halves(&mut self, partition: usize, from: u64) -> Vec<(u64, Event)> {
        // This range is empty unless the partition has restarted, or has missed an answer.
        for half in (from..self.lines[partition].taken).rev() {
            if self.owner(half) == Some(partition) {
                self.lines[partition].due.push_front(half);
                self.replayed += 1;
            }
        }
        let line = &mut self.lines[partition];
        line.due.drain(..line.due.partition_point(|half| *half < from));
        let batch = line.due.drain(..line.due.len().min(BATCH_MAX));
        let batch =
            Vec::from_iter(batch.flat_map(|half| Some(half).zip(self.input.event(half / 2))));
        line.taken = batch.last().map_or(from, |(half, _)| half + 1);
        batch
    }

    /// The sink has counted all events before `index`, which makes room for more.
    pub fn counted(&mut self, index: u64) {
        self.load.counted(index);
        self.draw();
    }

    /// Lets all events before `index` enter.
    pub fn run_until(&mut self, index: u64) {
        self.load.run_until(index);
        self.draw();
    }

    /// Answers once they have.
    #[when(self.load.is_holding())]
    pub fn holding(&self) {}

    pub fn figures(&self) -> Figures {
        self.load.figures(self.replayed)
    }

    #[internal]
    fn draw(&mut self) {
        for half in self.load.admit().flat_map(|index| [2 * index, 2 * index + 1]) {
            if let Some(partition) = self.owner(half) {
                self.lines[partition].due.push_back(half);
            }
        }
    }

    fn owner(&self, half: u64) -> Option<usize> {
        Some(owner(trader(&self.input.event(half / 2)?, half), self.lines.len()))
    }
}
