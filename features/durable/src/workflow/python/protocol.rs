//! The messages to a process that runs the code of workflows. `python/mobula/_durable/worker.py` is the
//! other side.

use mobula_actors::{Reply, protocol};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::time::Millis;
use crate::workflow::format::{Amounts, Operation, Site, StepError};
use crate::workflow::history::{History, Progress};
use crate::workflow::options::Options;

/// `execution` numbers the runs of code in the processes of one node.
#[derive(Serialize, Deserialize)]
pub(super) enum WorkerMsg {
    Describe(Reply<Description>),
    /// Passes the events to the code one at a time, and lets it run after each.
    Turn {
        execution: u64,
        begin: Option<Begin>,
        events: Vec<Told>,
        reply: Reply<Turned>,
    },
    /// Asks why a wait would not take this value, if it would not.
    Check {
        execution: u64,
        step: u32,
        value: ByteBuf,
        reply: Reply<Option<String>>,
    },
    /// Begins the body of a step. It is answered as soon as that has ended or has written something.
    Attempt {
        execution: u64,
        step: u32,
        key: String,
        attempt: u32,
        reply: Reply<Attempted>,
    },
    /// Asks in the same way about a body that has not ended.
    Follow {
        execution: u64,
        step: u32,
        attempt: u32,
        reply: Reply<Attempted>,
    },
    Abort {
        execution: u64,
        step: u32,
        attempt: u32,
    },
    Unload {
        execution: u64,
    },
    /// Runs a method of an entity on this state.
    Handle {
        kind: String,
        key: String,
        state: Option<ByteBuf>,
        invocation: Invocation,
        reply: Reply<Handled>,
    },
    /// Asks why an entity could not handle this state or these stored messages, if it could not.
    Verify {
        kind: String,
        state: Option<ByteBuf>,
        invocations: Vec<Invocation>,
        reply: Reply<Option<String>>,
    },
    /// Asks what a step records for the output that an operator has stated, or why it refuses that.
    Settle {
        execution: u64,
        step: u32,
        value: ByteBuf,
        reply: Reply<Result<ByteBuf, String>>,
    },
}
protocol!(WorkerMsg = "mobula.workflow.worker/1", cold);

#[derive(Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) declared: Vec<Declared>,
    #[serde(default)]
    pub(crate) streams: Vec<String>,
    /// The code as the process has imported it, in a form of its own.
    pub(crate) snapshot: Option<ByteBuf>,
}

/// A kind that the process has code for.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Declared {
    Workflow {
        kind: String,
        keep_ms: u64,
        is_strict: bool,
        #[serde(default)]
        waits_for_operator: bool,
    },
    Entity {
        kind: String,
    },
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Begin {
    pub(super) kind: String,
    pub(super) id: String,
    pub(super) input: ByteBuf,
    /// The titles of the steps in the history, its patches, and its seeds with the steps that follow them.
    pub(super) recorded: Vec<String>,
    pub(super) patches: Vec<String>,
    pub(super) seeds: Vec<(u32, String)>,
    /// Whether the code is stopped before it uses the network between steps.
    pub(super) forbids_network: bool,
    pub(super) is_child: bool,
}

/// An event of the history, as the code gets it. `elapsed_ms` is its time since the first step.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Told {
    Output {
        step: u32,
        elapsed_ms: Option<Millis>,
        value: ByteBuf,
    },
    Failed {
        step: u32,
        elapsed_ms: Option<Millis>,
        text: String,
        is_unknown: bool,
        exception: Option<ByteBuf>,
    },
    OverBudget {
        step: u32,
        text: String,
    },
    StepCancelled {
        step: u32,
    },
    /// The child of this withdrawn step waits for an operator.
    LeftOpen {
        step: u32,
    },
    Cancelled,
    /// No earlier run of the code has got the events that follow.
    Live,
}

/// What the code has done in one or several turns.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Turned {
    /// The steps that it has reached, which are numbered in this order.
    pub(super) steps: Vec<Reached>,
    /// The steps that it no longer waits for.
    pub(super) abandoned: Vec<u32>,
    /// The steps that it wants to cancel. It still waits for them, since they may have begun.
    pub(super) withdrawn: Vec<u32>,
    pub(super) notes: Vec<Noted>,
    /// Whether it has reached more steps than fit into one answer.
    pub(super) has_more: bool,
    pub(super) end: Option<End>,
}

