//! The state of one child in the plan.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::id::{Epoch, NodeId};
use mobula_actors::{Exit, Restart};

use super::{Decision, Key};
use crate::backoff::Backoff;

/// The state of a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChildState {
    /// It has no run and is not restarted automatically.
    Stopped,
    /// It is being started on request.
    Starting,
    /// It is running.
    Running,
    /// It is being restarted, or waits for its restart.
    Restarting,
    /// Its run, or its start, is being ended.
    Stopping,
}

/// The restart rules of one child.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rules {
    /// When the child is restarted.
    pub restart: Restart,
    /// Whether the end of the child can end its supervisor.
    pub significant: bool,
    /// The restart delays after code faults; `None` for no delay.
    pub code: Option<Box<Backoff>>,
    /// The restart delays after infrastructure failures; `None` for no delay.
    pub infra: Option<Box<Backoff>>,
}

#[derive(Debug)]
pub(super) struct Child {
    /// Shared with siblings until a restart changes its back-off.
    pub(super) rules: Arc<Rules>,
    pub(super) state: ChildState,
    pub(super) epoch: Epoch,
    pub(super) restarts: u64,
    /// A start has been ordered and not reported yet.
    pub(super) ordered: bool,
    /// It is stopped by a group restart and started again with its group.
    pub(super) again: bool,
    /// The next run takes over the mailbox of the last one.
    keep: bool,
    /// The node on which the last run was lost.
    avoid: Option<Box<NodeId>>,
}

impl Child {
    pub(super) fn new(rules: Arc<Rules>) -> Self {
        Self {
            rules,
            state: ChildState::Stopped,
            epoch: Epoch::default(),
            restarts: 0,
            ordered: false,
            again: false,
            keep: false,
            avoid: None,
        }
    }

    pub(super) fn is_starting(&self) -> bool {
        matches!(self.state, ChildState::Starting | ChildState::Restarting)
    }

    /// Records how the end of a run affects the next one.
    pub(super) fn prepare_after(&mut self, exit: &Exit) {
        self.avoid = if let Exit::NodeDead(node) = exit { Some(Box::new(*node)) } else { None };
        // The mailbox is kept if only the capacity was missing.
        self.keep = !matches!(exit, Exit::NodeDead(_) | Exit::Fenced(_));
    }

    pub(super) fn wait_after(&mut self, exit: &Exit, now: Duration, chance: f64) -> Duration {
        let (lost, rules) = (exit.is_infrastructure(), Arc::make_mut(&mut self.rules));
        let backoff = if lost { &mut rules.infra } else { &mut rules.code };
        let backoff = backoff.as_mut();
        backoff.map_or(Duration::ZERO, |backoff| backoff.wait(now, chance))
    }

    /// Orders the next run.
    pub(super) fn order(&mut self, child: Key, after: Duration) -> Decision {
        self.epoch = self.epoch.next();
        self.ordered = true;
        let (keep, avoid) = (std::mem::take(&mut self.keep), self.avoid.take().map(|node| *node));
        Decision::Start { child, epoch: self.epoch, after, keep, avoid }
    }

    pub(super) fn order_again(&mut self, child: Key, after: Duration) -> Decision {
        self.state = ChildState::Restarting;
        self.restarts += 1;
        self.order(child, after)
    }
}

impl ChildState {
    /// Returns the name of the state.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Restarting => "restarting",
            Self::Stopping => "stopping",
        }
    }
}

impl fmt::Display for ChildState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
