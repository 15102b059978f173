//! What the journal says about an actor without reading its records.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::time::Millis;

/// Begins a warning in the stored reason for a status, and in an answer of `verify` in `_durable/transactions.py`.
pub(crate) const WARNING: &str = "warning: ";

/// Begins the reason of a workflow whose step waits for an operator's retry. It is stored, and queries look for it.
pub(crate) const OUT_OF_RETRIES: &str = "out of retries:";

/// Begins the reason of a workflow with a step in doubt. It is stored, so it must not change.
pub(crate) const IN_DOUBT: &str = "in doubt:";

/// Says in the reason of a waiting workflow that its code has refused a signal, which other code may take.
pub(crate) const REFUSED_SIGNAL: &str = "; got one that is ";

/// The status of a workflow, an entity or a sink. The most urgent comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Status {
    /// It cannot continue without a person.
    Stuck,
    /// A step or an effect has failed and will be retried.
    Failing,
    /// The workflow waits for a signal, a timer or a child.
    Waiting,
    /// The workflow runs a step, or will as soon as a node hosts it.
    Running,
    /// The workflow has returned an error.
    Failed,
    /// The workflow was cancelled.
    Cancelled,
    /// The workflow has returned its output.
    Completed,
    /// There is nothing to report about the entity or sink.
    Idle,
}

impl Status {
    /// Returns the name under which the status is stored.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Stuck => "stuck",
            Self::Failing => "failing",
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Completed => "completed",
            Self::Idle => "idle",
        }
    }

    pub(crate) fn parse(stored: &str) -> Self {
        serde_json::from_value(stored.into()).unwrap_or(Self::Stuck)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A status with its reason, and the time from which the actor has to be active.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(crate) status: Status,
    pub(crate) reason: String,
    pub(crate) wake_at: Option<Millis>,
}

impl Condition {
    pub(crate) const IDLE: Self =
        Self { status: Status::Idle, reason: String::new(), wake_at: None };

    pub(crate) fn new(status: Status, reason: &str, wake_at: Option<Millis>) -> Self {
        Self { status, reason: crate::error::storable(reason), wake_at }
    }

    /// Adds a warning to the reason, before the line with a remedy.
    pub(crate) fn add_warning(&mut self, warning: &str) {
        let separator = if self.reason.is_empty() { "" } else { "; " };
        let remedy = self.reason.rfind('\n').filter(|_| self.status == Status::Stuck);
        // A stuck workflow may take its reason from the journal.
        if !self.reason.contains(warning) {
            let end = remedy.unwrap_or(self.reason.len());
            self.reason.insert_str(end, &format!("{separator}{WARNING}{warning}"));
        }
    }
}
