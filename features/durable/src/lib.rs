//! State that survives the end of all nodes, in SQLite or PostgreSQL.
//!
//! - An [`Entity`] is an actor with a permanent key, whose replies wait until its events are on disk.
//! - A [`Workflow`] is an async function whose steps are recorded, so that it continues after a crash.
//! - A [`Feed`] brings a stream to entities exactly once, and a [sink](Durable::sink) takes their
//!   effects out.
//! - A [`Projection`] keeps a table of your own up to date with entities.
//! - [`DurableTrees`] are supervision trees that come back after a full stop.
//! - A [`Journal`] is the database, and [`Durable`] runs all of this on a node.
//!
//! Programs use this crate as `mobula::durable`. The manual is `docs/guides/durable/rust.md`.

mod attempts;
mod backlog;
mod changes;
mod codec;
#[cfg(feature = "cli")]
pub mod command;
mod committer;
mod context;
#[cfg(feature = "test-util")]
mod crash_test;
mod entity;
mod error;
mod exclusive;
mod feed;
mod host;
mod inbox;
mod inspect;
mod journal;
mod keyed;
pub mod limits;
#[doc(hidden)]
pub mod log;
mod projection;
#[cfg(feature = "python")]
#[doc(hidden)]
pub mod python;
mod queue;
mod repair;
mod request;
mod run;
mod runtime;
#[cfg(feature = "schedules")]
mod schedule;
mod service;
mod sink;
mod sink_names;
mod status;
mod store;
mod time;
mod tree;
#[cfg(feature = "simulation")]
mod unreliable;
mod upkeep;
mod waker;
mod witness;
mod workflow;

#[cfg(feature = "test-util")]
pub use crash_test::{CrashRun, CrashTest, NoWorkflow};
pub use entity::client::EntityRef;
pub use entity::events::{EventId, Events};
pub use entity::{Entity, Tx};
pub use error::JournalError;
pub use feed::{Feed, FeedError};
pub use inbox::{SignalOutcome, Wait, WaitOn, WorkflowInfo, WorkflowList, WorkflowPage};
pub use inspect::{Incident, Overview, ScheduleSummary, StepReport, Summary, WorkflowReport};
pub use journal::{Journal, JournalOptions};
pub use mobula_keyed::{CallOnceError as EntityError, IdempotencyKey};
pub use projection::{Change, Projection};
pub use queue::Queue;
#[cfg(feature = "schedules")]
pub use schedule::{Overlap, Schedule};
pub use service::{Durable, DurableBuilder, DurableNode, DurableStatus, DurableTrees};
pub use sink::Effect;
pub use status::Status;
#[cfg(feature = "postgres")]
#[doc(hidden)]
pub use store::postgres::connect::Connector as PostgresConnector;
#[cfg(feature = "simulation")]
pub use unreliable::UnreliableJournal;
pub use workflow::children::Child;
pub use workflow::client::WorkflowRef;
pub use workflow::first::First;
pub use workflow::flow::{Flow, Workflow};
pub use workflow::format::{StepError, StreamEvent};
pub use workflow::protocol::{WorkflowError, WorkflowStatus};
pub use workflow::step_run::StepRun;
