//! What the source and the sink share: creating clients, and keeping the causes of their failures.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;
use std::{fmt, thread};

use mobula_actors::Fault;
use parking_lot::Mutex;
use rdkafka::client::{Client, DefaultClientContext, OAuthToken};
use rdkafka::config::{FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::producer::{DeliveryResult, ProducerContext, ThreadedProducer};
use rdkafka::{ClientConfig, ClientContext};

use super::{KafkaTokens, options, remedies};

/// How long a request may take, unless it is the first one of its client.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a client is polled for the cause of a failure, or for its request for a first token.
pub(super) const CAUSE_WAIT: Duration = Duration::from_millis(20);

pub(super) type KafkaConsumer = BaseConsumer<Causes>;
/// Its thread renews its token while the writer is idle, or waits for a transaction.
pub(super) type KafkaProducer = ThreadedProducer<Causes>;

/// A topic, and how it is reached.
#[derive(Clone)]
pub(super) struct Topic {
    pub(super) name: String,
    pub(super) tokens: Option<KafkaTokens>,
    servers: String,
    options: BTreeMap<String, String>,
}

/// Keeps what librdkafka reports on the side, because the failing call only says that it has timed out.
#[derive(Default)]
pub(super) struct Causes {
    pub(super) latest: Mutex<Option<String>>,
    /// The offset of the end that a queue has just reported.
    pub(super) end: Mutex<Option<u64>>,
    /// The id of the topic, if the client is from [`Topic::with_id`] and the broker has one.
    pub(super) topic_id: Mutex<Option<String>>,
    /// The index and the error of each item that was not delivered.
    pub(super) undelivered: Mutex<Vec<(usize, KafkaError)>>,
    tokens: Option<KafkaTokens>,
}

impl Topic {
    pub(super) fn new(servers: &str, name: &str) -> Self {
        // Left to librdkafka, OpenSSL frees its state at exit, which crashes clients that still run.
        openssl_sys::init();
        Self { name: name.into(), tokens: None, servers: servers.into(), options: BTreeMap::new() }
    }

    pub(super) fn connector(&self) -> String {
        format!("kafka:{}", self.name)
    }

    pub(super) fn set(&mut self, role: &[&str], option: &str, value: &str) -> Result<(), String> {
        options::check(role, option, value)
            .map_err(|why| format!("{} refuses the option {option:?}: {why}", self.connector()))?;
        let option = if option == "sasl.mechanisms" { "sasl.mechanism" } else { option };
        self.options.insert(option.into(), value.into());
        Ok(())
    }

    pub(super) fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    /// Creates a consumer. The program's options take precedence over `settings`.
    pub(super) fn consumer(&self, settings: &[(&str, &str)]) -> Result<KafkaConsumer, Fault> {
        let consumer: KafkaConsumer = self.client(settings)?;
        if self.tokens.is_some() {
            serve(&consumer);
        }
        Ok(consumer)
    }

    /// Creates a producer. The program's options take precedence over `settings`.
    pub(super) fn producer(&self, settings: &[(&str, &str)]) -> Result<KafkaProducer, Fault> {
        self.client(settings)
    }

    /// Returns the topic as a client sees it that must not be in the program's group.
    pub(super) fn without_group(&self) -> Self {
        let mut topic = self.clone();
        topic.options.remove("group.id");
        topic
    }

    /// Returns the topic as a client sees it that notes its id. `rdkafka` passes that on only in its log.
    pub(super) fn with_id(&self) -> Self {
        let mut topic = self.clone();
        topic.options.insert("debug".into(), "metadata".into());
        topic
    }

    /// Asks for the number of partitions. `poll` must serve the client's events.
    pub(super) fn partitions(
        &self,
        client: &Client<Causes>,
        poll: &dyn Fn(),
    ) -> Result<u32, Fault> {
        let metadata =
            client.fetch_metadata(Some(&self.name), CONNECT_TIMEOUT).map_err(|error| {
                poll();
                client.context().explain(&format!(
                    "no broker at {} accepts a connection (check the port, the credentials, and that `security.protocol` is that of its listener): {error}",
                    self.servers
                ))
            })?;
        let topic = metadata.topics().first();
        let count = topic.map_or(0, |topic| topic.partitions().len());
        match topic.and_then(|topic| topic.error()).map(Code::from) {
            None if count > 0 => Ok(count as u32),
            None | Some(Code::UnknownTopicOrPartition | Code::UnknownTopic) => Err(Fault::new(
                format!("the topic {} does not exist: create it, or correct its name", self.name),
            )),
            Some(code) => Err(Fault::new(format!(
                "the topic is not available: {}",
                remedies::described(&KafkaError::MetadataFetch(code))
            ))),
        }
    }

    fn client<T: FromClientConfigAndContext<Causes>>(
        &self,
        settings: &[(&str, &str)],
    ) -> Result<T, Fault> {
        self.check().and_then(|()| self.check_sasl()).map_err(Fault::permanent)?;
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", &self.servers)
            .set("client.id", "mobula")
            .set("allow.auto.create.topics", "false")
            .set("enable.metrics.push", "false")
            .set("reconnect.backoff.max.ms", "2000")
            .set("socket.keepalive.enable", "true");
        if self.speaks("ssl") && self.option_under("ssl.ca").is_none() {
            // The OpenSSL that is built in does not know where this system keeps its certificates.
            config.set("ssl.ca.location", "probe");
        }
        if let Some(tokens) = &self.tokens {
            // Without a token, the first request would only time out.
            tokens.current()?;
            config.set("sasl.mechanism", "OAUTHBEARER");
        }
        if self.option("debug").is_some() {
            config.set_log_level(RDKafkaLogLevel::Debug);
        }
        config.extend(settings.iter().map(|&(name, value)| (name.into(), value.into())));
        config.extend(self.options.clone());
        config
            .create_with_context(Causes { tokens: self.tokens.clone(), ..Causes::default() })
            .map_err(|error| Fault::permanent(format!("correct its options: {error}")))
    }

    fn check(&self) -> Result<(), String> {
        let is_legal = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
        if !(1..250).contains(&self.name.len()) || !self.name.chars().all(is_legal) {
            return Err("the name of a topic has 1 to 249 letters, digits, `.`, `_` and `-`".into());
        }
        if self.servers.trim().is_empty() || self.servers.contains('@') {
            return Err(
                "give its servers as `host:port,host:port`, and credentials as options".into()
            );
        }
        for layer in ["sasl", "ssl"].into_iter().filter(|layer| !self.speaks(layer)) {
            if let Some(option) = self.option_under(layer) {
                return Err(format!(
                    "the option {option} needs a `security.protocol` with {layer}, such as sasl_ssl"
                ));
            }
        }
        Ok(())
    }

    fn check_sasl(&self) -> Result<(), String> {
        let login = ["sasl.username", "sasl.password"].map(|it| self.option(it).is_some());
        let mistake = match (self.tokens.is_some(), self.option("sasl.mechanism")) {
            (true, _) if !self.speaks("sasl") => {
                "tokens need a `security.protocol` with sasl, such as sasl_ssl"
            }
            (true, None | Some("OAUTHBEARER")) if login == [false; 2] => return Ok(()),
            (true, _) => {
                "tokens take the place of `sasl.mechanism`, `sasl.username` and `sasl.password`: leave those out"
            }
            (false, None) if self.speaks("sasl") => {
                "set `sasl.mechanism` to one of the broker's `sasl.enabled.mechanisms`: PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512, or give a function for `tokens`"
            }
            (false, Some("OAUTHBEARER")) => {
                "OAUTHBEARER needs a function for `tokens`, which `Kafka` takes"
            }
            (false, Some(_)) if login != [true; 2] => {
                "its `sasl.mechanism` needs both `sasl.username` and `sasl.password`"
            }
            (false, _) => return Ok(()),
        };
        Err(mistake.into())
    }

    fn speaks(&self, layer: &str) -> bool {
        self.option("security.protocol").is_some_and(|it| it.to_lowercase().contains(layer))
    }

    fn option_under(&self, prefix: &str) -> Option<&String> {
        self.options.keys().find(|option| option.starts_with(prefix))
    }
}

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The options may hold passwords.
        fmt::Debug::fmt(&self.name, f)
    }
}

