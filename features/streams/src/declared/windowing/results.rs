//! Computes the results of windows, and retracts those that an event changes (WG-1).

use std::ops::Range;
use std::sync::Arc;

use super::GroupOf;
use crate::batch::{Event, Events, Stamp, hash};
use crate::declared::aggregation::Aggregation;
use crate::declared::shape::Shape;
use crate::error::catch_panic;
use crate::steps::keyed::StageName;
use crate::time::Millis;
use crate::windows::{Origin, Window};

/// Makes results and retractions of windows.
pub(super) struct Sender<A: Aggregation> {
    pub(super) name: StageName,
    pub(super) shape: Shape,
    pub(super) aggregation: Arc<A>,
    pub(super) outputs: Events<A::Out>,
}

/// The changes that one event makes to its group.
pub(super) struct Change<'a, A: Aggregation> {
    pub(super) sender: &'a mut Sender<A>,
    pub(super) group: &'a mut GroupOf<A>,
    pub(super) key: &'a str,
    pub(super) cause: &'a Stamp,
    /// Windows that end by this time are final (WG-2).
    pub(super) horizon: Millis,
    /// Whether a result that stands may be retracted.
    pub(super) may_retract: bool,
    /// The number of retractions so far.
    pub(super) retracted: usize,
    pub(super) timers: Vec<Millis>,
    pub(super) is_left_out: bool,
}

impl<A: Aggregation> Sender<A> {
    pub(super) fn results(
        &self,
        group: &GroupOf<A>,
        window: &Range<Millis>,
    ) -> Result<Vec<A::Out>, String> {
        let compute = || {
            let summary = group.summary(window, |all, pane| self.aggregation.merge_pane(all, pane));
            let Some(((key,), value)) = group.key.as_ref().zip(summary) else {
                return Ok(Vec::new());
            };
            self.aggregation.results(key, Window { start: window.start, end: window.end, value })
        };
        catch_panic(compute).flatten()
    }

    /// Returns what tells a window from all others of the stream.
    pub(super) fn source(&self, key: &str, window: &Range<Millis>) -> u64 {
        let numbers = [self.name.hash, window.start as u64, window.end as u64];
        hash(numbers.into_iter().flat_map(u64::to_le_bytes).chain(key.bytes()))
    }
}

impl<A: Aggregation> Change<'_, A> {
    pub(super) fn take_back(&mut self, origin: Origin) {
        for time in self.group.times_replaced_by(origin) {
            let Some(windows) = self.reopen(time) else { continue };
            self.group.remove_parts(time, origin);
            match self.sender.shape {
                // What is left of the session may be several.
                Shape::Sessions(gap) => {
                    let pieces = windows.into_iter().flat_map(|it| self.group.sessions_in(gap, it));
                    self.timers.extend(pieces.map(|piece| piece.end));
                }
                _ => self.timers.extend(windows.into_iter().map(|window| window.end)),
            }
        }
    }

    #[inline]
    pub(super) fn add(&mut self, time: Millis, origin: Option<Origin>, summary: A::Summary) {
        let shape = self.sender.shape;
        let is_in_time = time == self.cause.time
            && time >= self.horizon
            && self.group.sent.last_key_value().is_none_or(|(end, _)| *end <= time);
        if !is_in_time {
            let Some(windows) = self.reopen(time) else { return };
            self.timers.extend(windows.into_iter().map(|window| window.end));
        }
        let needs_timers = match origin {
            Some(origin) => self.group.add_part(time, origin, summary),
            None => self
                .group
                .add(shape, time, summary, |all, other| self.sender.aggregation.merge(all, other)),
        };
        if needs_timers {
            let ends = shape.windows_of(time).into_iter().map(|window| window.end);
            self.timers.extend(ends.filter(|end| *end > self.horizon));
        }
    }

    /// Retracts the windows that a change at a time touches (WG-1), and returns those that are not final. It
    /// returns `None` if the change must not be made.
    fn reopen(&mut self, time: Millis) -> Option<Vec<Range<Millis>>> {
        let shape = self.sender.shape;
        let mut windows = self.group.windows_touched_by(shape, time);
        let count = windows.len();
        windows.retain(|it| {
            it.end > self.horizon && (self.may_retract || !self.group.sent.contains_key(&it.end))
        });
        let is_taken = match shape {
            // An earlier time could belong to a session that has been dropped.
            Shape::Sessions(_) => {
                windows.len() == count
                    && (time >= self.horizon || windows.first().is_some_and(|it| it.start <= time))
            }
            _ => !windows.is_empty(),
        };
        self.is_left_out |= !is_taken || windows.len() < count;
        if !is_taken {
            return None;
        }
        windows.iter().for_each(|window| self.retract(window));
        Some(windows)
    }

    fn retract(&mut self, window: &Range<Millis>) {
        if self.group.sent.remove(&window.end).is_none() {
            return;
        }
        let origin = Origin::of_declared(self.sender.source(self.key, window), window.clone());
        // The same code has computed this before, so it fails only after a deploy that has broken it.
        let results =
            self.sender.results(self.group, window).inspect_err(|_| self.is_left_out = true);
        for value in results.unwrap_or_default() {
            let mut stamp = self.cause.output(self.retracted, self.sender.name.hash);
            stamp.follow_from(origin.retracted());
            self.sender.outputs.push_back(Event { stamp, value });
            self.retracted += 1;
        }
    }
}
