//! Workflows that run other workflows. A child ends before its parent, even after a cancellation.

use std::fmt;
use std::marker::PhantomData;

use futures::future::BoxFuture;
use serde_bytes::ByteBuf;

use super::execution::Execution;
use super::flow::{Flow, Workflow};
use super::format::{Command, Operation, Start, StepError, StepResult};
use super::history::History;
use super::step::Step;
use crate::codec::{Name, encode_readable, unique_id};
use crate::error::JournalError;
use crate::status::{Condition, Status};

/// The length of the part of a child's id that is taken from its parent's.
const PARENT_ID_BYTES: usize = 200;

/// A child that runs beside the code of its parent, from [`Flow::spawn`].
#[must_use = "a child is cancelled when its parent ends"]
pub struct Child<W> {
    pub(super) step: u32,
    workflow: PhantomData<fn() -> W>,
}

impl Flow {
    /// Runs another workflow, on any node that hosts it, and returns its output. Cancelling this
    /// workflow cancels the child.
    #[track_caller]
    pub fn child<W: Workflow>(
        &mut self,
        input: W::Input,
    ) -> BoxFuture<'_, Result<W::Output, StepError>> {
        let children = self.children::<W>([input]);
        Box::pin(async { children.await.remove(0) })
    }

    /// Runs a [child](Self::child) for each input at the same time.
    #[track_caller]
    pub fn children<W: Workflow>(
        &mut self,
        inputs: impl IntoIterator<Item = W::Input>,
    ) -> BoxFuture<'_, Vec<Result<W::Output, StepError>>> {
        let (site, options) = self.prepare(Operation::Child, W::KIND);
        let inputs: Vec<_> = inputs.into_iter().map(|input| encode_readable(&input)).collect();
        Box::pin(async move {
            let steps = self.reach_all(inputs.len(), &site, &options).await;
            for (step, input) in steps.iter().zip(inputs) {
                step.start_child(W::KIND, input).await;
            }
            let mut results = Vec::new();
            for step in &steps {
                results.push(match step.execution.child_result(step.number).await {
                    Ok(output) => Ok(step.execution.output(step.number, &output).await),
                    Err(error) => Err(error),
                });
            }
            results
        })
    }

    /// Starts a [child](Self::child) without waiting for it. Get its output with [`join`](Self::join) or
    /// [`first`](Self::first). If it still runs when this workflow ends, it is cancelled and waited for.
    ///
    /// # Errors
    /// Fails if the child does not start: after a cancellation, without budget, or with too large an input.
    #[track_caller]
    pub fn spawn<W: Workflow>(
        &mut self,
        input: W::Input,
    ) -> BoxFuture<'_, Result<Child<W>, StepError>> {
        let ((site, options), input) =
            (self.prepare(Operation::Child, W::KIND), encode_readable(&input));
        Box::pin(async move {
            self.reach(&site, &options).await;
            let step = self.steps;
            self.numbered(step, &site, &options).start_child(W::KIND, input).await;
            self.spawned.push(step);
            let progress = self.execution.state().history.progress(step);
            match progress.result {
                Some(Err(error)) if progress.child.is_none() => Err(error),
                _ => Ok(Child { step, workflow: PhantomData }),
            }
        })
    }

    /// Cancels a child, unless it has ended. It may still complete; [`join`](Self::join) tells.
    #[track_caller]
    pub fn cancel_child<W>(&mut self, child: &Child<W>) -> BoxFuture<'_, Result<(), StepError>> {
        let step = child.step;
        self.message_step(&format!("cancel the child of step {step}"), move |state| {
            state.cancel_children(&[step]);
            Ok(())
        })
    }
}

impl Step<'_> {
    /// Starts the child of this step, unless that has happened before.
    pub(super) async fn start_child(&self, kind: &str, input: Result<ByteBuf, JournalError>) {
        let (progress, parent) =
            (self.execution.state().history.progress(self.number), &self.execution.name);
        if !self.options.despite_cancel {
            self.execution.state().dependent_children.push(self.number);
        }
        if progress.child.is_some() || progress.result.is_some() {
            return;
        }
        let input = match input {
            Ok(input) => input,
            Err(error) => {
                return self
                    .execution
                    .state()
                    .finish(self.number, Err(StepError::Failed(error.to_string())));
            }
        };
        let prefix = &parent.name[..parent.name.floor_char_boundary(PARENT_ID_BYTES)];
        let child = Name::new(kind, &format!("{prefix}/{}-{:.16}", self.number, unique_id()));
        self.await_budget().await;
        if self.begin(Some(child.clone())).await {
            let mut state = self.execution.state();
            // A unit that limits the parent also limits the child, to what was reserved for it.
            let limited = state.history.start.iter().flat_map(|start| start.budget.keys());
            let budget =
                limited.map(|unit| (unit.clone(), 0)).chain(self.options.reserve.clone()).collect();
            let start =
                Start { parent: Some((parent.clone(), self.number)), ..Start::new(input, budget) };
            state.outgoing.push((child, Command::Start(start)));
        }
    }
}

impl Execution {
    /// Cancels those children of these steps that still run, and waits for their end.
    pub(super) async fn end_children(&self, steps: &[u32]) {
        self.state().cancel_children(steps);
        for step in steps {
            // The code has not asked for this result.
            let _ = self.child_result(*step).await;
        }
    }

    pub(super) async fn child_result(&self, step: u32) -> StepResult {
        let describe = |history: &History| {
            let site = history.steps.get(&step).map(|state| state.site.to_string());
            Condition::new(Status::Waiting, &site.unwrap_or_default(), None)
        };
        let result = self.wait(step, describe, |history| history.progress(step).result).await;
        result.unwrap_or(Err(StepError::Cancelled))
    }
}

impl<W: Workflow> fmt::Debug for Child<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Child({} of step {})", W::KIND, self.step)
    }
}