/// Something that the code has done besides its steps.
#[derive(Serialize, Deserialize)]
pub(super) enum Noted {
    /// It has drawn random values from this seed before this step.
    Seed {
        step: u32,
        seed: String,
    },
    Published {
        name: String,
        value: ByteBuf,
    },
    Warning(String),
    /// A replay could differ for this reason.
    Difference {
        reason: String,
        remedy: String,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) struct Reached {
    pub(super) name: String,
    pub(super) location: String,
    pub(super) action: Action,
    pub(super) options: Options,
    /// The patches whose new branch the code has taken since the previous step, also in a replay.
    pub(super) patches: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Action {
    Run,
    /// Calls an entity, with the key of the step as the idempotency key.
    Call {
        kind: String,
        key: String,
        invocation: Invocation,
    },
    Sleep {
        duration_ms: i64,
    },
    Signal {
        timeout_ms: i64,
    },
    Child {
        input: ByteBuf,
    },
    Now,
    /// Stands for the recorded step with this number, whatever that is.
    Retired,
}

#[derive(Serialize, Deserialize)]
pub(super) enum End {
    Completed(ByteBuf),
    Failed {
        text: String,
        exception: Option<ByteBuf>,
    },
    Cancelled,
    /// It continues as new with this input.
    Continued(ByteBuf),
    /// The second line is the remedy.
    Stuck(String),
    /// The code was told the result of a step that it has not reached.
    Diverged,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Attempted {
    pub(super) items: Vec<ByteBuf>,
    /// `None` while the body runs, or has more items.
    pub(super) outcome: Option<AttemptOutcome>,
    pub(super) spent: Amounts,
    pub(super) retry_after_ms: Millis,
    pub(super) exception: Option<ByteBuf>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum AttemptOutcome {
    Output(ByteBuf),
    /// The body has returned something that cannot be stored.
    Unstorable(String),
    Failed(String),
    Fatal(String),
    Unknown(String),
}

/// A call of a method of an entity. The names of its fields are part of the format.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Invocation {
    pub(crate) method: String,
    pub(crate) arguments: ByteBuf,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Handled {
    /// The state is `None` if it has not changed.
    Done {
        answer: ByteBuf,
        state: Option<ByteBuf>,
        effects: Vec<Effect>,
    },
    Failed(Raised),
    Fatal(Raised),
}

/// The exception of a method.
#[derive(Serialize, Deserialize)]
pub(super) struct Raised {
    pub(super) text: String,
    /// What Python records about its class and its fields.
    pub(super) exception: Option<ByteBuf>,
}

/// What a method has asked of its transaction.
#[derive(Serialize, Deserialize)]
pub(super) enum Effect {
    Send { kind: String, key: String, invocation: Invocation },
    Remind { timer: String, delay_ms: Millis, invocation: Invocation },
    Forget { timer: String },
    Start { kind: String, id: String, input: ByteBuf, budget: Amounts },
    Signal { kind: String, id: String, name: String, value: ByteBuf },
}

impl Action {
    /// Whether it has attempts.
    pub(super) fn has_body(&self) -> bool {
        matches!(self, Self::Run | Self::Call { .. })
    }
}

impl Told {
    /// Returns `None` if the step has no result.
    pub(super) fn of(history: &History, step: u32) -> Option<Self> {
        let progress = history.progress(step);
        let (elapsed_ms, Progress { result, exception, .. }) =
            (history.elapsed(&progress), progress);
        Some(match result? {
            Ok(value) => Self::Output { step, elapsed_ms, value },
            Err(StepError::Cancelled) => Self::StepCancelled { step },
            Err(error @ StepError::OverBudget { .. }) => {
                Self::OverBudget { step, text: error.to_string() }
            }
            Err(error) => {
                let (text, is_unknown) = (error.to_string(), error.is_unknown());
                Self::Failed { step, elapsed_ms, text, is_unknown, exception }
            }
        })
    }

    /// Returns about how many bytes it takes.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Output { value, .. } => value.len(),
            Self::Failed { text, exception, .. } => {
                text.len() + exception.as_ref().map_or(0, |it| it.len())
            }
            Self::OverBudget { text, .. } => text.len(),
            Self::StepCancelled { .. } | Self::LeftOpen { .. } | Self::Cancelled | Self::Live => 0,
        }
    }
}

impl Reached {
    pub(super) fn site(&self) -> Site {
        let operation = match self.action {
            Action::Run | Action::Call { .. } | Action::Retired => Operation::Step,
            Action::Sleep { .. } => Operation::Sleep,
            Action::Signal { .. } => Operation::Signal,
            Action::Child { .. } => Operation::Child,
            Action::Now => Operation::Now,
        };
        let (name, location) = (self.name.clone(), self.location.clone());
        Site { operation, name, location, arguments: self.options.arguments }
    }
}
