//! Steps that wait until their workflow is given more budget.

use super::history::History;
use super::step::Step;
use crate::status::{Condition, Status};

impl Step<'_> {
    /// Returns once the budget has what the step reserves, unless the step is to fail without that.
    pub(super) async fn await_budget(&self) {
        let Some(shortage) = self.shortage(&self.execution.state().history) else { return };
        self.check_limits().await;
        let reason = |history: &History| {
            let shortage = self.shortage(history).unwrap_or_else(|| shortage.clone());
            let reason = format!("{}, for more budget: {shortage}", self.site);
            Condition::new(Status::Waiting, &reason, None)
        };
        let has_enough = |history: &History| self.shortage(history).is_none().then_some(());
        self.execution.wait(self.number, reason, has_enough).await;
    }

    /// Says what the budget lacks, if the step waits for that.
    pub(super) fn shortage(&self, history: &History) -> Option<String> {
        let waits = self.options.wait_for_budget && !self.is_cancelled(history);
        waits.then(|| history.afford(&self.options.reserve).err())?.map(|error| error.to_string())
    }
}
