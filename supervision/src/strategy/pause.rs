//! A plan that pauses where another would end: it stops its children, and later starts them again (S-10).

use std::time::Duration;

use mobula_actors::Exit;

use super::{ChildState, Decision, Key, Plan};
use crate::backoff::Backoff;

/// The first pause of a tree on the cluster, or of a supervised actor, that has given up. It doubles each time.
pub const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest such pause.
pub const PAUSE_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pause {
    /// The children are being stopped, and a pause of this length follows.
    Due(Duration),
    Begun,
}

impl Plan {
    /// Makes the plan pause after too many restarts, instead of ending.
    pub(crate) fn allow_pauses(&mut self) {
        self.pauses = Some(Backoff::new(PAUSE_MIN, PAUSE_MAX));
    }

    /// Whether the plan pauses after too many restarts, and has not been asked to end.
    pub(crate) fn goes_on_after_failures(&self) -> bool {
        self.pauses.is_some() && !self.is_ending()
    }

    /// Whether the plan has stopped its children, and waits for [`end_pause`](Self::end_pause).
    pub(crate) fn is_paused(&self) -> bool {
        self.pause == Some(Pause::Begun)
    }

    /// Whether the children that the plan stops now are going to continue after a pause.
    pub(crate) fn is_pausing(&self) -> bool {
        self.pause.is_some()
    }

    /// Starts the children of a paused plan, with a fresh budget of restarts.
    pub(crate) fn end_pause(&mut self) -> Vec<Decision> {
        if !self.is_paused() {
            return Vec::new();
        }
        self.pause = None;
        self.intensity.clear();
        self.infra_budget.clear();
        self.step_group_unless_waiting()
    }

    /// Stops all children for a pause. Returns `None` if the plan has to end instead, which includes the
    /// first start of a tree: that has nothing to keep, and its caller waits for the error.
    pub(super) fn begin_pause(
        &mut self,
        cause: Key,
        exit: &Exit,
        now: Duration,
        chance: f64,
    ) -> Option<Vec<Decision>> {
        let pauses = self.pauses.as_mut().filter(|_| self.is_up || self.is_resumed)?;
        let child = self.children.get_mut(&cause)?;
        child.prepare_after(exit);
        child.state = ChildState::Restarting;
        self.pause.get_or_insert_with(|| Pause::Due(pauses.wait(now, chance)));
        Some(self.restart_group(Key(0), Duration::ZERO, |state| state != ChildState::Stopped))
    }
}
