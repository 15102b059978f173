//! The stored form of a workflow. The names of variants and fields are part of the format.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use thiserror::Error;

use crate::codec::{Name, unique_id};
use crate::status::Status;
use crate::time::Millis;

/// The `timer` of a stored cancellation by an operator who has seen that the workflow is stuck.
pub(crate) const GIVES_UP_DOUBT: &str = "gives up doubt";
/// The `timer` of any other stored cancellation by an operator. That of a parent has none.
pub(crate) const ON_REQUEST: &str = "on request";

/// Amounts by unit, such as tokens or cents.
pub(crate) type Amounts = BTreeMap<String, u64>;
pub(crate) type StepResult = Result<ByteBuf, StepError>;

/// Why a step has no output. The error is recorded, so a replay returns the same one.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StepError {
    /// The last attempt, or the child, has failed with this message.
    #[error("{0}")]
    Failed(String),
    /// The step did not run, or was not retried, because too little of a budget is left.
    #[error("the step needs {needed} {unit}, and the budget has {left} left")]
    OverBudget {
        /// The unit of the budget.
        unit: String,
        /// The amount that the step reserves.
        needed: u64,
        /// The amount that is neither spent nor reserved.
        left: u64,
    },
    /// The workflow, or the child, was cancelled.
    #[error("the workflow was cancelled")]
    Cancelled,
}

impl StepError {
    /// Whether the step may have had its effect although it has no output: an attempt has timed out,
    /// was interrupted, or has failed with an [unknown outcome](mobula_actors::Fault::is_unknown).
    /// A [`once`](crate::Flow::once) step never ends this way, but waits to be settled.
    ///
    /// Only [`Failed`](Self::Failed) tells. A step that is cancelled, or whose budget allows no
    /// further attempt, may also have run before.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Failed(text) if is_unknown(text))
    }
}

pub(crate) fn is_unknown(error: &str) -> bool {
    mobula_actors::Fault::new(error).is_unknown()
}

/// A fact in the history of a workflow. A record is a list of entries. Steps are numbered from 1.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Entry {
    Started(Start),
    /// The code has arrived at a step for the first time.
    Reached {
        step: u32,
        site: Site,
        at: Millis,
    },
    /// The body of a step is about to run, or its child to start.
    Attempted {
        step: u32,
        reserved: Amounts,
        child: Option<Name>,
        /// The child is not cancelled with its parent.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        despite_cancel: bool,
    },
    /// An attempt has failed, and another will follow. Units without an amount in `spent` count in
    /// full. If `retry_at` is the latest possible time, the step waits for an operator.
    Failed {
        step: u32,
        error: String,
        spent: Amounts,
        retry_at: Millis,
    },
    /// An attempt has ended with its node.
    Interrupted {
        step: u32,
    },
    /// An operator has stated the output of an attempt, or has allowed another one. After `Ended`, that takes back
    /// the end.
    Settled {
        step: u32,
        output: Option<ByteBuf>,
    },
    /// Empty output stands for a wait that has reached its deadline.
    Finished {
        step: u32,
        result: StepResult,
        spent: Amounts,
        /// When the step or its child has ended. Release 0.3.0 has this only for children.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        at: Option<Millis>,
        /// The class and the fields of the exception with which a step in Python has failed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        exception: Option<ByteBuf>,
    },
    /// A wait for several things has ended with the one at this position, which is a child or the signal
    /// with this id and value.
    Chose {
        step: u32,
        position: u32,
        signal: Option<String>,
        value: ByteBuf,
    },
    /// The workflow takes the new branch of a patch, which comes before this step. Some names stand for
    /// a [note](super::notes).
    Patched {
        name: String,
        step: u32,
    },
    /// The running attempt of a step has added these items to the stream.
    Wrote {
        step: u32,
        items: Vec<ByteBuf>,
    },
    /// A step has asked a queue for a place, which it keeps until its next attempt has ended.
    Queued {
        step: u32,
        queue: String,
        ticket: String,
    },
    Admitted {
        step: u32,
    },
    /// A step has given up its place without the end of an attempt.
    Dequeued {
        step: u32,
    },
    /// Follows `Started` in a workflow that has continued as new. The earlier records are deleted.
    Continued(Carried),
    Signalled(Signal),
    Cancelled,
    Ended {
        result: StepResult,
        at: Millis,
    },
    /// The code has set a value for its callers.
    Published {
        name: String,
        value: ByteBuf,
    },
    Funded(Funds),
    /// An operator has taken back the end, and the cancellation of a child.
    Retried(Retried),
}

