//! Starts and controls workflows from any node.

use std::fmt;
use std::marker::PhantomData;

use mobula_actors::{ActorRef, CallError, Lost, Reply, Why, protocol};
use mobula_keyed::sharding;
use mobula_node::Node;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use thiserror::Error;

use super::flow::Workflow;
use super::format::{Amounts, Command, Signal, Start, StepError};
use crate::codec::{decode, encode};
use crate::error::JournalError;
use crate::request;
use crate::runtime::label;

/// A handle of one workflow, from [`DurableNode::workflow`](crate::DurableNode::workflow).
///
/// Requests are repeated for up to 30 s while nodes fail. If the future of a request is dropped, the
/// request may still take effect.
pub struct WorkflowRef<W> {
    actor: ActorRef<FlowMsg>,
    budget: Amounts,
    workflow: PhantomData<fn() -> W>,
}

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

#[derive(Serialize, Deserialize)]
pub(crate) enum FlowMsg {
    Command(Command, Reply<Result<(), WorkflowError>>),
    /// Answered at the end, or with `None` after a few seconds.
    Watch(Reply<Option<Outcome>>),
}
protocol!(FlowMsg = "mobula.workflow/1");

impl<W: Workflow> WorkflowRef<W> {
    /// Limits what the steps and children of the workflow may [reserve](crate::Flow::reserve) of a
    /// unit in total. It takes effect with [`start`](Self::start).
    #[must_use]
    pub fn budget(mut self, unit: &str, amount: u64) -> Self {
        self.budget.insert(unit.to_owned(), amount);
        self
    }

    /// Starts the workflow and returns once that is on disk. If a workflow with this id exists, it is
    /// left as it is, with its original input.
    ///
    /// # Errors
    /// Fails if the input cannot be stored, or if no host answers.
    pub async fn start(self, input: W::Input) -> Result<Self, WorkflowError> {
        let start = Start::new(encode(&input)?, self.budget.clone());
        self.command(Command::Start(start)).await?;
        Ok(self)
    }

    /// Stores a signal, which the workflow receives when it next [waits](crate::Flow::signal) for one
    /// with this name.
    ///
    /// # Errors
    /// Fails if the workflow does not exist or has ended, or if no host answers.
    pub async fn signal(&self, name: &str, value: impl Serialize) -> Result<(), WorkflowError> {
        let signal = Signal::new(name, encode(&value)?);
        self.command(Command::Signal(signal)).await
    }

    /// Cancels the workflow and its children. Running steps are dropped; they and all later ones fail
    /// with [`StepError::Cancelled`]. A [`once`](crate::Flow::once) step that has begun runs to its end,
    /// and if it is in doubt, it stays so.
    ///
    /// # Errors
    /// Fails if the workflow does not exist, or if no host answers.
    pub async fn cancel(&self) -> Result<(), WorkflowError> {
        self.command(Command::Cancel).await
    }

    /// Waits, without a time limit, until the workflow has ended or is stuck.
    ///
    /// # Errors
    /// Returns the reason why there is no output, or that no node hosts the workflow.
    pub async fn result(&self) -> Result<W::Output, WorkflowError> {
        loop {
            match request::call(&self.actor, FlowMsg::Watch).await {
                Ok(Some(outcome)) => return Ok(decode(&outcome?)?),
                Ok(None)
                | Err(CallError::Unknown(Lost::Deadline) | CallError::Rejected(Why::Expired)) => {}
                Err(error) => return Err(WorkflowError::Call(error)),
            }
        }
    }

    #[track_caller]
    pub(crate) fn new(node: &Node, id: &str) -> Self {
        let actor = sharding::reference::<_, FlowMsg>(node, &label(W::KIND), id, None);
        Self { actor, budget: Amounts::new(), workflow: PhantomData }
    }

    async fn command(&self, command: Command) -> Result<(), WorkflowError> {
        request::call(&self.actor, |reply| FlowMsg::Command(command.clone(), reply))
            .await
            .map_err(WorkflowError::Call)?
    }
}

impl<W> Clone for WorkflowRef<W> {
    fn clone(&self) -> Self {
        Self { actor: self.actor.clone(), budget: self.budget.clone(), workflow: PhantomData }
    }
}

impl<W: Workflow> fmt::Debug for WorkflowRef<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WorkflowRef({})", W::KIND)
    }
}
