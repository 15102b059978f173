//! Counts each verdict once, for the area under the curve and the digest.

use std::collections::VecDeque;

use mobula::prelude::*;

use super::{ScorerMethods, ScorerRef, SourceMethods, SourceRef, UNTIL_ANSWERED};
use crate::domain::verdict::{Counted, Counter, Verdict};

pub struct Sink {
    source: SourceRef,
    scorer: ScorerRef,
    events: u64,
    counter: Counter,
}

#[mobula::actor]
impl Sink {
    fn new(source: SourceRef, scorer: ScorerRef, events: u64) -> Self {
        Self { source, scorer, events, counter: Counter::default() }
    }

    #[on_start]
    fn ask(&mut self, ctx: &mut Context<Self>) {
        let (scorer, from) = (self.scorer.clone(), self.counter.events());
        ctx.pipe(UNTIL_ANSWERED.run(move || scorer.verdicts(from).into_future()), SinkMsg::Count);
    }

    #[internal]
    fn count(
        &mut self,
        verdicts: Result<VecDeque<Verdict>, CallError>,
        ctx: &mut Context<Self>,
    ) -> Result<(), Fault> {
        verdicts?.iter().for_each(|verdict| self.counter.record(verdict));
        self.ask(ctx);
        Ok(self.source.counted(self.counter.events()).cast()?)
    }

    /// Answers once all events are counted.
    #[when(self.counter.events() >= self.events)]
    pub fn result(&self) -> Counted {
        self.counter.clone().finish()
    }
}
