//! Messages and calls between entities and workflows. A message is stored in the commit of its sender, and
//! deleted in that of its receiver, so it takes effect exactly once. A call has the key of its step for that.

use std::fmt::Display;
use std::time::Duration;

use futures::future::BoxFuture;
use mobula_actors::{Fault, Reply, Wire};
use serde::Serialize;
use serde_bytes::ByteBuf;

use super::execution::State;
use super::flow::{Flow, Workflow, check_output};
use super::format::{Command, Operation, Signal, Start, StepError, StepResult};
use super::settlement::Check;
use super::step::{Attempt, Step};
use super::step_run::StepRun;
use crate::IdempotencyKey;
use crate::codec::{Name, encode, encode_readable, encode_result, encode_unbounded, readable};
use crate::entity::input::Request;
use crate::entity::{Entity, Tx, answers};
use crate::error::Result;
use crate::journal::Outgoing;
use crate::{EntityError, EntityRef};

impl<E: Entity> Tx<E> {
    /// Starts a workflow without a budget. If a workflow with this id exists, it is left as it is, so a
    /// [signal](Self::signal) that follows always finds a workflow.
    ///
    /// # Errors
    /// Fails if the id is invalid, or if the input cannot be stored.
    pub fn start<W: Workflow>(&mut self, id: &str, input: W::Input) -> Result<()> {
        self.start_with_budget::<W>(id, input, &[])
    }

    /// Like [`start`](Self::start), with a [budget](crate::WorkflowRef::budget) for each of these units.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub fn start_with_budget<W: Workflow>(
        &mut self,
        id: &str,
        input: W::Input,
        budget: &[(&str, u64)],
    ) -> Result<()> {
        let budget = budget.iter().map(|&(unit, amount)| (unit.to_owned(), amount)).collect();
        self.command(W::KIND, id, &Command::Start(Start::new(encode_readable(&input)?, budget)))
    }

    /// Sends a [signal](Flow::signal) to a workflow, exactly once. It has no effect on a workflow that has
    /// ended, unless that is retried. For a workflow that does not exist, it is set aside, and delivered when that
    /// workflow starts.
    ///
    /// # Errors
    /// Fails if the id is invalid, or if the value cannot be stored.
    pub fn signal<W: Workflow>(
        &mut self,
        id: &str,
        name: &str,
        value: impl Serialize,
    ) -> Result<()> {
        let signal = Signal::new(name, encode(&value)?, Some(self.clock.now()));
        self.command(W::KIND, id, &Command::Signal(signal))
    }

    pub(super) fn command(&mut self, kind: &str, id: &str, command: &Command) -> Result<()> {
        self.messages.push(Outgoing::now(Name::checked(kind, id)?, encode_unbounded(command)?));
        Ok(())
    }
}

