//! The bodies of the steps of foreign code: its own functions, and calls to entities.

use std::future::pending;

use futures::future::BoxFuture;
use mobula_actors::Fault;
use mobula_environments::EXIT_TIMEOUT;
use serde_bytes::ByteBuf;
use tokio::time::sleep;

use super::entities::{MethodAnswer, request_for, split_refusal};
use super::protocol::{AttemptOutcome, Attempted, Invocation};
use super::workers::Worker;
use crate::IdempotencyKey;
use crate::codec::Name;
use crate::entity::answers;
use crate::entity::client::read_answer;
use crate::entity::input::EntityError;
use crate::error::JournalError;
use crate::time::duration;
use crate::workflow::step::{Attempt, Step};
use crate::workflow::step_run::StepRun;

pub(super) fn attempt(worker: &Worker, step: u32, run: StepRun) -> Attempt<'_> {
    Box::pin(async move {
        let mut running = worker.attempt(step, &run).await;
        let outcome = loop {
            let Attempted { items, outcome, spent, retry_after_ms, exception } =
                match running.progress().await {
                    Ok(attempted) => attempted,
                    Err(error) => {
                        // If the process has ended, this future is dropped, and the attempt stays open (FC-4).
                        tokio::select! {
                            biased;
                            () = worker.ended() => pending().await,
                            () = sleep(EXIT_TIMEOUT) => return Err(Fault::unknown(error)),
                        }
                    }
                };
            if let Err(full) = items.into_iter().try_for_each(|item| run.write_encoded(item)) {
                return Ok(Err(JournalError::Invalid(full.to_string())));
            }
            if let Some(outcome) = outcome {
                spent.iter().for_each(|(unit, amount)| run.spent(unit, *amount));
                run.retry_after(duration(retry_after_ms));
                run.set_exception(exception);
                break outcome;
            }
        };
        match outcome {
            AttemptOutcome::Output(output) => Ok(Ok(output)),
            AttemptOutcome::Unstorable(why) => Ok(Err(JournalError::Invalid(why))),
            AttemptOutcome::Failed(text) => Err(Fault::new(text)),
            AttemptOutcome::Fatal(text) => Err(Fault::permanent(text)),
            AttemptOutcome::Unknown(text) => Err(Fault::unknown(text)),
        }
    })
}

/// Lets the code check the output that an operator has settled a step with.
pub(super) fn settle(
    worker: &Worker,
    step: u32,
    output: ByteBuf,
) -> BoxFuture<'_, Result<ByteBuf, String>> {
    Box::pin(async move {
        match worker.settle(step, output).await {
            Ok(checked) => checked,
            // If the process has ended, this future is dropped, and the next process is asked (FC-4).
            Err(error) => tokio::select! {
                biased;
                () = worker.ended() => pending().await,
                () = sleep(EXIT_TIMEOUT) => Err(format!("its code has not answered: {error}")),
            },
        }
    })
}

/// The entity handles all attempts as one request, even if a replay encodes its arguments otherwise.
pub(super) fn call<'a>(
    step: &'a Step<'_>,
    worker: &'a Worker,
    entity: &'a Name,
    invocation: &'a Invocation,
    run: StepRun,
) -> Attempt<'a> {
    Box::pin(async move {
        let key = IdempotencyKey::from(run.key()).for_content(&invocation.method);
        let request = request_for(invocation.clone(), Some(key));
        let request = request.map_err(|error| Fault::permanent(error.to_string()))?.of_step();
        let read = |answer: ByteBuf| read_answer::<MethodAnswer>(&answer);
        let mut answer = worker.ask(&run, entity, &request).await?.and_then(read);
        let execution = step.execution;
        // A refusal has had no effect, and may date from before the operator's retry.
        if matches!(answer, Ok(Err(_)))
            && execution.state().history.progress(step.number).is_retried
        {
            execution.state().statements.push(answers::forget(entity, run.key()));
            let commits = execution.state().commits;
            execution.until(|state| (state.commits > commits).then_some(())).await;
            answer = worker.ask(&run, entity, &request).await?.and_then(read);
        }
        match answer {
            Ok(Ok(output)) => Ok(Ok(output)),
            Ok(Err(refusal)) => {
                let (text, exception) = split_refusal(&refusal);
                // An empty record stands for `Fatal`.
                run.set_exception(Some(exception.unwrap_or_default()));
                Err(Fault::permanent(text))
            }
            Err(EntityError::Failed(error)) => {
                let (text, exception) = split_refusal(&error);
                run.set_exception(exception);
                Err(Fault::new(text))
            }
            Err(error) => Err(Fault::new(error.to_string())),
        }
    })
}
