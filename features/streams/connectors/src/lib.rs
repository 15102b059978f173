//! The sources and sinks of streams: each moves bytes, and knows nothing of keys, time or nodes.
//!
//! An [`Input`] can be read again from any [`Position`], and an [`Output`] remembers the last round that it
//! has delivered. Streams build their guarantees on these two properties.
//!
//! Programs use the connectors through `mobula::streams::Source` and `Sink`. This crate is internal to
//! Mobula and carries no promise of stability.

#[cfg(any(feature = "kafka", feature = "nats"))]
mod broker;
mod fields;
mod files;
mod input;
#[cfg(feature = "nats")]
mod jetstream;
#[cfg(feature = "kafka")]
mod kafka;
mod output;
#[cfg(feature = "postgres")]
mod postgres;
mod sort;
#[cfg(feature = "tables")]
mod tables;
mod time;

pub use fields::{Fields, fields, has_null};
pub use files::{FileOutput, LinesInput};
pub use input::{
    Fetched, Input, Locator, Position, Reader, Record, Rest, SPELLED, replaced, why_replaced,
};
#[cfg(feature = "nats")]
pub use jetstream::JetStreamInput;
#[cfg(feature = "kafka")]
pub use kafka::{KafkaInput, KafkaOutput, KafkaRecord, KafkaTokens};
pub use output::{BYTES_MARK, Item, Output, Standing, Writer};
#[cfg(feature = "postgres")]
pub use postgres::{PostgresInput, PostgresOutput};
pub use sort::Sorter;
#[cfg(feature = "tables")]
pub use tables::TableInput;
pub use time::{LIKELY_SECONDS, iso_time, parse_time};

/// The maximum size of a record.
pub const RECORD_BYTES_MAX: usize = 512 << 10;
/// The size from which a reader adds no more records to one [`Fetched`].
pub const FETCH_BYTES: usize = 1 << 20;

/// The result of a connector. After a [permanent](mobula_actors::Fault::permanent) fault, whose text has
/// the cause and the remedy, the stream is stuck. After any other it tries again.
pub type Outcome<'a, T> = futures::future::BoxFuture<'a, Result<T, mobula_actors::Fault>>;

/// Checks a record against [`RECORD_BYTES_MAX`].
///
/// # Errors
/// Returns the reason for which a larger one is set aside.
#[inline]
pub fn check_size(record: &[u8]) -> Result<(), String> {
    match record.len() {
        0..=RECORD_BYTES_MAX => Ok(()),
        size => Err(format!("it has {size} bytes, and the limit is {RECORD_BYTES_MAX}")),
    }
}

/// Returns the error for an option that a connector does not have.
fn unknown_option(connector: &str, option: &str) -> String {
    format!("{connector} has no option {option:?}")
}

/// Returns a [version](Input::version) that changes after each period, for a source that cannot tell.
fn periods_of(period: std::time::Duration) -> u64 {
    let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    now.div_duration_f64(period) as u64
}

/// Parses the value of an option that is on or off.
fn flag(option: &str, value: &str) -> Result<bool, String> {
    let flag = value.to_ascii_lowercase().parse();
    flag.map_err(|_| format!("the option `{option}` is `true` or `false`, not {value:?}"))
}

/// Returns the fault for a stored position that does not fit the files of a source.
fn foreign_position() -> mobula_actors::Fault {
    replaced("it was another kind of source when the stream began")
}
