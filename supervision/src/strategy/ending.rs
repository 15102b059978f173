//! Ends without a restart, of a child or of the whole plan.

use mobula_actors::{Exit, Restart};

use super::{AutoShutdown, Child, ChildState, Decision, Key, Plan, Strategy};

impl Plan {
    /// Stops all children in reverse order, then gives up with `exit`. Only the first exit counts.
    pub fn end(&mut self, exit: Exit) -> Vec<Decision> {
        if self.ending.is_some() {
            return Vec::new();
        }
        self.ending = Some(exit);
        (self.group, self.pause) = (None, None);
        if self.strategy == Strategy::Dynamic {
            return self.stop_all();
        }
        let mut decisions = self.call_off_starts();
        decisions.extend(self.wind_down());
        decisions
    }

    /// Handles a run that ended by itself and is not restarted (S-6).
    pub(super) fn ended_for_good(&mut self, key: Key) -> Vec<Decision> {
        let child = self.children.get(&key);
        let significant = child.is_some_and(|child| child.rules.significant);
        let mut decisions = self.finish(key);
        let is_active =
            |child: &Child| child.rules.significant && child.state != ChildState::Stopped;
        let shuts_down = match self.auto_shutdown {
            AutoShutdown::Never => false,
            AutoShutdown::AnySignificant => significant,
            AutoShutdown::AllSignificant => significant && !self.children.values().any(is_active),
        };
        self.shuts_down |= shuts_down;
        if shuts_down && self.is_up {
            decisions.extend(self.end(Exit::Shutdown));
        }
        decisions
    }

    pub(super) fn finish(&mut self, key: Key) -> Vec<Decision> {
        let Some(child) = self.children.get_mut(&key) else { return Vec::new() };
        let was = std::mem::replace(&mut child.state, ChildState::Stopped);
        let mut decisions = vec![Decision::Release { child: key }];
        if child.rules.restart == Restart::Temporary || self.strategy == Strategy::Dynamic {
            self.children.remove(&key);
            decisions.push(Decision::Forget { child: key });
        }
        // While the plan is ending, the next child is stopped only after the one whose stop was
        // ordered.
        if self.ending.is_some() && was == ChildState::Stopping {
            decisions.extend(self.wind_down());
        }
        decisions.extend(self.advance(key));
        decisions
    }

    /// Stops all children at once. Those that are already stopping continue to do so (S-7).
    fn stop_all(&mut self) -> Vec<Decision> {
        self.children.retain(|child| child.state != ChildState::Stopped);
        for (_, child) in self.children.iter_mut() {
            child.state = ChildState::Stopping;
        }
        if self.children.is_empty() { self.wind_down() } else { vec![Decision::StopAll] }
    }

    /// Cancels all starts, in any order (S-4).
    fn call_off_starts(&mut self) -> Vec<Decision> {
        let starts = self.children.iter_mut().rev().filter(|(_, child)| child.is_starting());
        starts
            .map(|(key, child)| {
                let stop = child.ordered;
                child.state = if stop { ChildState::Stopping } else { ChildState::Stopped };
                if stop { Decision::Stop { child: key } } else { Decision::Release { child: key } }
            })
            .collect()
    }

    fn wind_down(&mut self) -> Vec<Decision> {
        if self.strategy == Strategy::Dynamic && !self.children.is_empty() {
            return Vec::new();
        }
        // Children that are being terminated individually are awaited as well.
        loop {
            let Some((key, last)) = self.children.iter_mut().next_back() else { break };
            match last.state {
                ChildState::Stopped => drop(self.children.remove(&key)),
                ChildState::Stopping => return Vec::new(),
                _ => {
                    last.state = ChildState::Stopping;
                    return vec![Decision::Stop { child: key }];
                }
            }
        }
        self.ending.clone().map(Decision::GiveUp).into_iter().collect()
    }
}
