//! Reads assigned partitions of a topic, each through a queue of its own.
//!
//! - **KF-1** A partition is caught up only if it has been read up to a high watermark that its leader has
//!   just reported. So neither an outage nor an open transaction looks like idleness.

use std::collections::{BTreeMap, HashMap};
use std::mem;
use std::time::{Duration, Instant};

use mobula_actors::Fault;
use rdkafka::consumer::{CommitMode, Consumer};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::{Offset, TopicPartitionList};

use super::ends::Ends;
use super::lane::{Hunger, Lane, Latest};
use super::offsets::{self, Offsets};
use super::session::{FETCH_WAITS_MS, Session, not_assigned};
use super::{KafkaInput, remedies};
use crate::broker::{ANSWER_LIFETIME, Place, SILENCE_MAX, records_lost, records_passed};
use crate::{Fetched, Outcome, Position, Reader, Rest};

/// The pause before a partition is read again after an error.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How often the leaders are asked why partitions give nothing, beside the wait of a fetch.
const HUNGER_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct KafkaReader {
    input: KafkaInput,
    group: String,
    lanes: BTreeMap<u32, Lane>,
    session: Session,
    ends: Ends,
    opened_at: Instant,
    /// The offsets that the group has yet to be told.
    processed: HashMap<(String, i32), Offset>,
    warnings: Vec<String>,
}

impl KafkaReader {
    pub(super) fn open(
        input: &KafkaInput,
        stream: &str,
        partitions: &[(u32, Option<Position>)],
    ) -> Result<Self, Fault> {
        let mut lanes = BTreeMap::new();
        for (partition, position) in partitions {
            let place = position.as_deref().map(Place::parse).transpose()?;
            lanes.insert(*partition, Lane::new(input.content, place));
        }
        let group = format!("mobula:{stream}");
        Ok(Self {
            ends: Ends::watch(&input.topic, lanes.keys().copied().collect())?,
            session: Session::start(input, &group, &mut lanes, 0)?,
            input: input.clone(),
            group,
            lanes,
            opened_at: Instant::now(),
            processed: HashMap::new(),
            warnings: Vec::new(),
        })
    }

    fn read(&mut self, partition: u32, limit: usize) -> Result<Fetched, Fault> {
        self.serve()?;
        self.recover(partition)?;
        self.adapt()?;
        let lane = self.lanes.get_mut(&partition).ok_or_else(|| not_assigned(partition))?;
        let queue = self.session.queues.get(&partition).ok_or_else(|| not_assigned(partition))?;
        let end = self.ends.of(partition);
        // The first position of a new partition needs the end of its backlog.
        let is_ready = end.is_some() || lane.backlog_end.is_some();
        // Further records would move event time past the records in partitions that nobody reads yet.
        let has_grown = self.ends.has_grown();
        let limit = if is_ready && !has_grown { limit } else { 0 };
        let records = lane.take(queue, &self.session.consumer, limit);
        if mem::take(&mut lane.has_missed_rows) {
            self.warnings.push(format!(
                "the table {} lacks offsets that the stream had yet to read, so unless transactions have left that gap, compaction has removed rows and events have seen outdated ones: raise the topic's `min.compaction.lag.ms`, and rewind the stream if rows were deleted meanwhile",
                self.input.topic.connector()
            ));
        }
        end.into_iter().for_each(|end| lane.compare(end));
        let is_fresh = lane.confirmed.is_some_and(|end| end.asked_at.elapsed() < ANSWER_LIFETIME);
        let fetched = Fetched {
            position: records.last().map_or_default(|it| lane.position(it.offset + 1)),
            records,
            rest: if is_fresh && !has_grown { Rest::CaughtUp } else { Rest::More },
            lag: end.map_or(0, |end| end.offset.saturating_sub(lane.next.unwrap_or(end.first))),
        };
        match self.trouble(partition) {
            Some(fault) if fetched.records.is_empty() => Err(fault),
            _ => Ok(fetched),
        }
    }

    /// Commits the processed offsets in one request, and passes the consumer's errors to its context.
    fn serve(&mut self) -> Result<(), Fault> {
        if !self.processed.is_empty() {
            let offsets = TopicPartitionList::from_topic_map(&mem::take(&mut self.processed))?;
            // Only monitoring tools miss a commit that fails.
            _ = self.session.consumer.commit(&offsets, CommitMode::Async);
        }
        match self.session.consumer.poll(Duration::ZERO) {
            Some(Ok(_)) => Err(Fault::permanent("a record has missed its queue: retry the stream")),
            _ => Ok(()),
        }
    }

    /// Returns why a partition gives no records, unless that is normal.
    fn trouble(&self, partition: u32) -> Option<Fault> {
        let (lane, causes) = (self.lanes.get(&partition)?, self.session.consumer.context());
        if let Latest::Error(error, _) = &lane.latest {
            let error = remedies::described(error);
            return Some(Fault::new(format!("partition {partition} cannot be read: {error}")));
        }
        let heard_at = self.ends.of(partition).map_or(self.opened_at, |end| end.asked_at);
        if heard_at.elapsed() > SILENCE_MAX {
            if let Some(cause) = self.ends.cause() {
                causes.latest.lock().get_or_insert(cause);
            }
            return Some(causes.explain(remedies::NO_LEADER));
        }
        let Some(hunger) = lane.hunger.filter(|it| it.length > SILENCE_MAX) else {
            *causes.latest.lock() = None;
            return None;
        };
        Some(Fault::new(if hunger.is_held_back == Some(true) {
            format!(
                "an open transaction holds back the records of partition {partition}, until its producer ends it or its `transaction.timeout.ms` has passed"
            )
        } else {
            format!(
                "the broker sends none of the records of partition {partition}: check its quotas, and for tiered storage raise the option `fetch.wait.max.ms`"
            )
        }))
    }

