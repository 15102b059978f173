//! The history of a stream, in memory and in the journal.

mod identities;
mod sources;
mod stages;

use mobula_actors::wire::why_unreadable;
use mobula_durable::log::Log;

pub(super) use self::sources::Starts;
use super::warnings::Warnings;
use crate::error::{Halt, Repair};
use crate::format::{Checkpoint, History, Record, Rewound, Round, SHARDS, Section, Tick};
use crate::graph::Graph;
use crate::time::{Millis, NEVER, now};

/// None of its commits may be cancelled.
pub(super) struct Store {
    /// `None` for a run without a journal.
    pub(super) log: Option<Log>,
    pub(super) history: History,
    /// These are not stored.
    pub(super) warnings: Warnings,
    /// The last round that the functions of sinks are known to have got.
    pub(super) called_until: u64,
}

impl Store {
    pub(super) fn new(log: Option<Log>) -> Self {
        Self {
            log,
            history: History { created_at: now(), strict_encoding: true, ..History::default() },
            warnings: Warnings::default(),
            called_until: 0,
        }
    }

    /// Reads the history for an attempt. Its commit also shows that no other node has taken over.
    pub(super) async fn begin(&mut self, name: &str, graph: &Graph) -> Result<(), Halt> {
        graph.warnings.iter().for_each(|warning| self.warnings.add(name, warning.clone()));
        let Some(log) = &mut self.log else { return self.meet_sources(name, graph).await };
        // The last attempt may have found that out without storing it.
        let logs_calls = self.history.logs_calls;
        for record in log.records().await? {
            match record {
                Record::History(history) => self.history = *history,
                Record::Round(round) => add_round(&mut self.history, round),
                Record::Parts => {}
            }
        }
        self.history.logs_calls |= logs_calls;
        // These belong to a checkpoint that was not completed.
        log.delete_parts(self.history.checkpoint.parts.end..i64::MAX);
        if self.history.last_round > 0 {
            self.check_sources(graph)?;
            self.check_stages(graph)?;
        }
        self.meet_sides(graph)?;
        self.meet_fields(name, graph);
        self.meet_stages(graph);
        let shape = graph.shape();
        if std::mem::replace(&mut self.history.shape, shape) != shape {
            self.history.checkpoint.totals.credits.clear();
        }
        self.history.former_until.get_or_insert(self.history.last_round);
        self.meet_sources(name, graph).await?;
        self.save().await
    }

    /// Returns the sections of a part that still count.
    pub(super) async fn sections(&self, part: i64) -> Result<Vec<Section>, Halt> {
        let Some(log) = &self.log else { return Ok(Vec::new()) };
        let mut sections: Vec<Section> = postcard::from_bytes(&log.part(part).await?)
            .map_err(why_unreadable)
            .map_err(Halt::damaged)?;
        let History { checkpoint, kinds_since, .. } = &self.history;
        sections.retain(|section| match section {
            Section::Keys { kind, shard, .. } => {
                let since =
                    checkpoint.shards_since.get(usize::from(*shard)).max(kinds_since.get(kind));
                since <= Some(&part)
            }
            _ => checkpoint.parts.contains(&part),
        });
        Ok(sections)
    }

    /// Commits a round, a part of a checkpoint, or both.
    pub(super) async fn commit(
        &mut self,
        round: Option<&Round>,
        part: Option<(i64, Vec<Section>)>,
    ) -> Result<(), Halt> {
        if let Some(log) = &mut self.log {
            if let Some((number, sections)) = part {
                log.add_part(number, &postcard::to_vec(&sections).map_err(Halt::damaged)?);
            }
            log.append(&round.cloned().map_or(Record::Parts, Record::Round)).await?;
        }
        if let Some(round) = round {
            add_round(&mut self.history, round.clone());
        }
        Ok(())
    }

    /// Completes a checkpoint whose parts are stored, and deletes what it replaces.
    pub(super) async fn complete(&mut self, checkpoint: Checkpoint) -> Result<(), Halt> {
        if let Some(log) = &mut self.log {
            log.delete_parts(0..checkpoint.needed_parts().start);
        }
        self.history.rounds.retain(|round| round.tick.number > checkpoint.tick.number);
        self.history.skipped.retain(|event| event.time >= checkpoint.tick.watermark);
        self.history.checkpoint = checkpoint;
        self.save().await
    }

    pub(super) async fn repair(&mut self, repair: &Repair) -> Result<(), Halt> {
        let history = &mut self.history;
        match repair {
            Repair::SkipEvent(event) => history.skipped.push(event.clone()),
            Repair::SkipBadRecords(round) => history.tolerated_until = *round,
            Repair::ContinueAfter(round) => history.last_round = history.last_round.max(*round),
            Repair::Reopen => {
                history.ended_early_at = Some(history.checkpoint.tick.watermark);
                history.checkpoint.tick.ends_early = false;
            }
            Repair::ForgetRounds => history.rounds.clear(),
            Repair::ForgetKind(kind) => history.forget_kind(kind),
            Repair::CheckStates { kind, key } => {
                history.checked.keys.push((kind.clone(), key.clone()));
                history.checked.until = history.last_round;
            }
            Repair::SkipNullKeys { sink, column } => {
                history.checked.keys.push((sink.clone(), column.clone()));
            }
            Repair::ParkSource(slot) => self.park_source(*slot).await?,
            Repair::ResetSource(name) => return self.reset_source(name, Vec::new()).await,
        }
        self.save().await
    }

    /// Deletes all state, and lets the stream read on after other positions. Its rounds keep counting.
    pub(super) async fn rewind(
        &mut self,
        starts: Starts,
        missed_until: Option<Millis>,
        is_quiet: bool,
    ) -> Result<(), Halt> {
        let History { checkpoint, rewound, last_round, .. } = &mut self.history;
        let (end, watermark) = (checkpoint.parts.end, checkpoint.tick.watermark);
        let from = rewound.map_or(watermark, |earlier| earlier.from.max(watermark));
        *rewound = Some(Rewound { from, quiet_until: if is_quiet { from } else { NEVER } });
        *checkpoint = Checkpoint {
            tick: Tick { number: *last_round, ..Tick::default() },
            taken_at: None,
            parts: end..end,
            shards_since: vec![end; SHARDS],
            totals: checkpoint.totals.clone(),
        };
        self.history.rounds.clear();
        self.history.kinds.clear();
        self.history.ended_early_at = None;
        self.history.identities.clear();
        self.history.parked.retain(|_, parked| parked.is_absent);
        (self.history.starts, self.history.missed_until) = (starts, missed_until);
        if let Some(log) = &mut self.log {
            log.delete_parts(0..end);
        }
        self.save().await
    }

    async fn save(&mut self) -> Result<(), Halt> {
        let Some(log) = &mut self.log else { return Ok(()) };
        Ok(log.replace(&Record::History(Box::new(self.history.clone()))).await?)
    }
}

fn add_round(history: &mut History, round: Round) {
    history.last_round = round.tick.number;
    let sources = round.chunks.iter().map(|chunk| usize::from(chunk.partition.source) + 1);
    history.sources_read = sources.fold(history.sources_read, usize::max);
    history.rounds.push(round);
}
