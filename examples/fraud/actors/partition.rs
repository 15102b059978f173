//! Keeps the histories of some traders, and turns their halves of each event into features.

use std::collections::{HashMap, VecDeque};

use mobula::prelude::*;

use super::{BATCH_MAX, SourceMethods, SourceRef, UNTIL_ANSWERED, packed};
use crate::domain::event::Event;
use crate::domain::halves::{Vector, apply_half, trader};
use crate::domain::history::History;

/// A new run has to apply so many halves again, or so many for each history if that is more. A checkpoint
/// has all histories, so at a fixed interval their cost would grow without a limit.
const HALVES_PER_CHECKPOINT: usize = 2_000;
const HALVES_PER_HISTORY: usize = 4;

pub struct Partition {
    number: usize,
    source: SourceRef,
    state: State,
    /// The halves that this run has applied since its last checkpoint.
    unsaved: usize,
    has_worked: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    /// The partition has applied all its halves before this position.
    next: u64,
    applied: u64,
    #[serde(with = "packed")]
    histories: HashMap<u64, History>,
    /// The vectors that the scorer may still ask for. The histories no longer yield them.
    #[serde(with = "packed")]
    log: VecDeque<Vector>,
}

#[mobula::actor(kind = "fraud.partition", state = state, periodic_checkpoints)]
impl Partition {
    fn new(number: usize, source: SourceRef) -> Self {
        Self { number, source, state: State::default(), unsaved: 0, has_worked: false }
    }

    #[on_start]
    fn ask(&mut self, ctx: &mut Context<Self>) {
        let (source, number, from) = (self.source.clone(), self.number, self.state.next);
        let halves = UNTIL_ANSWERED.run(move || source.halves(number, from).into_future());
        ctx.pipe(halves, PartitionMsg::Apply);
    }

    #[internal]
    fn apply(
        &mut self,
        halves: Result<Vec<(u64, Event)>, CallError>,
        ctx: &mut Context<Self>,
    ) -> Result<(), Fault> {
        for (half, event) in halves? {
            let history = self.state.histories.entry(trader(&event, half)).or_default();
            self.state.log.push_back(apply_half(history, half, &event));
            self.state.next = half + 1;
            self.state.applied += 1;
            self.unsaved += 1;
        }
        if self.unsaved
            >= HALVES_PER_CHECKPOINT.max(HALVES_PER_HISTORY * self.state.histories.len())
        {
            // It is taken when this method has returned.
            ctx.checkpoint_now();
            self.unsaved = 0;
        }
        self.has_worked = true;
        self.ask(ctx);
        Ok(())
    }

    /// Returns the next vectors. The scorer's checkpoint has all events before `covered`.
    #[when(self.state.next > *from)]
    pub fn vectors(&mut self, from: u64, covered: u64) -> Vec<Vector> {
        let log = &mut self.state.log;
        log.drain(..log.partition_point(|vector| vector.half / 2 < covered));
        let start = log.partition_point(|vector| vector.half < from);
        log.range(start..).take(BATCH_MAX).copied().collect()
    }

    pub fn history(&self, trader: u64) -> History {
        self.state.histories.get(&trader).cloned().unwrap_or_default()
    }

    /// Returns how many halves all runs together have applied.
    pub fn applied(&self) -> u64 {
        self.state.applied
    }

    /// Answers once this run has applied some.
    #[when(self.has_worked)]
    pub fn working(&self) {}
}
