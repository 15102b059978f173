//! What a supervisor does when its children have ended too often.
//!
//! Most supervisors end, and leave the failure to their parent. The root of a tree on the cluster has no
//! parent, and holds the only checkpoints of its children. It reports the same end, but only pauses (S-10). So does
//! the supervisor of a single actor, unless its program has stated a limit.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use metrics::counter;
use mobula_actors::Exit;
use tokio::sync::Notify;

use crate::event::Event;
use crate::reports::Report;
use crate::spec::SupervisorSpec;
use crate::supervisor::{Msg, Supervisor};
use crate::tree::Tree;

/// What the handles of a tree know about the pauses of its root.
#[derive(Default)]
pub(crate) struct Pauses {
    is_paused: AtomicBool,
    /// A pause has been reported as an end since [`Tree::take_for_new_start`] was last called.
    was_reported: AtomicBool,
    begun: Notify,
}

impl Pauses {
    /// Waits until the root is paused, however short the pause is.
    pub(crate) async fn wait(&self) {
        let begun = self.begun.notified();
        if !self.is_paused.load(Ordering::SeqCst) {
            begun.await;
        }
        self.was_reported.store(true, Ordering::SeqCst);
    }

    fn begin(&self) {
        self.is_paused.store(true, Ordering::SeqCst);
        self.begun.notify_waiters();
    }
}

impl SupervisorSpec {
    /// Makes this root pause when it gives up, instead of ending. Internal: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    pub fn with_pauses(mut self) -> Self {
        self.has_pauses = true;
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn has_pauses(&self) -> bool {
        self.has_pauses
    }
}

impl Tree {
    /// Ends the pause of a root that has given up. Returns `false` if it is not paused. Internal: no promise
    /// of stability.
    #[doc(hidden)]
    pub async fn end_pause(&self) -> bool {
        self.ask(Msg::EndPause).await.unwrap_or(false)
    }

    /// Returns the id, the kind and the checkpoint of each child, once the root has ended after too many restarts.
    /// Internal: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    pub fn take_last_checkpoints(&self) -> Vec<(String, &'static str, Bytes)> {
        std::mem::take(&mut self.directory.last_checkpoints.lock())
    }

    /// Returns `true` once after [`wait`](Self::wait) has reported a pause, for a program that starts the
    /// tree again. Internal: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    pub fn take_for_new_start(&self) -> bool {
        self.pauses().was_reported.swap(false, Ordering::SeqCst)
    }
}

impl Supervisor {
    /// Reports that the supervisor gives up, for good or until the end of a `pause`.
    pub(crate) fn report_giving_up(&self, exit: &Exit, pause: Option<Duration>) {
        let (tree, supervisor) = (self.args.tree.as_deref(), self.args.own_path());
        let (max, period) = self.args.spec.intensity;
        let cause = self.last_failure.as_ref().map_or_else(String::new, |(id, actor, exit)| {
            format!("; its child {id:?} ({actor}) ended last: {exit}")
        });
        let next = pause.map_or_else(String::new, |pause| {
            format!("; it keeps their checkpoints, and tries again in {pause:.1?}")
        });
        tracing::error!(
            target: "mobula::supervision", tree, supervisor, max, ?period,
            "a supervisor gives up, and has stopped its children: {exit}{cause}{next}"
        );
        self.args.emit(|| Event::GaveUp { id: supervisor.into(), exit: exit.clone() });
    }

    /// Leaves the checkpoints of the children to the handles of the tree.
    pub(crate) fn leave_checkpoints(&self) {
        let last = self.entries.values().filter_map(|entry| {
            Some((entry.id.to_string(), entry.profile.kind, entry.watch.newest()?))
        });
        *self.args.directory.last_checkpoints.lock() = last.collect();
    }

    pub(crate) fn pause(&mut self, length: Duration) {
        self.report_giving_up(&Exit::MaxIntensity, Some(length));
        self.count_as_new_run();
        self.arm_timer(length, Report::PauseOver);
        self.args.directory.pauses.begin();
    }

    /// Returns `false` if the supervisor is not paused.
    pub(crate) fn end_pause(&mut self) -> bool {
        if !self.plan.is_paused() {
            return false;
        }
        self.args.directory.pauses.is_paused.store(false, Ordering::SeqCst);
        let decisions = self.plan.end_pause();
        self.execute(decisions);
        true
    }

    /// Alerts watch the runs of supervisors that end with this exit, so a pause counts as one.
    fn count_as_new_run(&self) {
        let Some(own) = self.engine.inspect(self.reports.supervisor()) else { return };
        let kind = ("kind", own.kind);
        counter!("mobula_actors_ended_total", &[kind, ("exit", "max_intensity")]).increment(1);
        counter!("mobula_actors_started_total", &[kind]).increment(1);
    }
}
