//! Metrics, through the facade of the crate `metrics`, and `tracing` spans that follow messages
//! sent from within a span.
//!
//! The metrics reach a recorder for `metrics` 0.25, which is re-exported as `mobula::metrics`.
//!
//! Both are active whenever a recorder or a subscriber is installed. Without one, they cost a few
//! instructions per message, and the clock is read in one turn out of 61. Install the recorder
//! before building the node, since each kind of actor looks up its metrics when its first actor
//! starts. The bench `observe` compares this with a build without any of it.
//!
//! | metric | what it counts |
//! |---|---|
//! | `mobula_actors{kind}` | gauge: actors that have a run |
//! | `mobula_actors_started_total{kind}` | runs that began |
//! | `mobula_actors_ended_total{kind,exit}` | runs that ended, and how |
//! | `mobula_restarts_total{kind}` | runs that began and were not an actor's first |
//! | `mobula_messages_handled_total{kind}` | messages that were given to handlers |
//! | `mobula_turn_seconds{kind}` | histogram: how long an actor kept its thread at a time |
//! | `mobula_mailbox_messages{kind}` | histogram: messages that waited when such a turn began |
//!
//! Message counters are updated once per turn, which is at most 128 messages.
//!
//! A message that is sent within an enabled span is handled in a span `handle` of level INFO with
//! the fields `actor` and `kind`. For a call it is a child of the sender's span; for other messages
//! it follows from it, also through a port. Messages from timers, pipes and streams have no such
//! span. Spans continue on other nodes only with the feature `otlp` of `mobula`.
//!
//! Invariants:
//! - **OB-1** The metrics are complete: every turn and every run is counted exactly once.
//! - **OB-2** If no recorder is installed when the first actor of a kind starts, the kind has no
//!   metrics until all its actors have ended.

mod kind;
mod meter;
mod probe;
mod trace;
mod turn_timer;

/// False in a build for the comparison in the bench `observe`, which omits everything that this
/// module and [inspections](crate::Inspection) do per message.
pub(crate) const IS_OBSERVED: bool = !cfg!(mobula_unobserved);

pub(crate) use kind::{KindInfo, KindTable};
#[doc(hidden)]
pub use probe::{KindProbe, Probe, current_actor};
pub(crate) use probe::{ProbedTurn, is_profiled, profiled_turn};
pub use trace::SPANS_MAX;
pub(crate) use trace::{Origin, SpanStore, is_on as is_traced};
pub(crate) use turn_timer::TurnTimer;