impl Causes {
    /// Returns a transient fault with the latest cause.
    pub(super) fn explain(&self, failure: &str) -> Fault {
        match &*self.latest.lock() {
            Some(cause) if !failure.contains(cause) => Fault::new(format!("{failure}; {cause}")),
            _ => Fault::new(failure.to_owned()),
        }
    }
}

impl ClientContext for Causes {
    const ENABLE_REFRESH_OAUTH_TOKEN: bool = true;

    fn log(&self, mut level: RDKafkaLogLevel, facility: &str, message: &str) {
        let text = message.split_once("]: ").map_or(message, |(_thread, text)| text);
        match facility {
            "FAIL" => {
                self.latest.lock().get_or_insert_with(|| without_timing(text));
                // In an outage, a client has dozens of these in a second. The stream logs the cause itself.
                level = RDKafkaLogLevel::Debug;
            }
            // The records of a failed transaction only say that they were purged.
            "TXNERR" => *self.latest.lock() = Some(without_timing(text)),
            "METADATA" if text.contains(" changed id from ") => {
                *self.topic_id.lock() = text.rsplit(' ').next().map(String::from);
            }
            _ => {}
        }
        DefaultClientContext.log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let code = error.rdkafka_error_code();
        match code {
            Some(Code::PartitionEOF) => *self.end.lock() = offset_in(reason),
            Some(Code::AllBrokersDown) => {}
            _ => *self.latest.lock() = Some(without_timing(reason)),
        }
        if let (Some(Code::Authentication), Some(tokens)) = (code, &self.tokens) {
            tokens.forget();
        }
    }

    fn generate_oauth_token(&self, _: Option<&str>) -> Result<OAuthToken, Box<dyn Error>> {
        let tokens = self.tokens.as_ref().ok_or("it has no function for tokens")?;
        tokens.current().map_err(|fault| fault.to_string().into())
    }
}

impl ConsumerContext for Causes {}

impl ProducerContext for Causes {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, index: usize) {
        if let Err((error, _)) = result {
            self.undelivered.lock().push((index, error.clone()));
        }
    }
}

/// Drops a consumer of a group on a thread of its own, since closing it takes 100 ms or much more.
pub(super) fn close(consumer: impl Send + 'static) {
    // If no thread can start, the consumer is closed here.
    _ = thread::Builder::new().name("kafka-close".into()).spawn(move || drop(consumer));
}

/// Passes the events of a consumer that reads nothing to its [`Causes`].
pub(super) fn serve(consumer: &KafkaConsumer) {
    while consumer.poll(CAUSE_WAIT).is_some() {}
}

/// A stream logs each new reason, so a cause must not differ from one try to the next.
fn without_timing(cause: &str) -> String {
    cause.rsplit_once(" (after ").map_or(cause, |(cause, _)| cause).into()
}

/// The end of a partition has an offset, which `rdkafka` passes on only as part of this text. No record
/// tells it if the partition is empty, or ends with a transaction's marker.
fn offset_in(reason: &str) -> Option<u64> {
    reason.split_once("at offset ")?.1.split(' ').next()?.parse().ok()
}
