//! Describes a topic that is read, and answers the questions that need no reader.

use std::thread;
use std::time::Duration;

use mobula_actors::Fault;
use tokio::sync::oneshot;

use super::client::Topic;
use super::lane::Content;
use super::offsets::{self, Inquiry};
use super::reader::KafkaReader;
use super::{KafkaTokens, options};
use crate::broker::{Place, Start};
use crate::{Input, Outcome, Position, Reader};

/// The default of Kafka for `delete.retention.ms`.
const TOMBSTONES_STAY_DEFAULT: Duration = Duration::from_hours(24);

/// The committed records of a topic.
#[derive(Clone, Debug)]
pub struct KafkaInput {
    pub(super) topic: Topic,
    pub(super) content: Content,
    /// Whether a partition whose next offset is gone continues with its oldest record.
    pub(super) resets: bool,
    start: Start,
    /// What the option `delete.retention.ms` says of a table.
    tombstones_stay: Duration,
}

impl KafkaInput {
    /// Describes the values in a topic on servers that are given as `host:port,host:port`. Tombstones are
    /// skipped.
    #[must_use]
    pub fn new(servers: &str, topic: &str) -> Self {
        let topic = Topic::new(servers, topic);
        Self {
            topic,
            content: Content::Values,
            resets: false,
            start: Start::Oldest,
            tombstones_stay: TOMBSTONES_STAY_DEFAULT,
        }
    }

    /// Reads whole records, including tombstones, for [`KafkaRecord::parse`](super::KafkaRecord::parse).
    #[must_use]
    pub fn records(self) -> Self {
        Self { content: Content::Records, ..self }
    }

    /// Reads whole records, and gives those that exist when a stream begins the time 0.
    #[must_use]
    pub fn table(self) -> Self {
        Self { content: Content::Table, ..self }
    }

    /// Authenticates with OAUTHBEARER, if there are tokens.
    #[must_use]
    pub fn tokens(mut self, tokens: Option<KafkaTokens>) -> Self {
        self.topic.tokens = tokens;
        self
    }

    fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(&Topic) -> Result<T, Fault> + Send + 'static,
    ) -> Outcome<'_, T> {
        Box::pin(async {
            let (topic, (answer, answered)) = (self.topic.clone(), oneshot::channel());
            // A blocking task would delay the end of the runtime.
            thread::Builder::new()
                .name("kafka-topic".into())
                .spawn(move || answer.send(question(&topic)))?;
            answered.await?
        })
    }
}

impl Input for KafkaInput {
    fn name(&self) -> String {
        self.topic.connector()
    }

    fn set(&mut self, option: &str, value: &str) -> Result<(), String> {
        match (option, value) {
            ("start", _) if self.content == Content::Table => {
                return Err(format!(
                    "the table {} needs all its rows: set `start` on the events, before `merge`",
                    self.name()
                ));
            }
            ("start", _) => self.start = Start::parse(&self.name(), value)?,
            ("delete.retention.ms", _) if self.content == Content::Table => {
                let wrong =
                    |_| format!("the option `{option}` is a number of milliseconds, not {value:?}");
                self.tombstones_stay = Duration::from_millis(value.parse().map_err(wrong)?);
            }
            // The reader resets by itself, since librdkafka would not say what is lost.
            ("auto.offset.reset", "earliest" | "error") => self.resets = value == "earliest",
            _ => self.topic.set(options::SOURCE, option, value)?,
        }
        Ok(())
    }

    fn partitions(&self) -> Outcome<'_, u32> {
        self.ask(|topic| Ok(Inquiry::open(topic, &[])?.partitions.len() as u32))
    }

    fn identify<'a>(&'a self, earlier: Option<&'a str>) -> Outcome<'a, Option<String>> {
        let earlier = earlier.map(String::from);
        self.ask(|topic| offsets::identify(topic, earlier))
    }

    fn has_moved(&self, earlier: &str, present: &str) -> bool {
        offsets::cluster_in(earlier).zip(offsets::cluster_in(present)).is_some_and(|(a, b)| a != b)
    }

    fn outage_max(&self) -> Option<Duration> {
        (self.content == Content::Table).then_some(self.tombstones_stay)
    }

    fn tolerates_loss(&self) -> bool {
        self.resets
    }

    fn first_positions<'a>(&'a self, _stream: &'a str) -> Outcome<'a, Vec<(u32, Position)>> {
        // Only a table must have the end of its backlog stored before it reads anything.
        if self.start == Start::Oldest && self.content != Content::Table {
            return Box::pin(async { Ok(Vec::new()) });
        }
        let start = self.start.clone();
        self.ask(move |topic| offsets::positions(topic, &start))
    }

    fn complete_from(&self, time: i64) -> Outcome<'_, i64> {
        // Compaction deletes only the rows that later ones replace.
        if self.content == Content::Table {
            return Box::pin(async move { Ok(time) });
        }
        self.ask(move |topic| offsets::complete_from(topic, time))
    }

    fn offset_after(&self, position: &Position) -> Option<u64> {
        Place::parse(position).ok().map(|place| place.next)
    }

    fn positions_at(&self, time: i64) -> Outcome<'_, Vec<(u32, Position)>> {
        // The rows that were written before that time still belong to a table.
        let start = if self.content == Content::Table { Start::Oldest } else { Start::Time(time) };
        self.ask(move |topic| offsets::positions(topic, &start))
    }

    fn lags<'a>(&'a self, from: &'a [(u32, Option<Position>)]) -> Outcome<'a, Vec<(u32, u64)>> {
        let from = from.to_vec();
        self.ask(move |topic| offsets::lags(topic, &from))
    }

    fn open<'a>(
        &'a self,
        stream: &'a str,
        partitions: &'a [(u32, Option<Position>)],
    ) -> Outcome<'a, Box<dyn Reader>> {
        Box::pin(async { Ok(Box::new(KafkaReader::open(self, stream, partitions)?) as _) })
    }
}
