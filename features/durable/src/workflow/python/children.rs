//! Lets code that has cancelled a child go on if only an operator could end that child (DSO-1).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::codec::Name;
use crate::runtime::Runtime;
use crate::status::{Condition, Status};
use crate::store::sql;
use crate::time::backoff;
use crate::workflow::execution::State;
use crate::workflow::history::{Event, History};
use crate::workflow::notes::Note;
use crate::workflow::step::Step;

/// The longest pause between two looks at the status of a cancelled child.
const CHILD_CHECK_PAUSE_MAX: Duration = Duration::from_secs(5);

impl Step<'_> {
    /// Waits for the end of the child of this step.
    pub(super) async fn await_child(&self) {
        let Self { execution, number: step, site, options } = *self;
        let is_watched = |state: &mut State| {
            let is_withdrawn =
                options.is_withdrawn.as_ref().is_some_and(|it| it.load(Ordering::Relaxed));
            // The cancellation has to be in the journal. A crash test acts as the operator itself.
            let is_due = is_withdrawn
                && state.outgoing.is_empty()
                && !state.is_rehearsal
                && !execution.runtime.is_crash_test();
            let is_new = || !state.history.events.contains(&Event::LeftOpen(step));
            (is_due && is_new()).then(|| state.history.running_child(step))?
        };
        let child = tokio::select! {
            biased;
            _ = execution.child_result(step) => return,
            child = execution.until(is_watched) => child,
        };
        if self.gets_stuck(&child).await {
            execution.warn(&format!(
                "the code has gone on without step {step}, {site}, whose outcome is open: {:?} waits for an operator, and may have had its effect",
                child.name
            ));
            execution.state().record(Note::LeftOpen.before(step));
            // The code gets the result from the history, if it still wants it.
            let _ = execution.child_result(step).await;
        }
    }

    /// Returns `false` if the child ends without an operator.
    async fn gets_stuck(&self, child: &Name) -> bool {
        let Self { execution, number: step, site, .. } = *self;
        // The driver does not poll this during its own reads, which a read in here could therefore block.
        let mut check = JoinSet::new();
        let mut checks = 0;
        loop {
            if check.is_empty() {
                check.spawn(needs_operator(execution.runtime.clone(), child.clone()));
            }
            let next = execution.runtime.clock.after(backoff(checks).min(CHILD_CHECK_PAUSE_MAX));
            let wait = |_: &History| Condition::new(Status::Waiting, &site.to_string(), Some(next));
            execution.state().waits.remove(&step);
            tokio::select! {
                biased;
                ended = execution.wait(step, wait, |history| history.progress(step).result) => match ended {
                    Some(_) => return false,
                    None => checks += 1,
                },
                Some(Ok(true)) = check.join_next() => break,
            }
        }
        execution.state().waits.remove(&step);
        true
    }
}

/// Whether a workflow is stuck, or waits for a descendant that is. A workflow with unread messages may yet end by
/// itself.
async fn needs_operator(runtime: Arc<Runtime>, workflow: Name) -> bool {
    let mut unchecked = vec![workflow];
    while let Some(workflow) = unchecked.pop() {
        // A workflow whose history cannot be read has no time, and reads no messages.
        let query = sql!(
            "SELECT status FROM mobula_actor WHERE kind = $1 AND name = $2 AND (
                (status = 'stuck' AND wake_at IS NULL)
                OR NOT EXISTS (SELECT id FROM mobula_message WHERE kind = $1 AND name = $2 AND due_at IS NOT NULL))",
            &*workflow.kind,
            &*workflow.name,
        );
        let row = runtime.committer.read(query).await.pop();
        match row.and_then(|row| row.text(0).ok().map(Status::parse)) {
            Some(Status::Stuck) => return true,
            Some(Status::Waiting) => {
                // After an error, the next check tries again.
                let Ok((_, history)) = runtime.journal.history(&workflow).await else { continue };
                unchecked
                    .extend(history.steps.keys().filter_map(|step| history.running_child(*step)));
            }
            _ => {}
        }
    }
    false
}
