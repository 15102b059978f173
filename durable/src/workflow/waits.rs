//! The steps without a body: waiting for a time, a signal or a child.

use serde_bytes::ByteBuf;

use super::execution::State;
use super::format::{Command, Operation, Start, StepError, StepResult};
use super::history::History;
use super::step::Step;
use crate::codec::{Name, unique_id};
use crate::error::JournalError;
use crate::status::{Condition, Status};
use crate::time::Millis;

/// The length of the part of a child's id that is taken from its parent's.
const PARENT_ID_BYTES: usize = 200;

impl Step<'_> {
    /// Waits for the signal of this step, if it has one. The output is empty at the deadline.
    pub(super) async fn wait_until(
        &self,
        deadline: Millis,
        check: fn(&[u8]) -> Result<(), JournalError>,
    ) -> StepResult {
        if let Some(result) = self.execution.state().history.progress(self.number).result {
            return result;
        }
        let awaits_signal = self.site.operation == Operation::Signal;
        let arrived = |history: &History| {
            if self.options.is_cancelled(history) {
                return Some(Err(StepError::Cancelled));
            }
            let named = history.signals.iter().filter(|signal| {
                let is_in_time = signal.at.is_none_or(|at| at <= deadline);
                awaits_signal && signal.name == self.site.name && is_in_time
            });
            named.map(|signal| &signal.value).find(|value| check(value).is_ok()).cloned().map(Ok)
        };
        let describe =
            |history: &History| self.waiting(&self.unreceived(history, check), Some(deadline));
        let mut result = self.execution.wait(self.number, describe, arrived).await;
        if result.is_none() && awaits_signal {
            // A signal may have been stored in time, and not been noticed yet.
            self.execution.receive_stored().await;
            result = arrived(&self.execution.state().history);
        }
        let result = result.unwrap_or_else(|| Ok(ByteBuf::new()));
        self.execution.state().finish(self.number, result.clone());
        result
    }

    /// Starts the child of this step, unless that has happened before.
    pub(super) async fn start_child(&self, kind: &str, input: Result<ByteBuf, JournalError>) {
        let (progress, parent) =
            (self.execution.state().history.progress(self.number), &self.execution.name);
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

    /// Waits for the end of a group of children, even after a cancellation: children end first.
    pub(super) async fn join_children(steps: &[Self]) -> Vec<StepResult> {
        let Some(Step { execution, options, .. }) = steps.first() else { return Vec::new() };
        let pass_cancellation_on = async {
            let cancel = |state: &mut State| {
                options.is_cancelled(&state.history).then(|| state.cancel_children())
            };
            execution.until(cancel).await;
            std::future::pending().await
        };
        let join = async {
            let mut results = Vec::new();
            for step in steps {
                let ended = |history: &History| history.progress(step.number).result;
                let result = execution.wait(step.number, |_| step.waiting("", None), ended).await;
                results.push(result.unwrap_or(Err(StepError::Cancelled)));
            }
            results
        };
        tokio::select! {
            biased;
            results = join => results,
            never = pass_cancellation_on => never,
        }
    }

    /// Explains why the latest signal does not end this wait, if it is one for a signal.
    fn unreceived(
        &self,
        history: &History,
        check: fn(&[u8]) -> Result<(), JournalError>,
    ) -> String {
        match history.signals.last().filter(|_| self.site.operation == Operation::Signal) {
            Some(signal) if signal.name != self.site.name => {
                format!("; got {:?} instead", signal.name)
            }
            Some(signal) => check(&signal.value)
                .err()
                .map(|error| format!("; got one that is {error}"))
                .unwrap_or_default(),
            None => String::new(),
        }
    }

    fn waiting(&self, remark: &str, deadline: Option<Millis>) -> Condition {
        Condition::new(Status::Waiting, &format!("{}{remark}", self.site), deadline)
    }
}
