//! The task that pulls messages through a temporary consumer, and notices those that have expired.

use std::collections::VecDeque;
use std::fmt::Display;
use std::mem;
use std::time::{Duration, Instant};

use async_nats::jetstream::consumer::{DeliverPolicy, PullConsumer};
use async_nats::jetstream::stream::{Info, Stream};
use futures::TryStreamExt;
use mobula_actors::Fault;
use tokio::sync::mpsc::Sender;
use tokio::time::{sleep, timeout};

use super::identity::identify;
use super::sequences;
use super::settings::Settings;
use crate::broker::{Place, SILENCE_MAX, records_lost, records_passed};
use crate::{Record, check_size};

/// The size that a batch aims at, and the least and the greatest number of messages that it asks for.
const BATCH_BYTES: usize = 4 << 20;
const BATCH_RECORDS: (usize, usize) = (8, 1_024);
const IDLE_PAUSE: Duration = Duration::from_millis(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How often the bounds of the stream are checked while its sequence numbers have no gaps.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const DELETED: &str = "messages were deleted from the middle of the JetStream stream before they were read, so the results lack them: if nobody has deleted them on purpose, raise its `max_msgs_per_subject`";
const OVERWRITES: &str = "the JetStream stream has dropped messages, and a source with `subject` cannot tell whether `max_msgs_per_subject` has dropped any before they were read: remove that limit if the results need every message";

#[derive(Default)]
pub(super) struct Batch {
    pub(super) records: VecDeque<Record>,
    /// The number of messages that follow.
    pub(super) pending: u64,
    /// When the server was asked, if it had nothing.
    pub(super) ended_at: Option<Instant>,
    /// See [`Place::backlog_end`].
    pub(super) backlog_end: u64,
    /// All messages before this sequence number have been returned, or have other subjects.
    pub(super) passed: Option<u64>,
    pub(super) warnings: Vec<String>,
}

pub(super) struct Puller {
    settings: Settings,
    batches: Sender<Result<Batch, Fault>>,
    /// The sequence number after the last record.
    next: Option<u64>,
    /// The first sequence number whose expiry would be a loss. It also passes the messages of other subjects.
    needed: Option<u64>,
    /// See [`Batch::passed`].
    passed: Option<u64>,
    backlog_end: Option<u64>,
    /// What [`identify`] has returned, once the server has answered.
    identity: Option<String>,
    warnings: Vec<String>,
}

struct Cursor {
    consumer: PullConsumer,
    deliveries: u64,
    batch_records: usize,
    /// The number of messages that the server has announced.
    pending: u64,
}

impl Puller {
    pub(super) fn new(
        settings: Settings,
        place: Option<Place>,
        batches: Sender<Result<Batch, Fault>>,
    ) -> Self {
        let (next, backlog_end) = place.map(|it| (it.next, it.backlog_end)).unzip();
        Self {
            settings,
            batches,
            next,
            needed: next,
            passed: None,
            backlog_end,
            identity: None,
            warnings: Vec::new(),
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let Err(fault) = Box::pin(self.pull()).await;
            let is_permanent = fault.is_permanent();
            if self.batches.send(Err(fault)).await.is_err() || is_permanent {
                return;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn pull(&mut self) -> Result<!, Fault> {
        let mut stream = self.settings.connect().await?;
        self.check(stream.cached_info(), self.needed)?;
        let end = stream.cached_info().state.last_sequence + 1;
        let backlog_end = *self.backlog_end.get_or_insert(end);
        let config = self.settings.consumer(from_sequence(self.next));
        let consumer = answer(stream.create_consumer(config)).await?;
        let pending = consumer.cached_info().num_pending;
        let mut cursor =
            Cursor { consumer, deliveries: 0, batch_records: BATCH_RECORDS.0, pending };
        let mut checked_at = Instant::now();
        loop {
            let known_end = stream.cached_info().state.last_sequence + 1;
            let batch = cursor.batch().await?;
            let after = batch.records.back().map(|last| last.offset + 1);
            let missing = self.first_missing(&batch);
            if missing < after || checked_at.elapsed() > CHECK_INTERVAL {
                self.check(answer(stream.info()).await?, missing)?;
                checked_at = Instant::now();
                if after.is_none() {
                    self.needed = self.needed.map(|needed| needed.max(known_end));
                    self.pass_other_subjects(&stream, known_end).await?;
                }
            }
            if self.lacks_deleted(&batch) {
                self.warnings.push(DELETED.into());
            }
            self.next = after.or(self.next);
            self.needed = self.needed.max(after);
            let warnings = mem::take(&mut self.warnings);
            let passed = self.passed.filter(|passed| Some(*passed) > self.next);
            self.batches.send(Ok(Batch { backlog_end, passed, warnings, ..batch })).await?;
            if after.is_none() {
                sleep(IDLE_PAUSE).await;
            }
        }
    }

    /// Moves [`Batch::passed`] to a former end of the stream, if no message of the subject has come since the
    /// last record. An empty batch does not prove that.
    async fn pass_other_subjects(&mut self, stream: &Stream, end: u64) -> Result<(), Fault> {
        let from = self.next.map(|next| self.passed.unwrap_or(0).max(next)).filter(|it| *it < end);
        if from.is_some() && sequences::pending(&self.settings, stream, from).await? == 0 {
            self.passed = Some(end);
        }
        Ok(())
    }

    /// Returns the first sequence number that is needed and that a batch lacks.
    fn first_missing(&self, batch: &Batch) -> Option<u64> {
        let first = self.needed.or_else(|| batch.records.front().map(|it| it.offset))?;
        Some(batch.records.iter().fold(first, |next, it| next + u64::from(it.offset == next)))
    }

    /// Whether a batch has a gap after the backlog. With a subject, the messages of the others leave such gaps.
    fn lacks_deleted(&self, batch: &Batch) -> bool {
        let first = self.needed.max(self.backlog_end).unwrap_or(0);
        let sequences = batch.records.iter().map(|it| it.offset).filter(|it| *it >= first);
        self.settings.get("subject").is_none()
            && sequences.zip(first..).any(|(found, expected)| found != expected)
    }

    /// Fails if a sequence number lies outside of the stream, unless that loss is acceptable.
    fn check(&mut self, stream: &Info, needed: Option<u64>) -> Result<(), Fault> {
        self.identity = Some(identify(stream, self.identity.as_deref())?);
        let overwrites = stream.config.max_messages_per_subject > 0
            && stream.state.messages < stream.state.last_sequence;
        if overwrites && self.settings.get("subject").is_some() {
            self.warnings.push(OVERWRITES.into());
        }
        let (first, end) = (stream.state.first_sequence, stream.state.last_sequence + 1);
        let Some(needed) = needed.filter(|it| !(first..=end).contains(it)) else { return Ok(()) };
        let cause = if needed < first {
            format!("the messages {needed} to {} have expired or were purged", first - 1)
        } else {
            format!("the stream was replaced by one that ends before message {}", needed - 1)
        };
        let is_backlog = needed < first && Some(first) <= self.backlog_end;
        if !is_backlog && !self.settings.tolerates_loss() {
            return Err(records_lost(&cause, needed > end));
        }
        self.warnings.push(records_passed(&cause, needed > end));
        self.needed = Some(first);
        if needed > end {
            self.next = None;
        }
        Ok(())
    }
}

impl Cursor {
    async fn batch(&mut self) -> Result<Batch, Fault> {
        let (asked_at, request) = (Instant::now(), self.consumer.fetch());
        let mut messages = answer(request.max_messages(self.batch_records).messages()).await?;
        let (mut records, mut pending, mut largest) = (VecDeque::new(), 0, 1);
        while let Some(message) = answer(messages.try_next()).await? {
            let info = message.info().map_err(|error| Fault::new(error.to_string()))?;
            self.deliveries += 1;
            if info.consumer_sequence != self.deliveries {
                return Err(Fault::new(
                    "the connection has dropped messages, which are read again",
                ));
            }
            (pending, largest) = (info.pending, largest.max(message.length));
            self.batch_records = (BATCH_BYTES / largest).clamp(BATCH_RECORDS.0, BATCH_RECORDS.1);
            records.push_back(Record {
                offset: info.stream_sequence,
                time: Some((info.published.unix_timestamp_nanos() / 1_000_000) as i64),
                value: check_size(&message.payload).map(|()| message.payload.clone()),
            });
        }
        // A server may answer with nothing for a moment, although it has announced messages.
        let is_at_end = mem::replace(&mut self.pending, pending) == 0 && records.is_empty();
        Ok(Batch { ended_at: is_at_end.then_some(asked_at), records, pending, ..Batch::default() })
    }
}

pub(super) fn from_sequence(next: Option<u64>) -> DeliverPolicy {
    next.map_or(DeliverPolicy::All, |start_sequence| DeliverPolicy::ByStartSequence {
        start_sequence,
    })
}

pub(super) async fn answer<T, E: Display>(
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, Fault> {
    match timeout(SILENCE_MAX, request).await {
        Ok(result) => result.map_err(|error| Fault::new(error.to_string())),
        Err(_) => Err(Fault::new("the server does not answer")),
    }
}
