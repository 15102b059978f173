//! Lets a workflow that has failed continue under its id and its keys, together with its children.
//!
//! Invariant **DRS-1**: only results to which the code has reacted with no further effect are taken back. So no step
//! runs again whose failure has been compensated. The same holds for the cancellation of a child.

use super::{Event, History, Progress, StepState, book};
use crate::codec::Name;
use crate::workflow::first::CHILD_OF_STEP;
use crate::workflow::format::{Amounts, Command, Operation, Retried, StepError};
use crate::workflow::notes::CANCELLED_ON_REQUEST;

/// Begins the patch of the step with which a graph is left. A number and a colon follow, and then the name of the
/// map with its checkpoints, if the checkpoints are kept only for a retry. It is stored, and `agents/langgraph.py`
/// writes it.
const LEFT_GRAPH: &str = "mobula.left graph ";
/// The patch and the name of the step with which a graph looks for a call in doubt. Both are stored, and
/// `agents/_graph_execution.py` writes them.
const CHECK_OF_GRAPH: (&str, &str) = ("mobula.langgraph-once", "check graph");

impl History {
    /// Returns what a retry takes back, or why the workflow cannot continue.
    pub(crate) fn retried(&self) -> Result<Retried, &'static str> {
        if !matches!(self.end, Some((Err(_), _))) {
            return Err("it has not failed");
        }
        if self.cancelled && (self.parent().is_none() || self.is_cancelled_on_request()) {
            return Err("it was cancelled");
        }
        let last_effect = self.last_reached(|step, state| !self.is_without_effect(step, state));
        if self.cancelled && self.cancelled_with < last_effect {
            return Err("it has gone on to further steps since its cancellation");
        }
        let failed = self.steps.iter().filter(|(_, state)| state.progress.has_failed());
        // What release 0.5.0 could retry stays so.
        let handled = self.last_setback(last_effect).filter(|_| self.failed_step().is_none());
        let causes = failed.filter(|(_, state)| Some(state.reached_with) > handled);
        let causes = causes.map(|(step, state)| self.learnt_with(*step, state));
        let causes = causes.chain(self.cancelled.then_some(self.cancelled_with));
        let since = causes.filter(|entry| (last_effect + 1..u64::MAX).contains(entry)).min();
        let since = since.ok_or(
            "no step has failed, or it has gone on to further steps after or beside that step",
        )?;
        let steps = self.steps.iter().filter(|(step, state)| {
            let has_error = |step| matches!(self.steps[step].progress.result, Some(Err(_)));
            let is_late = |step| self.learnt_with(step, &self.steps[&step]) >= since;
            let source = state.chosen_child().filter(|it| self.steps.contains_key(it));
            let source = source.unwrap_or(**step);
            state.reached_with >= since || (has_error(&source) && is_late(source))
        });
        Ok(Retried { since, steps: steps.map(|(step, _)| *step).collect() })
    }

    /// Returns the command for a retry. Earlier releases know `Settle`, which reaches fewer failures.
    pub(crate) fn retry_command(&self, retried: &Retried) -> Command {
        let has_child = retried.steps.iter().any(|step| self.progress(*step).child.is_some());
        match self.failed_step().filter(|_| !has_child) {
            Some((step, attempt)) => Command::Settle { step, attempt, output: None },
            None => Command::Retry { parent: None },
        }
    }

    /// Names a step of the retry that the code may have compensated. Correct code can have the same history.
    pub(crate) fn retry_warning(&self, retried: &[u32]) -> Option<String> {
        let last_effect = self.last_reached(|step, state| !self.is_without_effect(step, state));
        let setback = self.last_setback(last_effect)?;
        let was_open = |it: &StepState| it.reached_with < setback && it.progress.attempts > 0;
        let step = retried.iter().find(|step| was_open(&self.steps[*step]))?;
        Some(format!(
            "step {step} was open when the workflow answered a failure, a timer or a signal with further steps; \
             if those have compensated it, a retry has an effect that you must undo"
        ))
    }

    /// Whether it is open, or has failed and can be retried. Funds and stored signals then still count.
    pub(crate) fn may_go_on(&self) -> bool {
        self.end.is_none() || self.retried().is_ok()
    }

    /// Whether this step would be the first with an effect since a failure, which no retry could then take back.
    #[cfg(feature = "python")]
    pub(crate) fn follows_failure(&self, step: u32) -> bool {
        let has_effect =
            |step, it: &StepState| it.progress.attempts > 0 && !self.is_without_effect(step, it);
        let since_effect =
            self.last_reached(has_effect)..self.steps.get(&step).map_or(0, |it| it.reached_with);
        let mut failed = self.steps.values().filter(|it| it.progress.has_failed());
        failed.any(|it| since_effect.contains(&it.progress.finished.entry))
    }

    /// Returns the steps that wait for an operator because their retries are spent.
    pub(crate) fn held_steps(&self) -> Vec<u32> {
        let held = self.steps.iter().filter(|(_, state)| state.progress.is_held());
        held.map(|(step, _)| *step).collect()
    }

    /// Returns the maps in which graphs have left their checkpoints for a retry.
    pub(crate) fn left_maps(&self) -> impl Iterator<Item = Name> {
        let names =
            self.patches.keys().filter_map(|it| it.strip_prefix(LEFT_GRAPH)?.split_once(':'));
        names.filter(|(_, map)| !map.is_empty()).map(|(_, map)| Name::new("mobula.map", map))
    }

    pub(crate) fn is_cancelled_on_request(&self) -> bool {
        self.warnings.iter().any(|it| it == CANCELLED_ON_REQUEST)
    }

    pub(crate) fn parent(&self) -> Option<&(Name, u32)> {
        self.start.as_ref()?.parent.as_ref()
    }

    /// Applies [`Entry::Retried`](super::Entry::Retried).
    pub(super) fn retry(&mut self, Retried { since, steps }: &Retried) {
        for (_, StepState { progress, .. }) in
            self.steps.iter_mut().filter(|it| steps.contains(it.0))
        {
            let is_cancelled = progress.result == Some(Err(StepError::Cancelled));
            if progress.child.is_some() {
                // The child goes on with its budget, and then reports what it has spent in all.
                let spent = progress.used.clone();
                book(&mut self.used, &spent, &progress.reserved);
                book(&mut progress.used, &spent, &progress.reserved);
                progress.open = Some(progress.reserved.clone());
            } else if is_cancelled && progress.attempts > 0 && progress.retry.is_none() {
                // The cancellation has ended an attempt, which for a `once` step is in doubt.
                progress.open = Some(Amounts::new());
            }
        }
        self.take_back(*since, steps);
        let last = self.steps.len() as u32;
        self.patches.retain(|_, step| *step <= last);
        self.events.retain(|event| *event != Event::Cancelled);
        self.cancelled = false;
    }

    /// Takes back the end, and the errors that have led to it. Their steps get all of their retries again, and
    /// their waits the time that they had left.
    fn take_back(&mut self, since: u64, steps: &[u32]) {
        let Some((_, ended_at)) = self.end.take() else { return };
        // None of these has had an effect, and the code may have reached them only because of the failure.
        self.steps.retain(|_, state| state.reached_with < since);
        for (_, state) in self.steps.iter_mut().filter(|(step, _)| steps.contains(step)) {
            let progress = &mut state.progress;
            if let Some(Err(error)) = progress.result.take() {
                progress.may_have_run |= error.is_unknown();
            }
            (progress.failures, progress.interruptions, progress.exception) = (0, 0, None);
            (progress.retry, progress.chosen, progress.is_retried) = (None, None, true);
            state.time_left = state.deadline.take().map(|it| it.saturating_sub(ended_at));
        }
        self.events.retain(
            |event| !matches!(event, Event::Finished(step) | Event::LeftOpen(step) if steps.contains(step)),
        );
        // The replay repeats those of the later warnings that still hold.
        self.warned_with.retain(|entry| *entry < since);
        self.warnings.truncate(self.warned_with.len());
        self.stream.pass_end();
    }

    /// Whether a step can be forgotten, so that its number is free for another.
    fn is_without_effect(&self, step: u32, state: &StepState) -> bool {
        let (patch, check) = CHECK_OF_GRAPH;
        let leaves_graph =
            |(name, next): (&String, &u32)| *next == step && name.starts_with(LEFT_GRAPH);
        state.progress.was_withdrawn()
            || matches!(state.site.operation, Operation::Sleep | Operation::Now)
            || state.chosen_child().is_some()
            || (state.site.name == check && self.patches.contains_key(patch))
            || self.patches.iter().any(leaves_graph)
    }

    /// Returns the entry from which on the code can know the result of a step. Code in Rust learns that of a
    /// spawned child only when it joins that.
    fn learnt_with(&self, step: u32, state: &StepState) -> u64 {
        let finished = state.progress.finished.entry;
        if state.progress.child.is_none() {
            return finished;
        }
        match self.steps.range(step..).find(|(_, it)| it.chosen_child() == Some(step)) {
            Some((_, join)) => finished.max(join.reached_with),
            None if self.warnings.contains(&unjoined(step, "has failed")) => u64::MAX,
            None => finished,
        }
    }

    /// Returns the entry of the last failure, timer or signal before this entry. The code may have answered it by
    /// compensating the steps that were open then.
    fn last_setback(&self, before: u64) -> Option<u64> {
        let setbacks = self.steps.iter().filter(|(_, state)| {
            let is_wait = matches!(
                state.site.operation,
                Operation::Sleep | Operation::Signal | Operation::First
            );
            let has_come = matches!(state.progress.result, Some(Ok(_)));
            state.progress.has_failed() || (is_wait && has_come && state.chosen_child().is_none())
        });
        let entries = setbacks.map(|(step, state)| self.learnt_with(*step, state));
        entries.filter(|entry| *entry < before).max()
    }

    fn last_reached(&self, counts: impl Fn(u32, &StepState) -> bool) -> u64 {
        let last = self.steps.iter().rfind(|(step, state)| counts(**step, state));
        last.map_or(0, |(_, state)| state.reached_with)
    }
}

