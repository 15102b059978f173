//! A stream of NATS JetStream as one partition, whose offsets are its sequence numbers.

mod identity;
mod pull;
mod sequences;
mod settings;

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mobula_actors::Fault;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use self::identity::identify;
use self::pull::{Batch, Puller};
use self::settings::Settings;
use crate::broker::{ANSWER_LIFETIME, Place, Start};
use crate::{FETCH_BYTES, Fetched, Input, Locator, Outcome, Position, Reader, Record, Rest};

/// How many batches wait for a reader.
const BATCHES_AHEAD: usize = 2;

/// The messages of a stream in JetStream.
#[derive(Debug)]
pub struct JetStreamInput(Settings);

impl JetStreamInput {
    /// Describes a stream on servers that are given as `nats://host:port,nats://host:port`.
    #[must_use]
    pub fn new(url: &str, stream: &str) -> Self {
        Self(Settings::new(url, stream))
    }
}

impl Input for JetStreamInput {
    fn name(&self) -> String {
        self.0.connector()
    }

    fn set(&mut self, option: &str, value: &str) -> Result<(), String> {
        self.0.set(option, value)
    }

    fn identify<'a>(&'a self, earlier: Option<&'a str>) -> Outcome<'a, Option<String>> {
        Box::pin(async move { identify(self.0.connect().await?.cached_info(), earlier).map(Some) })
    }

    fn tolerates_loss(&self) -> bool {
        self.0.tolerates_loss()
    }

    fn first_positions<'a>(&'a self, _stream: &'a str) -> Outcome<'a, Vec<(u32, Position)>> {
        match self.0.start {
            Start::Time(time) => self.positions_at(time),
            Start::End => Box::pin(async { Ok(vec![(0, sequences::end(&self.0).await?)]) }),
            Start::Oldest | Start::Group(_) => Box::pin(async { Ok(Vec::new()) }),
        }
    }

    fn complete_from(&self, time: i64) -> Outcome<'_, i64> {
        Box::pin(async move {
            Ok(sequences::deleted_until(&self.0).await?.map_or(time, |it| it.max(time)))
        })
    }

    fn offset_after(&self, position: &Position) -> Option<u64> {
        Place::parse(position).ok().map(|place| place.next)
    }

    fn positions_at(&self, time: i64) -> Outcome<'_, Vec<(u32, Position)>> {
        Box::pin(async move { Ok(vec![(0, sequences::at(&self.0, time).await?)]) })
    }

    fn lags<'a>(&'a self, from: &'a [(u32, Option<Position>)]) -> Outcome<'a, Vec<(u32, u64)>> {
        Box::pin(async {
            let next = place_in(from)?.map(|place| place.next);
            Ok(vec![(0, sequences::lag(&self.0, next).await?)])
        })
    }

    fn open<'a>(
        &'a self,
        _stream: &'a str,
        partitions: &'a [(u32, Option<Position>)],
    ) -> Outcome<'a, Box<dyn Reader>> {
        Box::pin(async {
            let place = place_in(partitions)?;
            let (sender, batches) = mpsc::channel(BATCHES_AHEAD);
            let puller = tokio::spawn(Puller::new(self.0.clone(), place, sender).run());
            let (latest, warnings) = (Ok(Batch::default()), Vec::new());
            Ok(Box::new(JetStreamReader { batches, latest, warnings, puller }) as _)
        })
    }
}

struct JetStreamReader {
    batches: mpsc::Receiver<Result<Batch, Fault>>,
    latest: Result<Batch, Fault>,
    warnings: Vec<String>,
    puller: JoinHandle<()>,
}

impl Reader for JetStreamReader {
    fn fetch(&mut self, _: u32, limit: usize) -> Outcome<'_, Fetched> {
        Box::pin(async move {
            while self.latest.as_ref().map_or(true, |batch| batch.records.is_empty()) {
                let Ok(next) = self.batches.try_recv() else { break };
                self.latest = next;
                self.warnings.extend(self.latest.iter_mut().flat_map(|it| it.warnings.drain(..)));
            }
            let batch = self.latest.as_mut().map_err(|fault| fault.clone())?;
            let records = take(&mut batch.records, limit);
            let is_fresh = |at: Instant| at.elapsed() < ANSWER_LIFETIME;
            let is_at_end = batch.ended_at.is_some_and(is_fresh);
            let after =
                |last: &Record| Place { next: last.offset + 1, backlog_end: batch.backlog_end };
            Ok(Fetched {
                position: records.last().map_or_default(|last| after(last).to_string()),
                records,
                rest: if is_at_end { Rest::CaughtUp } else { Rest::More },
                lag: batch.pending.saturating_add(batch.records.len() as u64),
            })
        })
    }

    fn answer_age(&self, _: u32) -> Duration {
        let asked_at = self.latest.as_ref().ok().and_then(|batch| batch.ended_at);
        asked_at.map_or(Duration::ZERO, |at| at.elapsed())
    }

    fn past_gap(&self, _: u32) -> Option<Position> {
        let batch = self.latest.as_ref().ok().filter(|batch| batch.records.is_empty())?;
        Some(Place { next: batch.passed?, backlog_end: batch.backlog_end }.to_string())
    }

    fn take_warnings(&mut self) -> Vec<String> {
        mem::take(&mut self.warnings)
    }

    fn locator(&self) -> Locator {
        Arc::new(|_, offset| format!("sequence {offset}"))
    }
}

impl Drop for JetStreamReader {
    fn drop(&mut self) {
        self.puller.abort();
    }
}

fn place_in(partitions: &[(u32, Option<Position>)]) -> Result<Option<Place>, Fault> {
    partitions.first().and_then(|(_, position)| position.as_deref()).map(Place::parse).transpose()
}

fn take(waiting: &mut VecDeque<Record>, limit: usize) -> Vec<Record> {
    let (mut records, mut bytes) = (Vec::new(), 0);
    while records.len() < limit && bytes < FETCH_BYTES {
        let Some(record) = waiting.pop_front() else { break };
        bytes += record.value.as_ref().map_or(0, |value| value.len());
        records.push(record);
    }
    records
}
