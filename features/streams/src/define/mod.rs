//! The typed methods with which programs define streams.

mod archives;
#[cfg(any(feature = "kafka", feature = "nats"))]
mod brokers;
mod call;
mod declared;
mod files;
#[cfg(feature = "kafka")]
mod kafka;
mod sink;
mod source;
mod stream;

pub use self::call::Effect;
pub use self::declared::{Change, Grouped, Key, Ranked, Windowed};
#[cfg(feature = "kafka")]
pub use self::kafka::{Kafka, KafkaRecord};
pub use self::sink::Sink;
pub use self::source::Source;
pub(crate) use self::source::json_error;
#[cfg(feature = "python")]
pub(crate) use self::source::{set_on_sources, text};
pub use self::stream::{Stream, compound_key};
