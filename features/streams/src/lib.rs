//! Streams pass events in the order of their time through an actor for each key, and deliver each result once.
//!
//! - A [`Source`] reads Kafka, JetStream or files, and a [`Sink`] takes the results.
//! - [Windows](Stream::group_by), [joins](Stream::join) and [lookups](Stream::lookup) are declared, and the
//!   stream keeps their state.
//! - A [`StreamActor`] is the state of one key, with timers in event time, for what these declared stages
//!   cannot say.
//! - A [`Stream`] chains them. [`Stream::run`] runs it over history, and [`Streams`] keeps it running on a
//!   cluster.
//!
//! The journal stores which input was processed, and now and then the state. After a failure, a stream
//! returns to its checkpoint and repeats the same work.
//!
//! Programs use this crate as `mobula::streams`. The manual is `docs/guides/streams/rust.md`.
//!
//! Invariants:
//! - **SR-1** The results follow from the input and the recorded rounds, whatever the number of workers is.
//! - **SR-2** A round is committed before it runs, and a sink skips the rounds that it has delivered.
//! - **SR-3** Event time never advances past a partition that may have unread records.

mod actor;
mod archive;
mod batch;
#[cfg(feature = "cli")]
pub mod command;
mod coordinator;
mod declared;
mod define;
mod destination;
mod error;
mod format;
mod graph;
mod kept;
pub mod limits;
mod protocol;
#[cfg(feature = "python")]
#[doc(hidden)]
pub mod python;
mod service;
mod site;
mod spool;
mod status;
mod steps;
mod time;
mod values;
mod windows;

pub use actor::{StreamActor, StreamContext};
pub use define::{
    Change, Effect, Grouped, Key, Ranked, Sink, Source, Stream, Windowed, compound_key,
};
#[cfg(feature = "kafka")]
pub use define::{Kafka, KafkaRecord};
pub use error::{StreamError, TryAgain};
pub use protocol::Rewind;
pub use service::{Reading, StreamRef, Streams, StreamsBuilder, StreamsNode};
pub use status::{PartitionStatus, SetAside, StageStatus, StreamState, StreamStatus};
pub use time::{DAY, HOUR, MINUTE, Millis, SECOND};
pub use windows::{Count, Decayed, Merge, Session, Sliding, Stats, Tumbling, Window};
