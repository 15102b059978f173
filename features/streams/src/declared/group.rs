//! What a declared window keeps for one key.
//!
//! Records are merged into *panes*. A result of an earlier window stays apart as a *part*, so that it can be taken
//! back. Windows are not stored, but computed from both, so sessions join and split by themselves.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::shape::Shape;
use crate::time::Millis;
use crate::windows::Origin;

#[derive(Serialize, Deserialize)]
pub(super) struct Group<K, S> {
    /// Without the tuple, a unit would be stored as if it were missing.
    pub(super) key: Option<(K,)>,
    /// They are in order, and do not overlap.
    panes: VecDeque<Pane<S>>,
    /// By their time and then by [`Origin::source`]. No entry is empty.
    parts: BTreeMap<Millis, BTreeMap<u64, Vec<(Origin, S)>>>,
    /// The start of each window whose result stands, by its end.
    pub(super) sent: BTreeMap<Millis, Millis>,
}

#[derive(Serialize, Deserialize)]
struct Pane<S>(Millis, Millis, S);

impl<K, S: Default> Group<K, S> {
    /// Adds the summary of a record, and returns whether its windows may lack their timers. A session that only
    /// grows has one, which moves on when it fires.
    #[inline]
    pub(super) fn add(
        &mut self,
        shape: Shape,
        time: Millis,
        summary: S,
        merge: impl Fn(&mut S, &S),
    ) -> bool {
        let Range { start, end } = match (shape, self.panes.back()) {
            // Finding a local day takes longer than all the rest.
            (Shape::Days(_), Some(Pane(start, end, _))) if (*start..*end).contains(&time) => {
                *start..*end
            }
            _ => shape.pane_of(time),
        };
        let index = self.panes.partition_point(|pane| pane.1 <= start);
        let count = self.panes.range(index..).take_while(|pane| pane.0 < end).count();
        if count == 0 {
            // Most keys never get a second pane.
            self.panes.reserve_exact(usize::from(self.panes.is_empty()));
            self.panes.insert(index, Pane(start, end, summary));
            return true;
        }
        for _ in 1..count {
            if let Some(Pane(_, later_end, later)) = self.panes.remove(index + 1) {
                self.panes[index].1 = later_end;
                merge(&mut self.panes[index].2, &later);
            }
        }
        let pane = &mut self.panes[index];
        (pane.0, pane.1) = (pane.0.min(start), pane.1.max(end));
        merge(&mut pane.2, &summary);
        false
    }

    /// Adds the summary of a result, and returns whether it is the first of its time.
    pub(super) fn add_part(&mut self, time: Millis, origin: Origin, summary: S) -> bool {
        let parts = self.parts.entry(time).or_default();
        let is_first = parts.is_empty();
        parts.entry(origin.source).or_default().push((origin, summary));
        is_first
    }

    /// Returns the times of the parts that a retraction or a revision replaces.
    pub(super) fn times_replaced_by(&self, origin: Origin) -> Vec<Millis> {
        let is_replaced = |parts: &Vec<(Origin, S)>| parts.iter().any(|it| origin.replaces(&it.0));
        // A revised session may end earlier or later than before, but a retraction has the time of its result.
        let last = if origin.is_retraction() { origin.end } else { Millis::MAX };
        let times = self.parts.range(origin.start..last);
        times
            .filter(|it| it.1.get(&origin.source).is_some_and(is_replaced))
            .map(|it| *it.0)
            .collect()
    }

    pub(super) fn remove_parts(&mut self, time: Millis, origin: Origin) {
        let Some(by_source) = self.parts.get_mut(&time) else { return };
        let parts = by_source.entry(origin.source).or_default();
        parts.retain(|(earlier, _)| !origin.replaces(earlier));
        if parts.is_empty() {
            by_source.remove(&origin.source);
        }
        if by_source.is_empty() {
            self.parts.remove(&time);
        }
    }

    /// Returns the windows that an event of this time changes, in their order.
    pub(super) fn windows_touched_by(&self, shape: Shape, time: Millis) -> Vec<Range<Millis>> {
        match shape {
            Shape::Sessions(gap) => self.sessions_in(gap, time..time + gap),
            _ => shape.windows_of(time),
        }
    }