/// What a retry takes back.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Retried {
    /// The number of an entry. The steps that were reached from there on are forgotten.
    pub(crate) since: u64,
    /// The forgotten steps, and the earlier steps that lose their results.
    pub(crate) steps: Vec<u32>,
}

impl Entry {
    pub(crate) fn step(&self) -> Option<u32> {
        match self {
            Self::Reached { step, .. }
            | Self::Attempted { step, .. }
            | Self::Failed { step, .. }
            | Self::Interrupted { step }
            | Self::Settled { step, .. }
            | Self::Chose { step, .. }
            | Self::Patched { step, .. }
            | Self::Wrote { step, .. }
            | Self::Queued { step, .. }
            | Self::Admitted { step }
            | Self::Dequeued { step }
            | Self::Finished { step, .. } => Some(*step),
            Self::Started(_)
            | Self::Continued(_)
            | Self::Signalled(_)
            | Self::Cancelled
            | Self::Ended { .. }
            | Self::Published { .. }
            | Self::Funded(_)
            | Self::Retried(_) => None,
        }
    }

    /// Whether it concerns the stream or a queue, and says nothing about the outcome of its step.
    pub(crate) fn is_incidental(&self) -> bool {
        use Entry::{Admitted, Dequeued, Queued, Wrote};
        matches!(self, Wrote { .. } | Queued { .. } | Admitted { .. } | Dequeued { .. })
    }
}

/// What a workflow keeps when it continues as new, besides its start and its unreceived signals.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Carried {
    /// How often it has continued, including this time.
    pub(crate) times: u64,
    /// The input of its very first start, with which a repeated start is compared.
    pub(crate) first_input: ByteBuf,
    pub(crate) used: Amounts,
    /// The ids of its latest signals, oldest first.
    pub(crate) signal_ids: Vec<String>,
    /// The number of events that its stream no longer has, and the events that follow them.
    pub(crate) dropped: u64,
    pub(crate) stream: Vec<StreamEvent<ByteBuf>>,
}

/// What a reader gets from the stream of a workflow. See [`WorkflowRef::read`](crate::WorkflowRef::read).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StreamEvent<T> {
    /// A step has [written](crate::StepRun::write) a value.
    Item {
        /// The name of the step.
        step: String,
        /// The attempt that has written it. This is the position of that attempt's first item.
        writer: u64,
        /// What it has written.
        value: T,
    },
    /// An attempt has failed or was interrupted, so its items no longer count. Another may follow.
    Retry {
        /// The `writer` of the items to discard.
        writer: u64,
    },
    /// The events up to this position are no longer kept, because the workflow has continued as new.
    Gap,
    /// The workflow has ended with this status, and nothing follows.
    End(Status),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Start {
    pub(crate) input: ByteBuf,
    pub(crate) budget: Amounts,
    /// The random part of the idempotency keys of all steps.
    pub(crate) seed: String,
    /// The workflow that waits for this one, and its step.
    pub(crate) parent: Option<(Name, u32)>,
}

