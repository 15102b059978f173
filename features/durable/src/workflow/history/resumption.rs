//! Lets a workflow that has failed continue under its id and its keys.
//!
//! Invariant **DRS-1**: only results to which the code has reacted with no further step are taken back. So no step
//! runs again whose failure has been compensated. A step that was cancelled before it began does not count.

use super::{Event, History, Progress, StepState};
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

    /// Whether it is open, or has failed and can be retried. Funds and stored signals then still count.
    pub(crate) fn may_go_on(&self) -> bool {
        self.end.is_none() || self.failed_step().is_ok()
    }

    /// Takes back the end, and the errors that have led to it. Their steps get all of their retries again, and
    /// their waits the time that they had left.
    pub(super) fn resume(&mut self) {
        let Some((_, ended_at)) = self.end.take() else { return };
        let steps = Vec::from_iter(self.last_errors().map(|(step, _)| step));
        let failed_with = self.failed_with();
        // None of these has begun, and the code may have reached them only because of the failure.
        self.steps.retain(|_, state| state.reached_with < failed_with);
        for (_, state) in self.steps.iter_mut().filter(|(step, _)| steps.contains(step)) {
            let progress = &mut state.progress;
            if let Some(Err(error)) = progress.result.take() {
                progress.may_have_run |= error.is_unknown();
            }
            (progress.failures, progress.interruptions, progress.exception) = (0, 0, None);
            state.time_left = state.deadline.take().map(|it| it.saturating_sub(ended_at));
        }
        self.events.retain(|event| !matches!(event, Event::Finished(step) if steps.contains(step)));
        self.stream.pass_end();
    }

    /// Returns the steps that have ended without an output after the last step was reached (DRS-1).
    fn last_errors(&self) -> impl Iterator<Item = (u32, &Progress)> {
        let failed_with = self.failed_with();
        let last_reached = self.last_reached(|state| state.reached_with < failed_with);
        let steps = self.steps.iter().map(|(step, state)| (*step, &state.progress));
        steps.filter(move |(_, it)| {
            matches!(it.result, Some(Err(_))) && it.finished.entry > last_reached
        })
    }

    /// Returns the entry of the first failure after which only withdrawn steps were reached, or else `u64::MAX`.
    fn failed_with(&self) -> u64 {
        let last_reached = self.last_reached(|state| !state.progress.was_withdrawn());
        let failed = self.steps.values().filter(|state| state.progress.has_failed());
        let entries = failed.map(|state| state.progress.finished.entry);
        entries.filter(|entry| *entry > last_reached).min().unwrap_or(u64::MAX)
    }

    fn last_reached(&self, counts: impl Fn(&StepState) -> bool) -> u64 {
        self.steps.values().rfind(|state| counts(state)).map_or(0, |state| state.reached_with)
    }
}

impl Progress {
    fn was_withdrawn(&self) -> bool {
        self.attempts == 0 && matches!(self.result, Some(Err(StepError::Cancelled)))
    }
}
