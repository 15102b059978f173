//! Partitions and the scorer as entities. Neither deals with repeated or missing messages.

use std::collections::BTreeMap;

use mobula::device::{Cpu, Queue};
use mobula::durable::{Entity, Tx};
use mobula::prelude::*;

use crate::domain::event::Event;
use crate::domain::features::Features;
use crate::domain::halves::{Side, Vector, apply_half, trader};
use crate::domain::history::History;
use crate::domain::model::{Model, VRAM_BYTES, WINDOW};
use crate::domain::verdict::Verdict;

/// The number of events that pass the pipeline together.
pub const CHUNK: u64 = 32 * WINDOW as u64;
/// The name of the sink.
pub const ALERTS: &str = "alerts";
/// The number of verdicts in one answer.
const PAGE: usize = 16_384;

pub fn is_alert(verdict: &Verdict) -> bool {
    verdict.prediction > 0.5
}

/// One partition's halves of a chunk of `events`.
#[derive(Serialize, Deserialize)]
pub struct Halves {
    pub scorer: String,
    pub events: usize,
    pub halves: Vec<(u64, Event)>,
}
protocol!(Halves = "fraud.halves/1");

#[derive(Default, Serialize, Deserialize)]
pub struct Partition(BTreeMap<u64, History>);

impl Entity for Partition {
    const KIND: &'static str = "fraud.partition";
    type Msg = Halves;
    type Event = (u64, Event);

    fn apply(&mut self, (half, event): (u64, Event)) {
        apply_half(self.0.entry(trader(&event, half)).or_default(), half, &event);
    }

    async fn handle(&self, msg: Halves, tx: &mut Tx<Self>) -> Result<(), Fault> {
        let (mut changed, mut vectors) = (BTreeMap::new(), Vec::new());
        for (half, event) in msg.halves {
            let stored = |trader: &u64| self.0.get(trader).cloned().unwrap_or_default();
            let history = changed.entry(trader(&event, half)).or_insert_with_key(stored);
            vectors.push(apply_half(history, half, &event));
            tx.persist((half, event));
        }
        Ok(tx.send::<Scorer>(&msg.scorer, ScorerMsg::Vectors { events: msg.events, vectors })?)
    }
}

#[derive(Serialize, Deserialize)]
pub enum ScorerMsg {
    Vectors {
        events: usize,
        vectors: Vec<Vector>,
    },
    /// Asks for the verdicts from an index on.
    Verdicts(usize, Reply<Vec<Verdict>>),
}
protocol!(ScorerMsg = "fraud.verdicts/1");

#[derive(Serialize, Deserialize)]
pub enum Scoring {
    Received(Vec<Vector>),
    Scored(Box<Model>, Vec<Verdict>),
}

#[derive(Default, Serialize, Deserialize)]
pub struct Scorer {
    model: Model,
    /// The vectors of the incomplete chunk.
    pending: Vec<Vector>,
    verdicts: Vec<Verdict>,
}

impl Entity for Scorer {
    const KIND: &'static str = "fraud.scorer";
    type Msg = ScorerMsg;
    type Event = Scoring;

    fn apply(&mut self, event: Scoring) {
        match event {
            Scoring::Received(vectors) => self.pending.extend(vectors),
            Scoring::Scored(model, verdicts) => {
                self.model = *model;
                self.pending.clear();
                self.verdicts.extend(verdicts);
            }
        }
    }

    async fn handle(&self, msg: ScorerMsg, tx: &mut Tx<Self>) -> Result<(), Fault> {
        match msg {
            ScorerMsg::Vectors { events, vectors }
                if self.pending.len() + vectors.len() < 2 * events =>
            {
                tx.persist(Scoring::Received(vectors));
            }
            ScorerMsg::Vectors { vectors, .. } => self.score(&vectors, tx)?,
            ScorerMsg::Verdicts(from, reply) => {
                tx.reply(reply, self.verdicts.iter().skip(from).take(PAGE).copied().collect())
            }
        }
        Ok(())
    }
}

impl Scorer {
    fn score(&self, last: &[Vector], tx: &mut Tx<Self>) -> Result<(), Fault> {
        let mut rows = BTreeMap::new();
        for vector in self.pending.iter().chain(last) {
            let (features, _) =
                rows.entry(vector.half / 2).or_insert_with(|| (Features::default(), vector.label));
            match vector.side {
                Side::Giver(giver) => features.giver = giver,
                Side::Receiver(receiver) => features.receiver = receiver,
            }
        }
        let (mut model, mut device) = (self.model.clone(), Queue::new(Box::new(Cpu), VRAM_BYTES));
        let mut predictions = Vec::new();
        for window in Vec::from_iter(rows.values().copied()).chunks(WINDOW) {
            predictions.extend(model.score_window(window, &mut device)?);
        }
        let verdict = |((index, (_, label)), prediction)| Verdict { index, prediction, label };
        let verdicts: Vec<_> = rows.into_iter().zip(predictions).map(verdict).collect();
        verdicts
            .iter()
            .filter(|verdict| is_alert(verdict))
            .try_for_each(|alert| tx.emit(ALERTS, alert))?;
        tx.persist(Scoring::Scored(Box::new(model), verdicts));
        Ok(())
    }
}
