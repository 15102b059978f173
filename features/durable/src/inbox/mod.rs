//! What an approval inbox asks: which workflows there are, what each waits for, what it has published, and
//! what has become of a signal.
//!
//! A node with the journal answers from there, so no workflow is loaded or replayed for it.

mod answers;
mod hostless;
mod questions;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

#[cfg(any(feature = "cli", feature = "python"))]
pub(crate) use self::questions::Filter;
pub use self::questions::WorkflowList;
pub(crate) use self::questions::{Asker, Question};
use crate::status::Status;

/// One workflow as its callers see it, from [`WorkflowRef::info`](crate::WorkflowRef::info) or a [`WorkflowList`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkflowInfo {
    /// Its kind, with the version under which it was started.
    pub kind: String,
    /// Its id.
    pub id: String,
    /// Its status.
    pub status: Status,
    /// What it waits for or what went wrong, in words.
    pub reason: String,
    /// When the status was set, in Unix milliseconds.
    pub since_ms: Option<i64>,
    /// Its first 100 steps that have no result yet.
    pub waits: Vec<Wait>,
    /// What it has [published](crate::Flow::publish), as JSON.
    pub published: BTreeMap<String, Value>,
    /// What may be wrong although it has gone on, such as a replay that has differed.
    pub warnings: Vec<String>,
    /// Its budget, by unit.
    pub budget: BTreeMap<String, u64>,
    /// The amounts that are spent or reserved, by unit.
    pub used: BTreeMap<String, u64>,
}

/// Something that a workflow waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Wait {
    /// The number of the step.
    pub step: u32,
    /// What ends the wait.
    pub on: WaitOn,
    /// The name of the signal or the step, or the kind of the child. It is empty for a timer.
    pub name: String,
    /// When the wait began, in Unix milliseconds.
    pub since_ms: i64,
}

/// The kind of a [`Wait`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum WaitOn {
    /// A signal.
    Signal,
    /// A sleep or a timeout.
    Timer,
    /// The end of a child.
    Child,
    /// The result of a step, which may itself wait for a queue, a retry, more budget or an operator.
    Step,
}

/// A part of a [`WorkflowList`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkflowPage {
    /// The workflows, oldest first. There may be none although another page follows.
    pub workflows: Vec<WorkflowInfo>,
    /// Where the next page begins, if there may be one.
    pub next: Option<u64>,
}

/// What has become of a signal, from [`WorkflowRef::signal_outcome`](crate::WorkflowRef::signal_outcome).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum SignalOutcome {
    /// The code has received it.
    Taken,
    /// It is stored, and the code has not asked for it so far.
    Pending,
    /// The code waits for a signal of this name, but of another type. The reason of its status says why.
    Refused,
    /// The workflow has ended without receiving it.
    Dropped,
    /// The workflow has got no signal with this key.
    Unknown,
}
