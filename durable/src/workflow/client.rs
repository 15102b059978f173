//! Starts and controls workflows from any node.

use std::fmt;
use std::marker::PhantomData;

use mobula_actors::{ActorRef, CallError, Lost, Why};
use mobula_keyed::sharding;
use mobula_node::Node;
use serde::Serialize;
use serde_bytes::ByteBuf;

use super::flow::Workflow;
use super::format::{Amounts, Start};
use super::protocol::{FlowMsg, Outcome, SentCommand, SentSignal, WorkflowError, WorkflowStatus};
use crate::codec::{decode, encode, unique_id};
use crate::idempotency::{IdempotencyKey, RequestId};
use crate::request;
use crate::runtime::label;

/// A handle of one workflow, from [`DurableNode::workflow`](crate::DurableNode::workflow).
///
/// Requests are repeated for up to 30 s while nodes fail. If the future of a request is dropped, the
/// request may still take effect.
pub struct WorkflowRef<W> {
    client: Client,
    budget: Amounts,
    workflow: PhantomData<fn() -> W>,
}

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
        self.client.start(encode(&input)?, self.budget.clone()).await?;
        Ok(self)
    }

    /// Stores a signal, which the workflow receives when it next [waits](crate::Flow::signal) for one
    /// with this name.
    ///
    /// # Errors
    /// Fails if the workflow does not exist or has ended, or if no host answers.
    pub async fn signal(&self, name: &str, value: impl Serialize) -> Result<(), WorkflowError> {
        self.client.signal(None, name, encode(&value)?).await
    }

    /// Like [`signal`](Self::signal), but the workflow gets one signal however often this is called with
    /// the same key. A repeat also succeeds after the workflow has ended.
    ///
    /// # Errors
    /// As for [`signal`](Self::signal), and if the key is invalid or was used for another signal.
    pub async fn signal_once(
        &self,
        key: impl Into<IdempotencyKey>,
        name: &str,
        value: impl Serialize,
    ) -> Result<(), WorkflowError> {
        self.client.signal(Some(key.into()), name, encode(&value)?).await
    }

    /// Returns where the workflow stands, without waiting for its end.
    ///
    /// # Errors
    /// Fails if the workflow does not exist or cannot be read, or if no host answers.
    pub async fn status(&self) -> Result<WorkflowStatus<W::Output>, WorkflowError> {
        let WorkflowStatus { status, reason, output } = self.client.status().await?;
        let output = output.map(|output| decode(&output)).transpose()?;
        Ok(WorkflowStatus { status, reason, output })
    }

    /// Returns the input with which the workflow was started.
    ///
    /// # Errors
    /// As for [`status`](Self::status).
    pub async fn input(&self) -> Result<W::Input, WorkflowError> {
        Ok(decode(&self.client.input().await?)?)
    }

    /// Cancels the workflow and its children. Running steps are dropped; they and all later ones fail
    /// with [`StepError::Cancelled`](crate::StepError::Cancelled). A [`once`](crate::Flow::once) step that has begun runs to its end,
    /// and if it is in doubt, it stays so.
    ///
    /// # Errors
    /// Fails if the workflow does not exist, or if no host answers.
    pub async fn cancel(&self) -> Result<(), WorkflowError> {
        self.client.cancel().await
    }

    /// Waits, without a time limit, until the workflow has ended or is stuck.
    ///
    /// # Errors
    /// Returns the reason why there is no output, or that no node hosts the workflow.
    pub async fn result(&self) -> Result<W::Output, WorkflowError> {
        Ok(decode(&self.client.result().await?)?)
    }

    #[track_caller]
    pub(crate) fn new(node: &Node, id: &str) -> Self {
        let client = Client::new(node, W::KIND, id);
        Self { client, budget: Amounts::new(), workflow: PhantomData }
    }
}

impl<W> Clone for WorkflowRef<W> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), budget: self.budget.clone(), workflow: PhantomData }
    }
}

impl<W: Workflow> fmt::Debug for WorkflowRef<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "WorkflowRef({})", W::KIND)
    }
}

/// The requests of a [`WorkflowRef`], with encoded values.
#[derive(Clone)]
pub(crate) struct Client(ActorRef<FlowMsg>);

impl Client {
    #[track_caller]
    pub(crate) fn new(node: &Node, kind: &str, id: &str) -> Self {
        Self(sharding::reference::<_, FlowMsg>(node, &label(kind), id, None))
    }

    pub(crate) async fn start(&self, input: ByteBuf, budget: Amounts) -> Result<(), WorkflowError> {
        self.command(SentCommand::Start(Start::new(input, budget))).await
    }

    pub(crate) async fn signal(
        &self,
        key: Option<IdempotencyKey>,
        name: &str,
        value: ByteBuf,
    ) -> Result<(), WorkflowError> {
        let request = key.map(|key| key.identify(&[name.as_bytes(), &[0], &value].concat()));
        let id = match request.transpose().map_err(WorkflowError::Invalid)? {
            Some(RequestId { key, fingerprint }) => format!("{key}\0{fingerprint}"),
            None => unique_id(),
        };
        self.command(SentCommand::Signal(SentSignal { id, name: name.to_owned(), value })).await
    }

    pub(crate) async fn status(&self) -> Result<WorkflowStatus<ByteBuf>, WorkflowError> {
        request::call(&self.0, FlowMsg::Status).await.map_err(WorkflowError::Call)?
    }

    pub(crate) async fn input(&self) -> Outcome {
        request::call(&self.0, FlowMsg::Input).await.map_err(WorkflowError::Call)?
    }

    pub(crate) async fn cancel(&self) -> Result<(), WorkflowError> {
        self.command(SentCommand::Cancel).await
    }

    pub(crate) async fn result(&self) -> Outcome {
        loop {
            match request::call(&self.0, FlowMsg::Watch).await {
                Ok(Some(outcome)) => return outcome,
                Ok(None)
                | Err(CallError::Unknown(Lost::Deadline) | CallError::Rejected(Why::Expired)) => {}
                Err(error) => return Err(WorkflowError::Call(error)),
            }
        }
    }

    async fn command(&self, command: SentCommand) -> Result<(), WorkflowError> {
        request::call(&self.0, |reply| FlowMsg::Command(command.clone(), reply))
            .await
            .map_err(WorkflowError::Call)?
    }
}
