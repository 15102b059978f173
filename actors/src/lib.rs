//! Actors on one node: mailboxes, references, calls, monitors and the engine that runs them.
//!
//! This crate covers a single node and contains no network or device code. Messages for other nodes
//! go through a [`Carrier`](carrier::Carrier), and children are started by a
//! [`Spawner`](spawner::Spawner).
//!
//! Programs use its public part as `mobula::actors`, and find the most common types in `mobula::prelude`. A
//! `mobula::Node` contains an [`Engine`] and starts actors in the same way.
//!
//! ```
//! use mobula_actors::{Actor, Context, Engine, Fault, Reply};
//!
//! enum CounterMsg { Add(i64), Get(Reply<i64>) }
//! struct Counter(i64);
//!
//! impl Actor for Counter {
//!     type Args = i64;
//!     type Msg = CounterMsg;
//!     async fn start(n: i64, _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Counter(n)) }
//!     async fn handle(&mut self, msg: CounterMsg, _: &mut Context<Self>) -> Result<(), Fault> {
//!         match msg { CounterMsg::Add(n) => self.0 += n, CounterMsg::Get(reply) => reply.send(self.0) }
//!         Ok(())
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() {
//! let engine = Engine::new(1, tokio::runtime::Handle::current());
//! let counter = engine.spawn(Counter::spec(1)).await.unwrap();
//! counter.cast(CounterMsg::Add(5)).unwrap();
//! assert_eq!(counter.call(CounterMsg::Get).await.unwrap(), 6);
//! # }
//! ```

mod actor;
mod backoff;
pub mod carrier;
mod cell;
mod context;
mod dead_letters;
pub mod demand;
mod engine;
mod error;
mod exit;
#[doc(hidden)]
pub mod expansion;
mod group;
#[cfg(feature = "ractor")]
pub mod guest;
pub mod id;
pub mod interchange;
pub mod mailbox;
mod messages;
mod monitor;
pub mod observe;
mod reference;
mod retry;
mod runtime;
mod settings;
pub mod spawner;
mod spec;
pub mod wire;

pub use actor::{Actor, Kind};
#[doc(hidden)]
pub use backoff::ExponentialBackoff;
#[doc(hidden)]
pub use cell::Activity;
pub use cell::Control;
pub use context::Context;
pub use context::fill::Fill;
#[doc(hidden)]
pub use context::gate::PendingChange;
pub use context::receipts::CheckpointError;
pub use context::timer::Timer;
pub use dead_letters::{DeadLetter, DeadLetters};
pub use demand::device::DeviceLost;
#[doc(hidden)]
pub use engine::inlet::Inlet;
pub use engine::inspect::{Actors, Inspection, RunState};
#[doc(hidden)]
pub use engine::receiver::Receive;
pub use engine::{Commons, Engine};
pub use error::{CallError, Lost, NameError, Rejected, SpawnError, Why};
pub use exit::{Down, Exit, Fault};
pub use group::{
    Balance, ByKey, CallAll, Group, GroupBroadcast, GroupCarrier, GroupChange, GroupError,
    GroupReplica, LeastLoaded, Members, RoundRobin, SendAll,
};
pub use mailbox::wakes::together;
pub use messages::call::Call;
pub use messages::deadline::{DEADLINE_DEFAULT, DEADLINE_MAX};
pub use messages::method_call::{MethodCall, MethodCast};
pub use messages::reply::Reply;
pub use messages::send::SendMessage;
pub use messages::stream::{ReplyStream, SendItem, StreamError, StreamSender, Unsent};
/// The crate `metrics` whose recorder receives the metrics that [`observe`] lists.
pub use metrics;
pub use reference::ActorRef;
pub use retry::Retry;
pub use runtime::background::SpawnBoxed;
#[doc(hidden)]
pub use runtime::background::is_in_actor;
#[doc(hidden)]
pub use runtime::departure::Departure;
#[doc(hidden)]
pub use runtime::panics::describe_panic;
#[doc(hidden)]
pub use runtime::scheduler::yield_turn;
pub use runtime::watchdog::Stuck;
pub use settings::{OnPartition, OnRestart, Restart, Run, Settings, Shutdown};
pub use spec::{Again, Once, Spec};
pub use wire::{Payload, Protocol, Wire};

/// The limits and defaults of this crate.
pub mod limits {
    pub use crate::context::OWED_MESSAGES_MAX;
    pub use crate::context::checkpoint::{
        CHECKPOINT_BYTES_MAX, CHECKPOINT_INTERVAL, CHECKPOINT_MESSAGES,
    };
    pub use crate::context::port::PORT_MESSAGES;
    pub use crate::context::timer::PERIOD_MIN;
    pub use crate::dead_letters::DEAD_LETTERS_MAX;
    pub use crate::demand::{COUNTERS_MAX, LABELS_MAX, NAME_BYTES_MAX};
    pub use crate::group::GROUP_MEMBERS_MAX;
    pub use crate::messages::deadline::{DEADLINE_DEFAULT, DEADLINE_MAX};
    pub use crate::messages::stream::STREAM_ITEMS;
    pub use crate::observe::SPANS_MAX;
    pub use crate::runtime::departure::MOVE_PAUSE;
    pub use crate::runtime::message_loop::MESSAGES_PER_TURN;
    pub use crate::runtime::watchdog::HANDLER_LIMIT_MIN;
    pub use crate::settings::{MAILBOX_MESSAGES_DEFAULT, SHUTDOWN_DEFAULT, START_TIMEOUT_DEFAULT};
    pub use crate::wire::{PAYLOADS_PER_MESSAGE_MAX, REPLIES_PER_MESSAGE_MAX, SHAPE_BYTES_MAX};
}
