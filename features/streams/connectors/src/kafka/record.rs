//! A whole record as one value, which a stream can store and read again.

use std::borrow::Cow;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use mobula_actors::Fault;
use rdkafka::Message;
use rdkafka::message::{BorrowedMessage, Headers};
use serde::{Deserialize, Serialize};

/// A record of Kafka with all its parts.
///
/// Checkpoints, archives and dead letters have it as JSON, with the names of these fields. There, bytes are
/// a string if they are UTF-8, and otherwise `{"base64": "…"}`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaRecord {
    /// Its key, if it has one.
    pub key: Option<Vec<u8>>,
    /// Its value, or `None` for a tombstone.
    pub value: Option<Vec<u8>>,
    /// The names and the values of its headers in their order. A name may occur more than once.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    /// The broker's timestamp in Unix milliseconds, if it has one.
    pub time: Option<i64>,
    /// The number of its partition.
    pub partition: u32,
    /// Its offset in that partition.
    pub offset: u64,
}

/// `python/mobula/_streams/kafka.py` also reads this.
#[derive(Serialize, Deserialize)]
struct Stored<'a> {
    key: Option<Part<'a>>,
    value: Option<Part<'a>>,
    headers: Vec<(Cow<'a, str>, Option<Part<'a>>)>,
    time: Option<i64>,
    partition: u32,
    offset: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Part<'a> {
    Text(Cow<'a, str>),
    Binary { base64: String },
}

impl KafkaRecord {
    /// Reads a record as an archive or a dead letter has it.
    ///
    /// # Errors
    /// Fails for any other bytes, such as a bare value.
    pub fn parse(bytes: &[u8]) -> Result<Self, Fault> {
        let stored: Stored<'_> = serde_json::from_slice(bytes).map_err(|error| {
            Fault::new(format!("it was not stored as a whole record of Kafka: {error}"))
        })?;
        let bytes = |part: Option<Part<'_>>| part.map(Part::into_bytes).transpose();
        let headers = stored.headers.into_iter();
        let headers = headers.map(|(name, value)| Ok((name.into_owned(), bytes(value)?)));
        Ok(Self {
            key: bytes(stored.key)?,
            value: bytes(stored.value)?,
            headers: headers.collect::<Result<_, Fault>>()?,
            time: stored.time,
            partition: stored.partition,
            offset: stored.offset,
        })
    }

    /// Returns the value of the last header with this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers.iter().rfind(|(other, _)| other == name)?.1.as_deref()
    }
}

impl<'a> Part<'a> {
    fn of(bytes: &'a [u8]) -> Self {
        match str::from_utf8(bytes) {
            Ok(text) => Self::Text(text.into()),
            Err(_) => Self::Binary { base64: BASE64_STANDARD.encode(bytes) },
        }
    }

    fn into_bytes(self) -> Result<Vec<u8>, Fault> {
        match self {
            Self::Text(text) => Ok(text.into_owned().into()),
            Self::Binary { base64 } => {
                BASE64_STANDARD.decode(base64).map_err(|error| Fault::new(error.to_string()))
            }
        }
    }
}

/// Appends the stored form of a record to a buffer.
pub(super) fn store(message: &BorrowedMessage<'_>, buffer: &mut Vec<u8>) -> Result<(), String> {
    let headers = || {
        let headers = message.headers().into_iter().flat_map(Headers::iter);
        headers.map(|it| (it.key.into(), it.value.map(Part::of))).collect()
    };
    // `rdkafka` panics at such a name, and has no other way to get at headers.
    let headers = std::panic::catch_unwind(std::panic::AssertUnwindSafe(headers))
        .map_err(|_| "the name of one of its headers is not UTF-8")?;
    let stored = Stored {
        key: message.key().map(Part::of),
        value: message.payload().map(Part::of),
        headers,
        time: message.timestamp().to_millis(),
        partition: message.partition() as u32,
        offset: message.offset() as u64,
    };
    serde_json::to_writer(buffer, &stored).map_err(|error| error.to_string())
}
