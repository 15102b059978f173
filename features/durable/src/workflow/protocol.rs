//! The messages to a workflow, and its answers.

use mobula_actors::{CallError, Reply, protocol};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use thiserror::Error;

use super::format::{Command, Signal, Start, StepError};
use super::history::History;
use super::stream::Page;
use crate::error::JournalError;
use crate::limits::SIGNALS_MAX;
use crate::status::Status;
use crate::time::Millis;

/// A failed request to a workflow, or the reason why it has no output.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum WorkflowError {
    /// The code of the workflow has returned this fault.
    #[error("the workflow failed: {0}")]
    Failed(String),
    /// The workflow was cancelled.
    #[error("the workflow was cancelled")]
    Cancelled,
    /// The workflow needs a person. The text has the reason and the remedy.
    #[error("the workflow is stuck: {0}")]
    Stuck(String),
    /// No workflow has the id.
    #[error("no workflow has this id: it was never started, or was deleted after its end")]
    NotFound,
    /// The signal came too late.
    #[error("the workflow has ended and takes no more signals")]
    Ended,
    /// A value cannot be stored or read, or a limit is reached.
    #[error("{0}")]
    Invalid(String),
    /// No node that hosts the workflow has answered.
    #[error("no node that hosts the workflow has answered: {0}")]
    Call(CallError),
    /// The workflow has got another signal with this idempotency key.
    #[error(
        "the idempotency key was used for a different request, so this one has no effect: if it is a repeat, \
         compare it with the first"
    )]
    KeyReused,
    /// A workflow with this id was started with another input.
    #[error("a workflow with this id was started with another input")]
    IdTaken,
}

/// Where a workflow stands, from [`WorkflowRef::status`](crate::WorkflowRef::status).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkflowStatus<T> {
    /// Its status.
    pub status: Status,
    /// What it waits for, or what went wrong.
    pub reason: String,
    /// Its output, if it has completed.
    pub output: Option<T>,
}

impl WorkflowError {
    pub(crate) fn from_end(error: StepError) -> Self {
        match error {
            StepError::Cancelled => Self::Cancelled,
            error => Self::Failed(error.to_string()),
        }
    }
}

impl From<JournalError> for WorkflowError {
    fn from(error: JournalError) -> Self {
        Self::Invalid(error.to_string())
    }
}

pub(crate) type Outcome = Result<ByteBuf, WorkflowError>;
/// `None` if the position is that of the end.
pub(crate) type Read = Result<Option<Page>, WorkflowError>;

#[derive(Serialize, Deserialize)]
pub(crate) enum FlowMsg {
    Command(SentCommand, Reply<Result<(), WorkflowError>>),
    /// Answered at the end, or with `None` after a few seconds.
    Watch(Reply<Option<Outcome>>),
    Status(Reply<Result<WorkflowStatus<ByteBuf>, WorkflowError>>),
    Input(Reply<Outcome>),
    /// Asks for the output from an offset on. The other answers have an empty output in place of a large one.
    Output(u64, Reply<Outcome>),
    /// Answered with the events after a position, or with none after a few seconds.
    Read(u64, Reply<Read>),
    /// Like the command, and answered with the input of the workflow if that has other bytes.
    Start(Start, Reply<Result<Option<ByteBuf>, WorkflowError>>),
}
protocol!(FlowMsg = "mobula.workflow/1", cold);

/// The commands that callers may send, under the names that earlier releases compare.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename = "Command")]
pub(crate) enum SentCommand {
    Start(Start),
    Signal(SentSignal),
    Cancel,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename = "Signal")]
pub(crate) struct SentSignal {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) value: ByteBuf,
}

impl FlowMsg {
    pub(super) fn refuse(self, error: WorkflowError) {
        match self {
            Self::Command(_, reply) => reply.send(Err(error)),
            Self::Watch(reply) => reply.send(Some(Err(error))),
            Self::Status(reply) => reply.send(Err(error)),
            Self::Input(reply) | Self::Output(_, reply) => reply.send(Err(error)),
            Self::Read(_, reply) => reply.send(Err(error)),
            Self::Start(_, reply) => reply.send(Err(error)),
        }
    }
}

impl SentCommand {
    pub(crate) fn received_at(self, at: Millis) -> Command {
        match self {
            Self::Start(start) => Command::Start(start),
            Self::Signal(SentSignal { id, name, value }) => {
                Command::Signal(Signal { id, name, value, at: Some(at) })
            }
            Self::Cancel => Command::Cancel,
        }
    }
}

/// Decides whether a workflow takes a command from a caller.
pub(crate) fn admit(history: &History, command: &Command) -> Result<(), WorkflowError> {
    match command {
        Command::Start(start) if start.parent.is_none() => Ok(()),
        _ if history.start.is_none() => Err(WorkflowError::NotFound),
        Command::Signal(signal) if history.has_seen(signal) => Ok(()),
        Command::Signal(signal) if history.has_seen_key_of(signal) => Err(WorkflowError::KeyReused),
        Command::Signal(_) if history.end.is_some() => Err(WorkflowError::Ended),
        Command::Signal(_) if history.signals.len() >= SIGNALS_MAX => Err(WorkflowError::Invalid(
            format!("the workflow has not received its last {SIGNALS_MAX} signals"),
        )),
        Command::Signal(_) | Command::Cancel => Ok(()),
        _ => Err(WorkflowError::Invalid("this command is only accepted from the journal".into())),
    }
}
