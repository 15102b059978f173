//! Steps whose outcome is unknown, and the outputs that operators state for them.
//!
//! Invariant **DS-1**: such an output is recorded only after the code of its step has accepted it. Until then
//! its message stays in the journal.

use futures::future::BoxFuture;
use serde_bytes::ByteBuf;

use super::execution::State;
use super::format::Entry;
use super::notes::Note;
use super::step::{Busy, Step};
use crate::error::storable;
use crate::run::{Run, Stored};
use crate::status::IN_DOUBT;

/// Begins the cause in the reason of a workflow that has refused an output.
pub(crate) const REFUSED: &str = "the settled output was refused";

/// Returns what a step records for an operator's output, or why that cannot be its output.
pub(super) type Check<'a> = dyn Fn(ByteBuf) -> BoxFuture<'a, Result<ByteBuf, String>> + Sync + 'a;

/// An operator's output that the code has not looked at yet.
pub(super) struct Proposal {
    pub(super) step: u32,
    pub(super) output: ByteBuf,
}

impl Step<'_> {
    /// Records the output that an operator has proposed for this step, and returns whether there is one.
    pub(super) async fn settle(&self, attempt: u32, check: &Check<'_>) -> bool {
        let Self { execution, number: step, .. } = *self;
        let output = match &execution.state().proposal {
            Some(proposal) if proposal.step == step => proposal.output.clone(),
            _ => return false,
        };
        let busy = Busy::new(execution);
        let checked = check(output).await;
        drop(busy);
        execution.state().proposal = None;
        execution.changed.notify_waiters();
        match checked {
            Ok(output) => execution.state().record(Entry::Settled { step, output: Some(output) }),
            Err(why) => self.stay_in_doubt(attempt, Some(&format!("{REFUSED}: {why}"))).await,
        }
        true
    }

    /// Gets stuck until an operator says what has become of this attempt.
    pub(super) async fn stay_in_doubt(&self, attempt: u32, cause: Option<&str>) {
        let Self { execution, number: step, site, options } = *self;
        // The reason must name the step that the next output is for, which is the first one in doubt.
        let is_first = |state: &mut State| state.proposal.as_ref().is_none_or(|it| it.step >= step);
        execution.until(|state| is_first(state).then_some(())).await;
        execution.state().must_be_settled = options.once || options.despite_cancel;
        if let Some(arguments) = &options.shown_arguments {
            let mut state = execution.state();
            if state.history.steps.get(&step).is_some_and(|it| it.shown_arguments.is_none()) {
                state.record(Note::Arguments(&storable(arguments)).before(step));
            }
        }
        let key = options.sent_key.clone().unwrap_or_else(|| execution.key(step));
        let doubt = format!(
            "{IN_DOUBT} attempt {attempt} of step {step}, {site}, began with the key {key}, and its outcome is unknown"
        );
        let remedy =
            "find out what happened, then use `mobula flows settle` with --done or --again";
        // Each request replays a stuck workflow, and the history does not have the cause.
        let stored = execution.state().stored_reason.clone();
        let reason = match cause.map(|cause| storable(cause).replace('\n', " ")) {
            Some(cause) => format!("{doubt} ({cause:.500})\n{remedy}"),
            None if stored.starts_with(&doubt) => stored,
            None => format!("{doubt}\n{remedy}"),
        };
        {
            // Of several attempts in doubt, the first step's is settled first, whichever has ended first.
            let mut state = execution.state();
            if state.stuck.is_none() || state.named_doubt.is_some_and(|named| step < named) {
                (state.stuck, state.named_doubt) = (Some(reason), Some(step));
            }
        }
        std::future::pending().await
    }
}

/// Stages the end of the message with a proposal once the code has dealt with that, or cannot (DS-1).
pub(super) fn dispose_of(message: &mut Option<Stored>, run: &mut Run, state: &mut State) {
    let is_out_of_reach = state.busy == 0 && (state.stuck.is_some() || state.history.end.is_some());
    let Some(message) = message.take_if(|_| state.proposal.is_none() || is_out_of_reach) else {
        return;
    };
    match state.proposal.take().filter(|_| state.history.end.is_none()) {
        Some(Proposal { step, .. }) => {
            let why = format!("the output for step {step} waits for code that can check it");
            run.set_aside(&message, &why);
        }
        None => run.consume(&message),
    }
}
