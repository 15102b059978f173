//! Describes a topic that is written.

use super::client::Topic;
use super::writer::KafkaWriter;
use super::{KafkaTokens, options};
use crate::{Outcome, Output, Writer};

/// A topic in which readers of committed records find each result once.
#[derive(Debug)]
pub struct KafkaOutput {
    pub(super) topic: Topic,
    /// Retention counts from the timestamp, so with this a broker may delete old results at once.
    pub(super) stamps_event_time: bool,
}

impl KafkaOutput {
    /// Describes a topic on servers that are given as `host:port,host:port`.
    #[must_use]
    pub fn new(servers: &str, topic: &str) -> Self {
        Self { topic: Topic::new(servers, topic), stamps_event_time: false }
    }

    /// Authenticates with OAUTHBEARER, if there are tokens.
    #[must_use]
    pub fn tokens(mut self, tokens: Option<KafkaTokens>) -> Self {
        self.topic.tokens = tokens;
        self
    }
}

impl Output for KafkaOutput {
    fn name(&self) -> String {
        self.topic.connector()
    }

    fn set(&mut self, option: &str, value: &str) -> Result<(), String> {
        match (option, value) {
            ("timestamp", "event" | "now") => self.stamps_event_time = value == "event",
            ("timestamp", _) => {
                return Err(format!("the `timestamp` of {} must be `now` or `event`", self.name()));
            }
            _ => self.topic.set(options::SINK, option, value)?,
        }
        Ok(())
    }

    fn has_keys(&self) -> bool {
        true
    }

    fn takes_any_bytes(&self) -> bool {
        true
    }

    fn open<'a>(&'a self, stream: &'a str) -> Outcome<'a, Box<dyn Writer>> {
        Box::pin(async { Ok(Box::new(KafkaWriter::take_over(self, stream)?) as _) })
    }
}
