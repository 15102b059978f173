//! The options of a step, and the operations on which each of them acts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mobula_actors::ExponentialBackoff;
use serde::{Deserialize, Serialize};

use super::format::{Amounts, Operation};
use super::history::{History, Progress};
use crate::limits::{BACKOFF_MAX, BACKOFF_MIN};
use crate::queue::Queue;

/// The options of the next step. Foreign code states only those that are set.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Options {
    pub(super) retries: Option<u32>,
    pub(super) timeout: Option<Duration>,
    pub(super) once: bool,
    pub(super) reserve: Amounts,
    pub(super) despite_cancel: bool,
    pub(super) queue: Option<Queue>,
    /// The pause before the first retry, and the longest one.
    pub(super) pauses: Option<(Duration, Duration)>,
    pub(super) wait_for_budget: bool,
    /// A hash of what the step depends on.
    pub(super) arguments: Option<u64>,
    /// The step sends a message to an entity or a child, and has no body.
    #[serde(skip)]
    pub(super) is_message: bool,
    /// The step calls an entity, which takes all of its attempts for one request.
    #[serde(skip)]
    pub(super) calls_entity: bool,
    /// Set when the code cancels this step alone, as a timeout does.
    #[serde(skip)]
    pub(super) is_withdrawn: Option<Arc<AtomicBool>>,
    /// The arguments as text, which is recorded if the step is ever in doubt.
    pub(super) shown_arguments: Option<String>,
    /// For a step that only asks what has become of an earlier call, the key that this call has had.
    pub(super) sent_key: Option<String>,
}

impl Options {
    /// Whether the step is asked to end.
    pub(super) fn is_cancelled(&self, history: &History) -> bool {
        (history.cancelled && !self.despite_cancel)
            || self.is_withdrawn.as_ref().is_some_and(|it| it.load(Ordering::Relaxed))
    }

    /// Whether the step may have had an effect that the code has to learn of (DSO-1).
    pub(super) fn owes_outcome(&self, progress: &Progress) -> bool {
        let may_have_run = progress.open.is_some() || progress.may_have_run;
        may_have_run && (self.reports_outcome() || progress.child.is_some())
    }

    /// Whether a step with a body goes on until it has its outcome, once it has begun.
    pub(super) fn reports_outcome(&self) -> bool {
        self.once || self.calls_entity
    }

    /// Returns the pause before a retry, given the number of earlier retries.
    pub(super) fn pause(&self, retries: u32) -> Duration {
        let (first, longest) = self.pauses.unwrap_or((BACKOFF_MIN, BACKOFF_MAX));
        ExponentialBackoff::new(first, longest.max(first)).pause(retries)
    }

    /// Returns an option that would have no effect on this operation.
    pub(super) fn ineffective(&self, operation: Operation) -> Option<&'static str> {
        let has_body = operation == Operation::Step && !self.is_message;
        // A child is started once in any case, and a message is sent once.
        let does_work = matches!(operation, Operation::Step | Operation::Child);
        let has_retries = self.retries.is_some_and(|retries| retries > 0);
        let checks = [
            ("`retries`", has_retries && !has_body),
            ("`retries` together with `once`", has_retries && self.once),
            ("`pauses`", self.pauses.is_some() && (!has_body || self.once)),
            (
                "`wait_for_budget` without `reserve`",
                self.wait_for_budget && self.reserve.is_empty(),
            ),
            ("`timeout`", self.timeout.is_some() && !has_body),
            ("`queue`", self.queue.is_some() && !has_body),
            ("`once`", self.once && !does_work),
            ("`reserve`", !self.reserve.is_empty() && !does_work),
        ];
        checks.into_iter().find_map(|(option, is_ineffective)| is_ineffective.then_some(option))
    }
}
