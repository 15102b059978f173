//! Joins the two vectors of each event, and predicts and learns one window of events at a time.

use std::collections::VecDeque;

use mobula::device::Queue;
use mobula::prelude::*;

use super::{PartitionMethods, PartitionRef, UNTIL_ANSWERED, packed};
use crate::domain::features::Features;
use crate::domain::halves::Vector;
use crate::domain::join::Joiner;
use crate::domain::model::Model;
use crate::domain::verdict::Verdict;

const EVENTS_PER_CHECKPOINT: u64 = 1_024;
/// How far the scorer may be ahead of its stored checkpoint, which bounds the partitions' logs.
const UNCOVERED_MAX: u64 = 16_384;

pub struct Scorer {
    events: u64,
    state: State,
    /// It needs no checkpoint, because its vectors are still in the logs.
    joiner: Joiner,
    device: Queue,
    /// The event at which this run began, and the event up to which a stored checkpoint reaches.
    began: u64,
    covered: u64,
    /// The checkpoints on their way: the sequence number of each, and how far it reaches.
    underway: VecDeque<(u64, u64)>,
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    partitions: Vec<PartitionRef>,
    model: Model,
    /// All events before this event are scored.
    next: u64,
    /// The verdicts that the sink may still ask for.
    #[serde(with = "packed")]
    verdicts: VecDeque<Verdict>,
}

#[mobula::actor(kind = "fraud.scorer", state = state, periodic_checkpoints)]
impl Scorer {
    fn new(events: u64, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        ctx.on_checkpoint_stored(ScorerMsg::Stored);
        let (state, joiner, underway) = Default::default();
        Ok(Self { events, state, joiner, device: Queue::of(ctx)?, began: 0, covered: 0, underway })
    }

    #[stored]
    pub fn connect(&mut self, partitions: &[PartitionRef], ctx: &mut Context<Self>) {
        self.state.partitions = partitions.to_vec();
        self.resume(ctx);
    }

    #[on_start]
    fn resume(&mut self, ctx: &mut Context<Self>) {
        (self.began, self.covered) = (self.state.next, self.state.next);
        self.joiner = Joiner::new(self.state.next..self.events);
        for partition in &self.state.partitions {
            self.ask(partition.clone(), 2 * self.state.next, ctx);
        }
    }

    fn ask(&self, partition: PartitionRef, from: u64, ctx: &mut Context<Self>) {
        let (asked, covered) = (partition.clone(), self.covered);
        let vectors = UNTIL_ANSWERED.run(move || asked.vectors(from, covered).into_future());
        ctx.pipe(vectors, |vectors| ScorerMsg::Join(partition, vectors));
    }

    /// After the last event, the partitions stop and the open questions fail.
    #[internal]
    #[when(self.state.next < self.events)]
    fn join(
        &mut self,
        partition: PartitionRef,
        vectors: Result<Vec<Vector>, CallError>,
        ctx: &mut Context<Self>,
    ) -> Result<(), Fault> {
        let vectors = vectors?;
        self.ask(partition, vectors.last().map_or(2 * self.state.next, |last| last.half + 1), ctx);
        self.joiner.add(&vectors);
        self.score(ctx)
    }

    #[internal]
    fn stored(&mut self, sequence: u64, ctx: &mut Context<Self>) -> Result<(), Fault> {
        while let Some((_, reach)) = self.underway.pop_front_if(|(taken, _)| *taken <= sequence) {
            self.covered = reach;
        }
        self.score(ctx)
    }

    fn score(&mut self, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let State { model, next, verdicts, .. } = &mut self.state;
        while *next < self.covered + UNCOVERED_MAX
            && let Some(window) = self.joiner.next_window()
        {
            let predictions = model.score_window(&window, &mut self.device)?;
            for (prediction, (_, label)) in predictions.into_iter().zip(window) {
                verdicts.push_back(Verdict { index: *next, prediction, label });
                *next += 1;
            }
        }
        let saved = self.underway.back().map_or(self.covered, |(_, reach)| *reach);
        if *next - saved >= EVENTS_PER_CHECKPOINT {
            self.underway.push_back((ctx.checkpoint_now(), *next));
        }
        Ok(())
    }

    /// Returns the verdicts from an event on, and forgets the verdicts before it.
    #[when(self.state.next > *from)]
    pub fn verdicts(&mut self, from: u64) -> VecDeque<Verdict> {
        let verdicts = &mut self.state.verdicts;
        verdicts.drain(..verdicts.partition_point(|verdict| verdict.index < from));
        verdicts.clone()
    }

    /// Predicts with a copy of the model, so that nothing is learned.
    pub fn predict(&mut self, features: Features) -> Result<f64, Fault> {
        Ok(self.state.model.clone().score_window(&[(features, false)], &mut self.device)?[0])
    }

    /// Answers once this run has scored an event, with the index at which it began.
    #[when(self.state.next > self.began)]
    pub fn working(&self) -> u64 {
        self.began
    }
}