impl Start {
    pub(crate) fn new(input: ByteBuf, budget: Amounts) -> Self {
        Self { input, budget, seed: unique_id(), parent: None }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Signal {
    /// Tells a repeated delivery from a further signal. An idempotency key is followed by NUL and the
    /// fingerprint of its request.
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) value: ByteBuf,
    /// When it was stored. `None` counts as in time for any wait, as the signals of earlier releases do.
    #[serde(default)]
    pub(crate) at: Option<Millis>,
}

impl Signal {
    pub(crate) fn new(name: &str, value: ByteBuf, at: Option<Millis>) -> Self {
        Self { id: unique_id(), name: name.to_owned(), value, at }
    }
}

/// An addition to the budget.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Funds {
    /// Tells a repeated request from a further one. It differs from the ids of all signals.
    pub(crate) id: String,
    pub(crate) amounts: Amounts,
}

impl Funds {
    /// All additions with the same key and amounts count once.
    pub(crate) fn new(key: Option<&str>, amounts: Amounts) -> Self {
        let id = key.map_or_else(unique_id, |key| format!("\0{key}\0{amounts:?}"));
        Self { id, amounts }
    }
}

/// A step as the code states it. A replay must find the same operation and name.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Site {
    pub(crate) operation: Operation,
    pub(crate) name: String,
    /// File and line, for messages only.
    pub(crate) location: String,
    /// A hash of its arguments, if the code states them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) arguments: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    Step,
    Sleep,
    Signal,
    Child,
    Now,
    /// Its name lists what it waits for.
    First,
}

impl Site {
    /// Returns the name under which the code can retire it.
    pub(crate) fn title(&self) -> &str {
        match self.operation {
            Operation::Sleep => "sleep",
            Operation::Now => "now",
            _ => &self.name,
        }
    }

    pub(crate) fn awaits_signal(&self, name: &str) -> bool {
        match self.operation {
            Operation::Signal => self.name == name,
            Operation::First => self.name.contains(&format!("signal {name:?}")),
            _ => false,
        }
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, location, .. } = self;
        match self.operation {
            Operation::Step => write!(f, "{name:?} ({location})"),
            Operation::Sleep => write!(f, "sleep ({location})"),
            Operation::Signal => write!(f, "signal {name:?} ({location})"),
            Operation::Child => write!(f, "child {name:?} ({location})"),
            Operation::Now => write!(f, "now ({location})"),
            Operation::First => write!(f, "{name} ({location})"),
        }
    }
}

/// A request to a workflow, as it is stored. Repeating one changes nothing.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    Start(Start),
    Signal(Signal),
    Cancel,
    ChildEnded {
        step: u32,
        child: Name,
        result: StepResult,
        spent: Amounts,
        #[serde(default)]
        at: Option<Millis>,
        /// As in [`Entry::Finished`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        exception: Option<ByteBuf>,
    },
    Settle {
        step: u32,
        attempt: u32,
        output: Option<ByteBuf>,
    },
    /// A queue gives a ticket its place, or asks whether that is still needed.
    Admit {
        queue: String,
        ticket: String,
    },
    Fund(Funds),
    /// Continues a workflow that has failed or is out of retries. A child that cannot tells its parent of its end again.
    Retry {
        parent: Option<(Name, u32)>,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fixtures cover the other variants.
    #[test]
    fn the_names_of_format_1_are_still_read() {
        let entries = r#"[{"Interrupted": {"step": 1}}, {"Settled": {"step": 1, "output": [1]}},
            {"Ended": {"at": 1, "result": {"Err": {"Failed": "why"}}}},
            {"Ended": {"at": 1, "result": {"Err": {"OverBudget": {"unit": "u", "needed": 2, "left": 1}}}}}]"#;
        serde_json::from_str::<Vec<Entry>>(entries).unwrap();
        let commands = r#"["Cancel", {"Settle": {"step": 1, "attempt": 1, "output": null}},
            {"Start": {"input": [1], "budget": {}, "seed": "s", "parent": null}},
            {"ChildEnded": {"step": 1, "child": {"kind": "k", "name": "n"}, "result": {"Ok": [1]}, "spent": {}}}]"#;
        serde_json::from_str::<Vec<Command>>(commands).unwrap();
    }
}
