//! What the steps on one thread share, and what they produce beside their batches.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use mobula_connectors::Input;
use mobula_node::WeakNode;
use serde::{Deserialize, Serialize};

use super::Doubt;
use super::passages::Passages;
use super::tallies::Tallies;
use super::watch::Watch;
use crate::batch::{Batch, Event, Place, Stamp};
use crate::format::{Gap, Repairs};
use crate::time::{Millis, backoff, pause};
use crate::windows::Lateness;

pub(crate) struct Scope {
    #[cfg_attr(not(feature = "serve"), expect(dead_code, reason = "only `ask` needs it"))]
    pub(crate) node: WeakNode,
    /// The Python process of this thread, once a step has needed it.
    pub(crate) process: Option<Box<dyn Any + Send>>,
    #[cfg_attr(not(feature = "python"), expect(dead_code, reason = "the site watches Rust"))]
    pub(crate) deadline: Option<Duration>,
    pub(crate) lateness: Lateness,
    /// For each stage, what [`Graph::sends_once`](crate::graph::Graph::sends_once) says.
    pub(crate) sends_once: Vec<bool>,
    /// What each stage lacks. Only workers know it, once they are open.
    pub(crate) gaps: Vec<Gap>,
    pub(crate) watch: Arc<Watch>,
    pub(crate) tell: Box<dyn Fn(Remark) + Send + Sync>,
    pub(crate) repairs: Repairs,
    /// Whether stages in Rust log their calls, and whether a handler has failed although they do not.
    pub(crate) logs_calls: bool,
    pub(crate) needs_log: bool,
    /// Whether the stream was begun without the guess of encodings.
    pub(crate) strict_encoding: bool,
    /// The watermark up to which a rewound stream has no output.
    pub(crate) quiet_until: Millis,
    /// The results of the current round, for each sink.
    pub(crate) outputs: Vec<Option<Batch>>,
    /// The bad events of the current round.
    pub(crate) bad: Vec<Refusal>,
    /// How often each doubt about a kind has come up in the current round.
    pub(crate) doubts: Vec<(String, Doubt, u64)>,
    pub(crate) tallies: Tallies,
    pub(crate) passages: Passages,
    /// The event for which a decoder has asked to be tried again, and why.
    pub(crate) undecided: Option<(Stamp, String)>,
    /// What the stream's `memory` allows.
    pub(crate) memory_bytes: u64,
    /// Creates the scope for a thread that works beside the rounds.
    pub(crate) another: Box<dyn Fn() -> Self + Send + Sync>,
    /// Each keeps such a thread alive.
    pub(crate) threads: Vec<tokio::sync::watch::Receiver<()>>,
}

/// What a thread tells the status.
#[derive(Serialize, Deserialize)]
pub(crate) enum Remark {
    /// It waits for this reason. If it has an event, skipping that would let it continue, and the coordinator
    /// adds where that is.
    Waits(String, Option<Stamp>),
    Continues,
    Warns(String),
    /// Says which code has been at work on which event for long, or that it no longer is.
    Lingers(Option<(String, Stamp)>),
}

/// An event that is set aside.
#[derive(Serialize, Deserialize)]
pub(crate) struct Refusal {
    pub(crate) stamp: Stamp,
    pub(crate) reason: String,
    /// The event as JSON, if it does not follow from a record.
    pub(crate) event: String,
}

impl Refusal {
    /// Whether an operator has asked for it.
    pub(super) fn is_skipped(&self) -> bool {
        self.reason == SKIPPED || self.reason.ends_with(SKIPPED_NULL_KEY)
    }
}

impl Scope {
    /// Returns what stands in for a source, if the stream was begun with the guess of encodings.
    pub(crate) fn guessing(&self, input: &dyn Input) -> Option<Box<dyn Input>> {
        if self.strict_encoding { None } else { input.guessing_encoding() }
    }

    /// Notes that the next refusals are those of a handler or a step that gets these events.
    pub(crate) fn begin_step(&mut self, events: Option<&Batch>) {
        self.tallies.begin_step(events, self.bad.len());
    }

    /// `event` is from [`text_if_unrecorded`].
    #[cold]
    pub(crate) fn set_aside(&mut self, stamp: &Stamp, event: String, reason: String) {
        self.bad.push(Refusal { stamp: stamp.clone(), reason, event });
    }

    #[cold]
    pub(crate) fn refuse<T: Serialize>(&mut self, event: &Event<T>, reason: String) {
        self.set_aside(&event.stamp, text_if_unrecorded(event), reason);
    }

    pub(crate) fn doubt(&mut self, kind: &str, doubt: Doubt, count: u64) {
        match self.doubts.iter_mut().find(|it| it.1 == doubt && it.0 == kind) {
            Some((.., sum)) => *sum += count,
            None => self.doubts.extend((count > 0).then(|| (kind.to_owned(), doubt, count))),
        }
    }

    /// Says why the thread waits, and pauses after this many earlier attempts. Skipping `event` would end that.
    pub(crate) fn wait(
        &self,
        reason: String,
        event: Stamp,
        attempts: &mut u32,
    ) -> impl Future<Output = ()> + use<> {
        (self.tell)(Remark::Waits(reason, Some(event)));
        *attempts += 1;
        pause(backoff(*attempts - 1))
    }

    /// Says that the thread continues, if it has waited.
    pub(crate) fn end_wait(&self, attempts: u32) {
        if attempts > 0 {
            (self.tell)(Remark::Continues);
        }
    }

    /// Whether an operator has asked to skip an event at a place.
    #[inline]
    pub(crate) fn is_skipped(&self, stamp: &Stamp, place: Place) -> bool {
        !self.repairs.skipped.is_empty() && self.repairs.skipped.contains(&stamp.at(place))
    }

    /// Sets the event aside if an operator has asked for that.
    #[inline]
    pub(crate) fn skips<T: Serialize>(&mut self, event: &Event<T>, place: Place) -> bool {
        let is_skipped = self.is_skipped(&event.stamp, place);
        if is_skipped {
            self.refuse(event, SKIPPED.into());
        }
        is_skipped
    }

    /// Like [`skips`](Self::skips), at a sink that takes events from a time on. What the sinks for records that
    /// are set aside refuse can only be dropped.
    #[inline]
    pub(crate) fn skips_result<T: Serialize>(
        &mut self,
        event: &Event<T>,
        sink: usize,
        from: Millis,
    ) -> bool {
        match from {
            Millis::MIN => self.is_skipped(&event.stamp, Place::Sink(sink)),
            _ => self.skips(event, Place::Sink(sink)),
        }
    }

    /// Whether an event reaches a sink that takes events from a time on. The sinks for records that are set
    /// aside take all.
    #[inline]
    pub(crate) fn is_output(&self, stamp: &Stamp, from: Millis) -> bool {
        from == Millis::MIN || (stamp.time >= from && stamp.due() > self.quiet_until)
    }
}

/// The reason for an event that an operator has set aside.
pub(crate) const SKIPPED: &str = "it kept failing, and an operator has skipped it";
pub(crate) const SKIPPED_NULL_KEY: &str =
    "its key is null, and an operator has skipped such events";

/// Returns an event as JSON if a timer has caused it. For the others, the reader still has the record.
#[inline]
pub(crate) fn text_if_unrecorded<T: Serialize>(event: &Event<T>) -> String {
    match event.stamp.partition() {
        Some(_) => String::new(),
        None => serde_json::to_string(&event.value).unwrap_or_default(),
    }
}
