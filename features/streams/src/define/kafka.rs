//! A cluster of Kafka, for sources and sinks that need more than the values of a topic.

use std::fmt;

use mobula_actors::{Fault, Wire};
pub use mobula_connectors::KafkaRecord;
use mobula_connectors::{KafkaInput, KafkaOutput, KafkaTokens};

use super::{Sink, Source};
use crate::time::Millis;

/// A cluster of Kafka, whose sources and sinks share its options and tokens. It also gives code whole
/// records, and reads compacted topics as tables. `docs/guides/streams/brokers.md` has examples of each.
///
/// No method does I/O or fails. A mistake is reported when the stream is run, or when its node starts.
///
/// # Examples
/// ```
/// use mobula_streams::Kafka;
///
/// let kafka = Kafka::new("kafka-1:9093,kafka-2:9093").option("security.protocol", "ssl");
/// let deleted = kafka
///     .records("users", |record| Ok((record.key, record.value.is_none())))
///     .filter(|(_, is_tombstone)| *is_tombstone)
///     .write(kafka.sink("deleted"));
/// ```
#[derive(Clone)]
#[must_use]
pub struct Kafka {
    servers: String,
    options: Vec<(String, String)>,
    tokens: Option<KafkaTokens>,
}

impl Kafka {
    /// Describes a cluster whose servers are given as `host:port,host:port`.
    pub fn new(servers: &str) -> Self {
        Self { servers: servers.into(), options: Vec::new(), tokens: None }
    }

    /// Sets an option for all its sources and sinks, such as `security.protocol`.
    pub fn option(mut self, name: &str, value: &str) -> Self {
        self.options.push((name.into(), value.into()));
        self
    }

    /// Authenticates with OAUTHBEARER, which needs a `security.protocol` with SASL. The function returns a
    /// token and its expiry in milliseconds since 1970.
    ///
    /// Each node calls it again before that token expires, on a thread and a Tokio runtime of its own. While
    /// it fails or takes more than 30 s, the stream waits, and its status has the error.
    ///
    /// # Examples
    /// ```
    /// use mobula_streams::{Kafka, MINUTE};
    /// # fn now() -> i64 { 0 }
    ///
    /// let kafka = Kafka::new("kafka:9093").option("security.protocol", "sasl_ssl").tokens(|| async {
    ///     let token = std::fs::read_to_string("/var/run/secrets/kafka/token")?;
    ///     Ok((token, now() + 5 * MINUTE))
    /// });
    /// ```
    pub fn tokens<F>(mut self, function: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(String, Millis), Fault>> + Send + 'static,
    {
        self.tokens = Some(KafkaTokens::new(move || Box::pin(function())));
        self
    }

    /// Reads the values of a topic, like [`Source::kafka`].
    pub fn source<T: Wire>(&self, topic: &str) -> Source<T> {
        self.read(KafkaInput::new(&self.servers, topic))
    }

    /// Reads the whole records of a topic, including tombstones. The function takes the place of
    /// [`Source::decode`], and an error sets the record aside.
    pub fn records<T: Wire>(
        &self,
        topic: &str,
        decode: impl Fn(KafkaRecord) -> Result<T, Fault> + Send + Sync + 'static,
    ) -> Source<T> {
        self.read(KafkaInput::new(&self.servers, topic).records())
            .decode(move |bytes| decode(KafkaRecord::parse(bytes)?))
    }

    /// Reads a compacted topic like [`records`](Self::records), to be [merged](Source::merge) with the events
    /// that are looked up in it.
    ///
    /// The records that the topic has when the stream begins get the time 0, so that they are handled before
    /// any event. Later records have the broker's timestamp.
    pub fn table<T: Wire>(
        &self,
        topic: &str,
        decode: impl Fn(KafkaRecord) -> Result<T, Fault> + Send + Sync + 'static,
    ) -> Source<T> {
        self.read(KafkaInput::new(&self.servers, topic).table())
            .decode(move |bytes| decode(KafkaRecord::parse(bytes)?))
    }

    /// Writes to a topic, like [`Sink::kafka`].
    pub fn sink<T: Wire>(&self, topic: &str) -> Sink<T> {
        let sink = Sink::new(KafkaOutput::new(&self.servers, topic).tokens(self.tokens.clone()));
        self.options.iter().fold(sink, |sink, (name, value)| sink.option(name, value))
    }

    fn read<T: Wire>(&self, input: KafkaInput) -> Source<T> {
        let source = Source::new(input.tokens(self.tokens.clone()));
        self.options.iter().fold(source, |source, (name, value)| source.option(name, value))
    }
}

impl fmt::Debug for Kafka {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The options may hold passwords.
        f.debug_tuple("Kafka").field(&self.servers).finish()
    }
}
