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
