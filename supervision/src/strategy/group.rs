//! Restarts of several children after the end of one. Running children are stopped in reverse
//! order, then all are started in order, one after the other.
//!
//! Invariants:
//! - **SG-1** A group restart counts once, even if other children end while it stops them.
//! - **SG-2** A failed start within a group restart counts as another restart and begins a new
//!   group. Under `OneForAll` the children that have started are stopped again; under `RestForOne`
//!   they keep running.
//! - **SG-3** A child that is terminated during the restart leaves the group. One that was already
//!   stopped is started with the group, as in OTP.

use std::collections::BTreeSet;
use std::time::Duration;

use mobula_actors::{Exit, Restart};

use super::{ChildState, Decision, Key, Pause, Plan, Strategy};

#[derive(Debug, Default)]
pub(super) struct Group {
    to_stop: BTreeSet<Key>,
    to_start: BTreeSet<Key>,
    /// The child that is being stopped or started.
    current: Option<Key>,
    /// The delay before the first start.
    after: Duration,
}

impl Group {
    /// Removes a child from the group. If it is the current one, the group still waits for it.
    pub(super) fn leave(&mut self, key: Key) {
        self.to_stop.remove(&key);
        self.to_start.remove(&key);
    }

    fn first(&self) -> Option<Key> {
        let first = [self.to_stop.first(), self.to_start.first(), self.current.as_ref()];
        first.into_iter().flatten().min().copied()
    }
}

impl Plan {
    /// Restarts `cause` and the other children from `from` on.
    pub(super) fn restart_from(
        &mut self,
        from: Key,
        cause: Key,
        exit: &Exit,
        now: Duration,
        chance: f64,
    ) -> Vec<Decision> {
        let Some(child) = self.children.get_mut(&cause) else { return Vec::new() };
        // The unfinished work of a previous group becomes part of this one.
        let from = self.group.as_ref().and_then(Group::first).map_or(from, |first| first.min(from));
        child.prepare_after(exit);
        child.state = ChildState::Restarting;
        let after = child.wait_after(exit, now, chance);
        self.restart_group(from, after, |_| true)
    }

    /// Restarts the children from `from` on whose state `is_included`. The first start waits for `after`.
    pub(super) fn restart_group(
        &mut self,
        from: Key,
        after: Duration,
        is_included: fn(ChildState) -> bool,
    ) -> Vec<Decision> {
        let mut group = Group { after, ..Group::default() };
        let children = self.children.iter_mut_from(from);
        for (key, child) in children.filter(|(_, child)| is_included(child.state)) {
            let runs = child.state == ChildState::Running || child.ordered;
            match child.state {
                // A requested start continues on its own; a terminated child stays stopped.
                ChildState::Starting => continue,
                ChildState::Stopping if !child.again => continue,
                // It is still being stopped by a previous group.
                ChildState::Stopping => group.current = Some(key),
                ChildState::Running | ChildState::Restarting if runs => {
                    group.to_stop.insert(key);
                }
                _ => child.state = ChildState::Restarting,
            }
            group.to_start.insert(key);
        }
        self.group = Some(group);
        self.step_group_unless_waiting()
    }

    /// Continues the group, unless it is waiting for a child to stop.
    pub(super) fn step_group_unless_waiting(&mut self) -> Vec<Decision> {
        let waits = self.group.as_ref().is_some_and(|group| group.current.is_some());
        if waits { Vec::new() } else { self.step_group() }
    }

    /// Whether the group is going to stop this child later.
    pub(super) fn is_about_to_stop(&self, key: Key) -> bool {
        self.group.as_ref().is_some_and(|group| group.to_stop.contains(&key))
    }

    /// Handles a child that ended before the group stopped it (SG-1).
    pub(super) fn stopped_early(&mut self, key: Key, exit: &Exit) -> Vec<Decision> {
        let Some(child) = self.children.get_mut(&key) else { return Vec::new() };
        child.again = child.rules.restart != Restart::Temporary;
        self.stopped(key, exit)
    }

    /// Handles the end of a child that was asked to stop.
    pub(super) fn stopped(&mut self, key: Key, exit: &Exit) -> Vec<Decision> {
        let child = self.children.get_mut(&key);
        let Some(child) = child.filter(|child| child.again && self.ending.is_none()) else {
            return self.finish(key);
        };
        child.again = false;
        child.prepare_after(exit);
        child.state = ChildState::Restarting;
        self.advance(key)
    }

    /// Continues the group if it was waiting for this child.
    pub(super) fn advance(&mut self, key: Key) -> Vec<Decision> {
        match &mut self.group {
            Some(group) if group.current == Some(key) => {
                group.current = None;
                self.step_group()
            }
            _ => Vec::new(),
        }
    }

    fn step_group(&mut self) -> Vec<Decision> {
        let Some(group) = &mut self.group else { return Vec::new() };
        while let Some(key) = group.to_stop.pop_last() {
            let Some(child) = self.children.get_mut(&key) else { continue };
            if child.state == ChildState::Running || child.ordered {
                child.state = ChildState::Stopping;
                child.again = child.rules.restart != Restart::Temporary;
                group.current = Some(key);
                return vec![Decision::Stop { child: key }];
            }
        }
        match self.pause {
            Some(Pause::Due(length)) => {
                self.pause = Some(Pause::Begun);
                return vec![Decision::Pause(length)];
            }
            Some(Pause::Begun) => return Vec::new(),
            None => {}
        }
        let mut starts = Vec::new();
        while let Some(key) = group.to_start.pop_first() {
            let Some(child) = self.children.get_mut(&key) else { continue };
            if child.state == ChildState::Restarting && !child.ordered {
                starts.push(child.order_again(key, std::mem::take(&mut group.after)));
                // Independent children form a group only for a pause, and must not hold each other up.
                if self.strategy != Strategy::OneForOne {
                    group.current = Some(key);
                    return starts;
                }
            }
        }
        self.group = None;
        starts
    }
}