    /// Returns the sessions that overlap a stretch of time, in their order.
    pub(super) fn sessions_in(&self, gap: Millis, stretch: Range<Millis>) -> Vec<Range<Millis>> {
        let (mut sessions, mut time) = (Vec::new(), stretch.start);
        while let Some(mut session) =
            self.first_span_ending_after(gap, time).filter(|it| it.start < stretch.end)
        {
            while let Some(start) = self.earlier_start(gap, session.start) {
                session.start = start;
            }
            while let Some(end) = self.later_end(gap, session.end) {
                session.end = end;
            }
            time = session.end;
            sessions.push(session);
        }
        sessions
    }

    /// Returns the summary of a window, unless it is empty. It is always merged in the same order, so a
    /// retraction has the very value of its result.
    pub(super) fn summary(&self, window: &Range<Millis>, merge: impl Fn(&mut S, &S)) -> Option<S> {
        let first = self.panes.partition_point(|pane| pane.0 < window.start);
        let panes = self.panes.range(first..).take_while(|pane| pane.0 < window.end);
        let parts = self.parts.range(window.clone()).flat_map(|(_, it)| it.values().flatten());
        let mut all = None;
        for summary in panes.map(|pane| &pane.2).chain(parts.map(|(_, summary)| summary)) {
            merge(all.get_or_insert_with(S::default), summary);
        }
        all
    }

    /// Returns all windows that have events, in the order of their ends.
    pub(super) fn windows(&self, shape: Shape) -> Vec<Range<Millis>> {
        if let Shape::Sessions(gap) = shape {
            return self.sessions_in(gap, Millis::MIN / 2..Millis::MAX);
        }
        let times = self.panes.iter().map(|pane| pane.0).chain(self.parts.keys().copied());
        let mut windows: Vec<_> = times.flat_map(|time| shape.windows_of(time)).collect();
        windows.sort_by_key(|window| window.end);
        windows.dedup();
        windows
    }

    /// Drops what only windows need that end by a time.
    pub(super) fn drop_until(&mut self, shape: Shape, horizon: Millis) {
        // A session that goes on keeps its beginning.
        let kept_from = match shape {
            Shape::Sessions(gap) => {
                self.sessions_in(gap, horizon..horizon + 1).pop().map(|it| it.start)
            }
            _ => None,
        };
        let is_over =
            |time| shape.last_end(time) <= horizon && kept_from.is_none_or(|start| time < start);
        while self.panes.pop_front_if(|pane| is_over(pane.0)).is_some() {}
        while let Some(parts) = self.parts.first_entry().filter(|it| is_over(*it.key())) {
            parts.remove();
        }
        while let Some(sent) = self.sent.first_entry().filter(|it| *it.key() <= horizon) {
            sent.remove();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.panes.is_empty() && self.parts.is_empty()
    }

    pub(super) fn panes_mut(&mut self) -> impl Iterator<Item = &mut S> {
        self.panes.iter_mut().map(|pane| &mut pane.2)
    }

    /// Returns the earliest pane or part that ends after a time, as a session of its own.
    fn first_span_ending_after(&self, gap: Millis, time: Millis) -> Option<Range<Millis>> {
        let pane = self.panes.get(self.panes.partition_point(|pane| pane.1 <= time));
        let part = self.parts.range(time - gap + 1..).next().map(|(time, _)| *time..time + gap);
        pane.map(|pane| pane.0..pane.1).into_iter().chain(part).min_by_key(|span| span.start)
    }

    /// Returns the start of a pane or a part that reaches across the start of a session.
    fn earlier_start(&self, gap: Millis, start: Millis) -> Option<Millis> {
        self.first_span_ending_after(gap, start).map(|span| span.start).filter(|it| *it < start)
    }

    /// Returns the end of a pane or a part that reaches across the end of a session.
    fn later_end(&self, gap: Millis, end: Millis) -> Option<Millis> {
        let pane = self.panes.partition_point(|pane| pane.0 < end).checked_sub(1);
        let part = self.parts.range(..end).next_back().map(|(time, _)| time + gap);
        pane.map(|index| self.panes[index].1).max(part).filter(|later| *later > end)
    }
}

impl<K, S> Default for Group<K, S> {
    fn default() -> Self {
        Self { key: None, panes: VecDeque::new(), parts: BTreeMap::new(), sent: BTreeMap::new() }
    }
}
