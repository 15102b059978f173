//! Lets a workflow that has failed continue under its id and its keys.
//!
//! Invariant **DRS-1**: only results to which the code has reacted with no further step are taken back. So no step
//! runs again whose failure has been compensated.

use super::{Event, History, Progress};
use crate::workflow::format::StepError;

impl History {
    /// Returns the step and the attempt with which the workflow has failed, or why it cannot continue from there.
    pub(crate) fn failed_step(&self) -> Result<(u32, u32), &'static str> {
        if !matches!(&self.end, Some((Err(error), _)) if *error != StepError::Cancelled) {
            return Err("it has not failed");
        }
        if self.cancelled {
            return Err("it was cancelled");
        }
        if self.start.as_ref().is_some_and(|start| start.parent.is_some()) {
            return Err("its parent has been told of the failure");
        }
        if self.last_errors().any(|(_, progress)| progress.child.is_some()) {
            return Err(
                "a child of it has ended without an output, and would begin again with other keys",
            );
        }
        let failed = self.last_errors().find(|(_, progress)| progress.has_failed());
        let why = "no step has failed, or it has gone on to further steps since then";
        failed.map(|(step, progress)| (step, progress.attempts)).ok_or(why)
    }

    /// Takes back the end, and the errors that have led to it. Their steps get all of their retries again.
    pub(super) fn resume(&mut self) {
        let steps = Vec::from_iter(self.last_errors().map(|(step, _)| step));
        for (_, state) in self.steps.iter_mut().filter(|(step, _)| steps.contains(step)) {
            let progress = &mut state.progress;
            if let Some(Err(error)) = progress.result.take() {
                progress.may_have_run |= error.is_unknown();
            }
            (progress.failures, progress.interruptions, progress.exception) = (0, 0, None);
        }
        self.events.retain(|event| !matches!(event, Event::Finished(step) if steps.contains(step)));
        self.end = None;
    }

    /// Returns the steps that have ended without an output after the last step was reached (DRS-1).
    fn last_errors(&self) -> impl Iterator<Item = (u32, &Progress)> {
        let last_reached = self.steps.last_key_value().map_or(0, |(_, last)| last.reached_with);
        let steps = self.steps.iter().map(|(step, state)| (*step, &state.progress));
        steps.filter(move |(_, it)| {
            matches!(it.result, Some(Err(_))) && it.finished.entry > last_reached
        })
    }
}
