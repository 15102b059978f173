//! Messages between entities and workflows. Each is stored in the commit of its sender, and deleted in
//! that of its receiver, so it takes effect exactly once.

use futures::future::BoxFuture;
use serde::Serialize;
use serde_bytes::ByteBuf;

use super::flow::{Flow, Workflow};
use super::format::{
    Amounts, Command, DatedCommand, DatedSignal, Operation, Signal, Start, StepError, StepResult,
};
use super::step::Step;
use crate::codec::{Name, encode, encode_unbounded};
use crate::entity::{Entity, Tx};
use crate::error::Result;
use crate::journal::Outgoing;

impl<E: Entity> Tx<E> {
    /// Starts a workflow without a budget. If one with this id exists, it is left as it is, so a
    /// [signal](Self::signal) that follows always finds a workflow.
    ///
    /// # Errors
    /// Fails if the id is invalid, or if the input cannot be stored.
    pub fn start<W: Workflow>(&mut self, id: &str, input: W::Input) -> Result<()> {
        let start = Command::Start(Start::new(encode(&input)?, Amounts::new()));
        self.command::<W>(id, &start)
    }

    /// Sends a [signal](Flow::signal) to a workflow, exactly once. It has no effect on one that has
    /// ended. For one that does not exist, it is set aside, and delivered when that one starts.
    ///
    /// # Errors
    /// Fails if the id is invalid, or if the value cannot be stored.
    pub fn signal<W: Workflow>(
        &mut self,
        id: &str,
        name: &str,
        value: impl Serialize,
    ) -> Result<()> {
        let signal = DatedSignal::new(Signal::new(name, encode(&value)?), Some(self.clock.now()));
        self.command::<W>(id, &DatedCommand::Signal(signal))
    }

    fn command<W: Workflow>(&mut self, id: &str, command: &impl Serialize) -> Result<()> {
        self.messages.push(Outgoing::now(Name::checked(W::KIND, id)?, encode_unbounded(command)?));
        Ok(())
    }
}

impl Flow {
    /// Sends a message to an entity, on which it takes effect exactly once. This is a step, which does
    /// not wait for the entity. Messages from one workflow to one entity keep their order.
    ///
    /// # Errors
    /// Fails after a cancellation, if the key is invalid, or if the message is too large or contains a
    /// reply or reference.
    #[track_caller]
    pub fn send<E: Entity>(
        &mut self,
        key: &str,
        message: E::Msg,
    ) -> BoxFuture<'_, Result<(), StepError>> {
        let (site, mut options) = self.prepare(Operation::Step, &format!("send to {}", E::KIND));
        options.is_message = true;
        let message = Name::checked(E::KIND, key)
            .and_then(|to| Ok((Outgoing::now(to, encode(&message)?.into_vec()), encode(&())?)));
        Box::pin(async move {
            self.reach(&site, &options).await;
            self.numbered(self.steps, &site, &options).send(message).await.map(drop)
        })
    }
}

impl Step<'_> {
    /// Records the message and the output of the step in one commit, unless that has happened before.
    async fn send(&self, message: Result<(Outgoing, ByteBuf)>) -> StepResult {
        let recorded = || self.execution.state().history.progress(self.number).result;
        if recorded().is_none() && self.begin(None).await {
            let mut state = self.execution.state();
            let result = message.map(|(message, output)| {
                state.messages.push(message);
                output
            });
            state.finish(self.number, result.map_err(|error| StepError::Failed(error.to_string())));
        }
        recorded().unwrap_or(Err(StepError::Cancelled))
    }
}