    /// Fetches a partition anew after an error.
    fn recover(&mut self, partition: u32) -> Result<(), Fault> {
        let Some(Lane { latest: Latest::Error(error, at), .. }) = self.lanes.get(&partition) else {
            return Ok(());
        };
        if error.rdkafka_error_code() == Some(Code::AutoOffsetReset) {
            self.pass_loss(partition)?;
        } else if at.elapsed() < RETRY_PAUSE {
            return Ok(());
        }
        let lane = self.lanes.get_mut(&partition).ok_or_else(|| not_assigned(partition))?;
        let mut place = TopicPartitionList::new();
        place.add_partition_offset(&self.input.topic.name, partition as i32, lane.restart())?;
        // A partition that has lost its offset cannot seek.
        self.session.consumer.incremental_unassign(&place)?;
        Ok(self.session.consumer.incremental_assign(&place)?)
    }

    /// Moves a partition whose next offset is gone to its oldest record, or fails if that is not allowed.
    fn pass_loss(&mut self, partition: u32) -> Result<(), Fault> {
        let oldest = self.list(&[partition], Offset::Beginning)?.remove(&partition).unwrap_or(0);
        let lane = self.lanes.get_mut(&partition).ok_or_else(|| not_assigned(partition))?;
        let Some(next) = lane.next else { return Ok(()) };
        let cause = if next < oldest {
            format!("the offsets {next} to {} of partition {partition} have expired", oldest - 1)
        } else {
            format!("the log of partition {partition} was truncated before offset {next}")
        };
        let is_backlog = next < oldest && Some(oldest) <= lane.backlog_end;
        if !is_backlog && !self.input.resets {
            return Err(records_lost(&cause, next >= oldest));
        }
        lane.next = Some(oldest);
        self.warnings.push(records_passed(&cause, next >= oldest));
        Ok(())
    }

    /// Lets fetches wait longer while the broker withholds committed records, and briefly afterwards.
    fn adapt(&mut self) -> Result<(), Fault> {
        let patience = self.session.patience;
        let interval = HUNGER_INTERVAL + Duration::from_millis(FETCH_WAITS_MS[patience]);
        if self.session.examined_at.elapsed() < interval {
            return Ok(());
        }
        let wanted = if self.is_starving(interval) {
            (patience + 1).min(FETCH_WAITS_MS.len() - 1)
        } else if self.lanes.values().all(|lane| lane.has_caught_up) {
            0
        } else {
            patience
        };
        self.session.examined_at = Instant::now();
        if wanted != patience && self.input.topic.option("fetch.wait.max.ms").is_none() {
            self.session = Session::start(&self.input, &self.group, &mut self.lanes, wanted)?;
        }
        Ok(())
    }

    /// Finds out why partitions have given nothing for an interval. Returns whether one has had committed
    /// records twice in a row, since the first time a transaction may just have ended.
    fn is_starving(&mut self, interval: Duration) -> bool {
        let is_hungry = |partition: &u32| {
            let end = self.ends.of(*partition);
            end.is_some_and(|end| end.asked_at.elapsed() < ANSWER_LIFETIME)
                && self.lanes[partition].hunger.is_some_and(|it| it.length > interval)
        };
        let hungry: Vec<_> = self.lanes.keys().copied().filter(is_hungry).collect();
        if hungry.is_empty() {
            return false;
        }
        let mut is_starving = false;
        // Without an answer the connection is busy or broken, and a longer wait would not help.
        for (partition, stable_end) in self.list(&hungry, Offset::End).unwrap_or_default() {
            if let Some(Lane { next, hunger: Some(Hunger { is_held_back, .. }), .. }) =
                self.lanes.get_mut(&partition)
            {
                let before = is_held_back.replace(next.unwrap_or(0) >= stable_end);
                is_starving |= before == Some(false) && *is_held_back == Some(false);
            }
        }
        is_starving
    }

    fn list(&self, partitions: &[u32], which: Offset) -> Result<Offsets, Fault> {
        let Session { consumer, patience, .. } = &self.session;
        // The request may have to wait behind a fetch.
        let timeout = SILENCE_MAX + Duration::from_millis(FETCH_WAITS_MS[*patience]);
        offsets::list(consumer, &self.input.topic.name, partitions, which, timeout)
            .map_err(|error| Fault::new(offsets::described_or(&error, remedies::NO_LEADER)))
    }
}

impl Reader for KafkaReader {
    fn fetch(&mut self, partition: u32, limit: usize) -> Outcome<'_, Fetched> {
        Box::pin(async move { self.read(partition, limit) })
    }

    fn answer_age(&self, partition: u32) -> Duration {
        let end = self.lanes.get(&partition).and_then(|lane| lane.confirmed);
        end.map_or(Duration::ZERO, |end| end.asked_at.elapsed())
    }

    fn take_warnings(&mut self) -> Vec<String> {
        mem::take(&mut self.warnings)
    }

    fn past_gap(&self, partition: u32) -> Option<Position> {
        let lane = self.lanes.get(&partition).filter(|lane| matches!(lane.latest, Latest::End))?;
        Some(lane.position(lane.next?))
    }

    fn processed(&mut self, partition: u32, position: &Position) {
        if let Ok(Place { next, .. }) = Place::parse(position) {
            let place = (self.input.topic.name.clone(), partition as i32);
            self.processed.insert(place, Offset::Offset(next as i64));
        }
    }
}