/// The retry of release 0.5.0, whose entry does not say what it takes back. These rules are part of the format.
impl History {
    /// Returns the step and the attempt with which the workflow has failed, if this retry can continue from there.
    pub(super) fn failed_step(&self) -> Option<(u32, u32)> {
        let has_failed =
            matches!(&self.end, Some((Err(error), _)) if *error != StepError::Cancelled);
        let has_child = self.last_errors().any(|(_, progress)| progress.child.is_some());
        let is_plain = has_failed && !self.cancelled && self.parent().is_none() && !has_child;
        let failed = self.last_errors().find(|(_, progress)| is_plain && progress.has_failed());
        failed.map(|(step, progress)| (step, progress.attempts))
    }

    pub(super) fn resume(&mut self) {
        let steps = Vec::from_iter(self.last_errors().map(|(step, _)| step));
        self.take_back(self.failed_with(), &steps);
    }

    /// Returns the steps that have ended without an output after the last step was reached (DRS-1).
    fn last_errors(&self) -> impl Iterator<Item = (u32, &Progress)> {
        let failed_with = self.failed_with();
        let last_reached = self.last_reached(|_, state| state.reached_with < failed_with);
        let steps = self.steps.iter().map(|(step, state)| (*step, &state.progress));
        steps.filter(move |(_, it)| {
            matches!(it.result, Some(Err(_))) && it.finished.entry > last_reached
        })
    }

    /// Returns the entry of the first failure after which only withdrawn steps were reached, or else `u64::MAX`.
    fn failed_with(&self) -> u64 {
        let last_reached = self.last_reached(|_, state| !state.progress.was_withdrawn());
        let failed = self.steps.values().filter(|state| state.progress.has_failed());
        let entries = failed.map(|state| state.progress.finished.entry);
        entries.filter(|entry| *entry > last_reached).min().unwrap_or(u64::MAX)
    }
}

impl StepState {
    /// Returns the step of the child whose end has ended this wait for several things.
    fn chosen_child(&self) -> Option<u32> {
        let position = self.progress.chosen? as usize;
        let chosen = self.site.name.split(" or ").nth(position)?;
        chosen.strip_prefix(CHILD_OF_STEP)?.parse().ok()
    }
}

impl Progress {
    fn was_withdrawn(&self) -> bool {
        self.attempts == 0 && matches!(self.result, Some(Err(StepError::Cancelled)))
    }
}

/// Returns the warning about a spawned child whose result the code has never got. A retry looks for this stored text.
pub(crate) fn unjoined(step: u32, ending: &str) -> String {
    format!("the child of step {step} {ending}, but the code has not joined it")
}
