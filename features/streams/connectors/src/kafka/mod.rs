//! Topics in Kafka, through librdkafka.

mod client;
mod ends;
mod lane;
mod offsets;
mod options;
mod progress;
mod reader;
mod record;
mod remedies;
mod session;
mod sink;
mod source;
mod tokens;
mod writer;

pub use self::record::KafkaRecord;
pub use self::sink::KafkaOutput;
pub use self::source::KafkaInput;
pub use self::tokens::KafkaTokens;

/// Returns the time in Unix milliseconds.
fn now() -> i64 {
    std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64
}