impl Flow {
    /// Calls an entity, on which the message takes effect exactly once, and returns the answer. This is a step.
    ///
    /// A cancellation does not interrupt a call that has begun, so the workflow always learns what the entity
    /// has done. The entity remembers its answer for as long as the step is open or can be retried.
    ///
    /// # Errors
    /// Fails after a cancellation if it has not begun, if the key or the message is invalid, or when the handler
    /// or the call has failed more often than the step's [retries](Self::retries) allow.
    ///
    /// # Examples
    /// ```
    /// # use mobula_actors::{Fault, Reply};
    /// # use mobula_durable::{Entity, Flow};
    /// # #[derive(serde::Serialize, serde::Deserialize)]
    /// # enum CardMsg { Pay(u64, Reply<u64>) }
    /// # async fn pay<Card: Entity<Msg = CardMsg>>(flow: &mut Flow) -> Result<(), Fault> {
    /// let left = flow.call::<Card, _>("anna", |reply| CardMsg::Pay(500, reply)).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[track_caller]
    pub fn call<'a, E: Entity, T: Wire>(
        &'a mut self,
        key: &str,
        message: impl FnOnce(Reply<T>) -> E::Msg + Send + 'a,
    ) -> BoxFuture<'a, Result<T, StepError>> {
        let (site, mut options) = self.prepare(Operation::Step, &format!("call {}", E::KIND));
        options.calls_entity = true;
        let entity = Name::new(E::KIND, key);
        Box::pin(async move {
            let step = self.reach_all(1, &site, &options).await.remove(0);
            // All attempts are one request, even if a replay encodes the message otherwise.
            let request_key = IdempotencyKey::from(&*step.execution.key(step.number));
            let request = Request::new(message, Some(request_key.for_content(E::KIND)));
            let body = |run: StepRun| -> Attempt<'_> {
                Box::pin(ask::<E, T>(&entity.name, request.clone(), run))
            };
            let output = step.call_entity(&entity, &body, &check_output::<T>).await?;
            Ok(step.execution.output(step.number, &output).await)
        })
    }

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
        let message = Name::checked(E::KIND, key)
            .and_then(|to| Ok(Outgoing::now(to, encode(&message)?.into_vec())));
        self.message_step(&format!("send to {}", E::KIND), |state| {
            message.map(|message| state.messages.push(message))
        })
    }

    /// A step that records what `send` adds and its own output in one commit, unless that has happened before.
    #[track_caller]
    pub(super) fn message_step<'a>(
        &'a mut self,
        name: &str,
        send: impl FnOnce(&mut State) -> Result<()> + Send + 'a,
    ) -> BoxFuture<'a, Result<(), StepError>> {
        let (site, mut options) = self.prepare(Operation::Step, name);
        options.is_message = true;
        Box::pin(async move {
            self.reach(&site, &options).await;
            let step = self.numbered(self.steps, &site, &options);
            let recorded = || step.execution.state().history.progress(step.number).result;
            if recorded().is_none() && step.begin(None).await {
                let mut state = step.execution.state();
                let result = send(&mut state).and_then(|()| encode(&()));
                state.finish(
                    step.number,
                    result.map_err(|error| StepError::Failed(error.to_string())),
                );
            }
            recorded().unwrap_or(Err(StepError::Cancelled)).map(drop)
        })
    }
}

impl Step<'_> {
    /// Runs a step whose body calls an entity, and then lets the answer expire. If the step has failed, the
    /// workflow may be retried for as long as it is kept, and then has to get the same answer (DAN-1).
    pub(super) async fn call_entity<'b>(
        &self,
        entity: &Name,
        body: &(dyn Fn(StepRun) -> Attempt<'b> + Sync),
        check: &Check<'_>,
    ) -> StepResult {
        let Self { execution, number, .. } = *self;
        if let Some(recorded) = execution.state().history.progress(number).result {
            return recorded;
        }
        let result = self.run(body, check).await;
        let keep = if result.is_ok() { Duration::ZERO } else { execution.state().keep };
        let release = answers::release(&execution.runtime, entity, &execution.key(number), keep);
        execution.state().statements.push(release);
        result
    }
}

/// Makes one attempt of [`Flow::call`].
async fn ask<E: Entity, T: Wire>(
    key: &str,
    request: Result<Request, EntityError>,
    run: StepRun,
) -> Result<Result<ByteBuf>, Fault> {
    let invalid = |error: &dyn Display| Fault::permanent(error.to_string());
    Name::checked(E::KIND, key).map_err(|error| invalid(&error))?;
    let request = request.map_err(|error| invalid(&error))?;
    let entity = EntityRef::<E>::new(&run.node()?, key);
    match entity.ask_for_step::<T>(request).await {
        Ok(answer) => Ok(encode_result(&answer).and_then(readable::<T>)),
        Err(error @ (EntityError::Invalid(_) | EntityError::KeyReused)) => Err(invalid(&error)),
        Err(error) => Err(error.into()),
    }
}
