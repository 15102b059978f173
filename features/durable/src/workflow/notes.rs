//! Facts that a workflow records about itself without the program asking for a new feature.
//!
//! Release 0.3.0 cannot read a history with a variant of [`Entry`] that it does not know. A note is
//! therefore stored as a patch whose name no program can use, so that a rollback of Mobula still runs it.

use super::execution::Execution;
use super::format::Entry;
use crate::error::storable;
use crate::limits::WARNINGS_MAX;
use crate::time::Millis;

const WARNING: &str = "\0warning:";
const SEED: &str = "\0seed:";
const DEADLINE: &str = "\0deadline:";
const ARGUMENTS: &str = "\0arguments:";
const LEFT_OPEN: &str = "\0left open";
/// A retry looks for this warning, so its text is part of the format.
pub(super) const CANCELLED_ON_REQUEST: &str =
    "this child was cancelled on request, so a retry of its parent cannot continue it";

pub(super) enum Note<'a> {
    Warning(&'a str),
    /// The source of the random values that the code draws just before a step.
    Seed(&'a str),
    /// When the wait of a step ends.
    Deadline(Millis),
    /// The arguments of a step that is in doubt.
    Arguments(&'a str),
    /// The code has cancelled the child of a step, and goes on although that child waits for an operator.
    LeftOpen,
}

impl<'a> Note<'a> {
    /// Returns the note that a patch with this name stands for, if any.
    pub(super) fn parse(patch: &'a str) -> Option<Self> {
        let warning = patch.strip_prefix(WARNING).map(Self::Warning);
        warning
            .or_else(|| patch.strip_prefix(SEED).map(Self::Seed))
            .or_else(|| patch.strip_prefix(DEADLINE)?.parse().ok().map(Self::Deadline))
            .or_else(|| patch.strip_prefix(ARGUMENTS).map(Self::Arguments))
            .or_else(|| (patch == LEFT_OPEN).then_some(Self::LeftOpen))
    }

    /// Returns the entry for a note that comes before this step.
    pub(super) fn before(self, step: u32) -> Entry {
        let name = match self {
            Self::Warning(text) => format!("{WARNING}{text}"),
            Self::Seed(seed) => format!("{SEED}{seed}"),
            Self::Deadline(at) => format!("{DEADLINE}{at}"),
            Self::Arguments(text) => format!("{ARGUMENTS}{text}"),
            Self::LeftOpen => LEFT_OPEN.to_owned(),
        };
        Entry::Patched { name, step }
    }
}

impl Execution {
    /// Returns when the wait of a step that has been reached ends. The first answer holds, whatever duration a
    /// replay gives.
    pub(super) fn deadline(&self, step: u32, duration: Millis) -> Millis {
        let mut state = self.state();
        let Some(known) = state.history.steps.get(&step) else { return Millis::MAX };
        if let Some(deadline) = known.deadline {
            return deadline;
        }
        let deadline = match known.time_left {
            Some(left) => self.runtime.clock.now().saturating_add(left),
            None => known.reached_at.saturating_add(duration),
        };
        if known.progress.result.is_none() {
            state.record(Note::Deadline(deadline).before(step));
        }
        deadline
    }

    /// Adds a warning to the status and to the log, unless the workflow has had it before.
    pub(super) fn warn(&self, text: &str) {
        let (mut state, text) = (self.state(), storable(text).replace('\n', " "));
        let warnings = &state.history.warnings;
        if warnings.len() >= WARNINGS_MAX || warnings.contains(&text) {
            return;
        }
        if !state.is_rehearsal {
            tracing::warn!(target: "mobula::durable", kind = self.name.kind, name = self.name.name, "{text}");
        }
        let step = state.history.steps.len() as u32 + 1;
        state.record(Note::Warning(&text).before(step));
    }

    /// Keeps a retry from taking back the cancellation of a child that has not come from its parent.
    pub(super) fn note_cancellation_on_request(&self) {
        let mut state = self.state();
        let history = &state.history;
        if history.parent().is_some() && history.end.is_none() && !history.is_cancelled_on_request()
        {
            let step = history.steps.len() as u32 + 1;
            state.record(Note::Warning(CANCELLED_ON_REQUEST).before(step));
        }
    }

    pub(super) fn is_strict(&self) -> bool {
        self.state().is_strict || self.runtime.is_crash_test()
    }

    /// Reports that this run of the code may not do what an earlier one did. A strict workflow gets stuck.
    pub(super) async fn differs(&self, difference: &str, remedy: &str) {
        if self.is_strict() {
            return self.await_other_code(format!("{difference}\n{remedy}")).await;
        }
        if self.state().is_rehearsal {
            return self.state().differences.push(difference.to_owned());
        }
        self.warn(difference);
    }
}
