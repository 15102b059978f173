//! The open windows of one field, and the closed ones that late events can still revise.
//! `python/mobula/_streams/closing.py` does the same.
//!
//! - **PN-1** A value counts in the window of its time, or in none.
//! - **PN-2** A value that follows from the result of another window is kept apart for a while, so that a
//!   revision of that result replaces it.
//! - **PN-3** An overdue timer closes all `Tumbling` windows with its end again, also those that have not
//!   changed, so that a result which is made of several is whole.
//! - **PN-4** In a stage that sends its windows once, the windows that a handler has sent without looking at the
//!   revision take no further value. They are dropped as if their lateness had passed, so a restart changes
//!   nothing.
//! - **PN-5** A window that may lack a part is closed without a result.

mod stored;

use std::collections::VecDeque;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::setting::{Findings, Origin, Seal, Setting};
use super::{Merge, Window, survey};
use crate::batch::hash;
use crate::time::Millis;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Panes<V> {
    content: Content<V>,
    /// The key has had events up to this time while its code lacked this field.
    missed_until: Option<Millis>,
    /// What the last handler that has called `close` has decided, until that is part of the content (PN-4).
    seal: Option<(Shape, Seal)>,
}

/// How a time is assigned to a window.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Shape {
    Tumbling(Millis),
    Session(Millis),
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
struct Content<V> {
    /// The end of the last window that was dropped. No earlier time can count any more.
    horizon: Option<Millis>,
    /// They are in order, and do not overlap.
    panes: Vec<Pane<V>>,
    /// The time, the origin and the value of each (PN-2).
    parts: VecDeque<(Millis, Origin, V)>,
    /// Results up to this end may have become part of their panes.
    settled: Option<Millis>,
    /// Tells this field from the others of its key, once a timer has closed a window of it.
    id: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Pane<V> {
    start: Millis,
    end: Millis,
    value: V,
    /// How often it has been closed.
    results: u32,
    is_open: bool,
}

impl<V: Default> Default for Panes<V> {
    fn default() -> Self {
        Self { content: Content::default(), missed_until: survey::missed_until(), seal: None }
    }
}

impl<V: Merge> Panes<V> {
    /// Returns the end of the window of the time, also if the value is left out.
    pub(super) fn add(&mut self, shape: Shape, time: Millis, value: V) -> Millis {
        self.drop_sealed();
        let (content, setting) = (&mut self.content, Setting::current());
        let index = content.panes.partition_point(|pane| pane.end <= time);
        let span = content.span_for(shape, time, index);
        if !content.takes(shape, time, &span, index, &setting) {
            Findings::leave_out();
            if setting.sends_once && setting.allows(span.end) {
                Findings::note(|findings| findings.final_ends.push(span.end));
            }
            return span.end;
        }
        let pane = content.cover(span, index);
        let end = pane.end;
        match setting.origin {
            None => pane.value.merge(&value),
            Some(origin) => {
                let is_related =
                    |other: &Origin| origin.replaces(other) || origin.call == other.call;
                if origin.revision > 0
                    && self.missed_until.max(setting.missed_until) < Some(origin.start)
                    && !content.parts.iter().any(|(_, other, _)| is_related(other))
                {
                    Findings::note(|findings| findings.unmatched = Some(origin.start));
                }
                content.add_part(shape, (time, origin, value), &setting)
            }
        }
        end
    }

    pub(super) fn close(&mut self, shape: Shape, now: Millis) -> Option<Window<V>> {
        self.drop_sealed();
        let (content, setting) = (&mut self.content, Setting::current());
        if setting.sends_once {
            Findings::note(|it| self.seal = Some((shape, it.seal.get_or_insert_default().clone())));
        }
        if let Shape::Session(gap) = shape {
            Findings::note(|findings| findings.gap = findings.gap.max(gap));
        }
        let missed_until = self.missed_until.max(setting.missed_until);
        let is_partial = |pane: &Pane<V>| shape.may_lack_a_part(pane, missed_until, &setting);
        content.withhold(now, is_partial);
        let due = content
            .panes
            .iter()
            .position(|it| it.is_open)
            .filter(|it| content.panes[*it].end <= now);
        let sibling = || content.sibling(shape, now, &setting);
        let index = due.or_else(sibling).filter(|it| !is_partial(&content.panes[*it]))?;
        let pane = &mut content.panes[index];
        let (start, end, revision, mut value) = (pane.start, pane.end, pane.results, V::default());
        (pane.is_open, pane.results) = (false, revision.saturating_add(1));
        value.merge(&pane.value);
        let parts = content.parts.iter().filter(|(time, ..)| (start..end).contains(time));
        parts.for_each(|(.., part)| value.merge(part));
        Findings::note(|findings| {
            if content.id == 0 && setting.call != 0 {
                content.id = mix([setting.call, findings.closings.len() as u64]);
            }
            let source = match shape {
                Shape::Tumbling(_) => mix([start as u64, end as u64]),
                Shape::Session(_) => content.id,
            };
            findings.has_later_window |= content.panes.iter().any(|it| it.is_open && it.end > now);
            findings.add_closing(
                content.id,
                Origin { source, start, end, revision, call: setting.call },
            );
        });
        content.drop_old(now);
        Some(Window { start, end, value })
    }

    pub(super) fn end(&self) -> Option<Millis> {
        self.open().next().map(|window| window.end)
    }

    /// Drops the windows that are final (PN-4), which a restored state may still have too.
    fn drop_sealed(&mut self) {
        self.content.horizon = self.horizon();
        self.seal.take_if(|(_, seal)| seal.get().is_some());
        let Content { horizon, panes, parts, settled, .. } = &mut self.content;
        if panes.first().is_some_and(|pane| Some(pane.end) <= *horizon) {
            panes.retain(|pane| Some(pane.end) > *horizon);
            let dropped = parts.iter().filter(|(time, ..)| Some(*time) < *horizon);
            *settled = dropped.map(|(_, origin, _)| origin.end).max().max(*settled);
            parts.retain(|(time, ..)| Some(*time) >= *horizon);
        }
    }
}

impl Shape {
    /// Whether some events of a window may have gone to no state, or to one that is lost (PN-5).
    fn may_lack_a_part<V>(
        self,
        pane: &Pane<V>,
        missed_until: Option<Millis>,
        setting: &Setting,
    ) -> bool {
        let latest_partial_start = match self {
            Self::Tumbling(_) => missed_until.max(setting.cut_at),
            Self::Session(gap) => missed_until.map(|time| time.saturating_add(gap - 1)),
        };
        Some(pane.start) <= latest_partial_start || Some(pane.end) <= setting.lost_until
    }
}

impl<V> Panes<V> {
    pub(super) fn open(&self) -> impl Iterator<Item = Range<Millis>> {
        self.content.panes.iter().filter(|pane| pane.is_open).map(|pane| pane.start..pane.end)
    }

    /// Returns the time before which no value can count any more.
    fn horizon(&self) -> Option<Millis> {
        let Content { horizon, panes, .. } = &self.content;
        let Some((shape, until)) = self.seal.as_ref().and_then(|it| Some((it.0, *it.1.get()?)))
        else {
            return *horizon;
        };
        let closed = panes.iter().take_while(|pane| !pane.is_open && pane.end <= until).count();
        // A window that was empty is final too, since the result that was sent may be made of several fields.
        let empty = match shape {
            Shape::Tumbling(span) => Some(until.saturating_sub(until.rem_euclid(span))),
            Shape::Session(_) => None,
        };
        let empty = empty.filter(|end| panes.get(closed).is_none_or(|next| *end <= next.start));
        panes[..closed].last().map(|pane| pane.end).max(empty).max(*horizon)
    }
}

impl<V: Merge> Content<V> {
    /// Returns the span that the window of a time has once the time is in it. The panes before `index` are
    /// over at that time.
    fn span_for(&self, shape: Shape, time: Millis, index: usize) -> Range<Millis> {
        match (shape, self.panes.get(index)) {
            (Shape::Tumbling(_), Some(pane)) if pane.start <= time => pane.start..pane.end,
            (Shape::Tumbling(span), next) => {
                // After a deploy that changes the span, a window has what its neighbours leave.
                let start = time.saturating_sub(time.rem_euclid(span));
                let previous = self.panes[..index].last().map(|pane| pane.end).or(self.horizon);
                let end = start.saturating_add(span).min(next.map_or(Millis::MAX, |it| it.start));
                start.max(previous.unwrap_or(start))..end
            }
            (Shape::Session(gap), _) => {
                let own = time..time.saturating_add(gap);
                let joined = self.panes[index..].iter().take_while(|pane| pane.start < own.end);
                joined.fold(own.clone(), |all, it| all.start.min(it.start)..all.end.max(it.end))
            }
        }
    }

    /// Closes the windows that are due but partial (PN-5).
    fn withhold(&mut self, now: Millis, is_partial: impl Fn(&Pane<V>) -> bool) {
        let mut count = 0;
        for pane in self.panes.iter_mut().filter(|it| it.is_open && it.end <= now && is_partial(it))
        {
            pane.is_open = false;
            count += 1;
        }
        if count > 0 {
            Findings::note(|findings| findings.withheld += count);
            self.drop_old(now);
        }
    }

    /// Returns the closed pane that an overdue timer closes again (PN-3).
    fn sibling(&self, shape: Shape, now: Millis, setting: &Setting) -> Option<usize> {
        let mut is_due = false;
        Findings::note(|findings| is_due = !findings.closings.contains(&(self.id, now)));
        is_due &= setting.is_overdue && setting.allows(now) && matches!(shape, Shape::Tumbling(_));
        self.panes.iter().rposition(|pane| pane.end == now).filter(|_| is_due)
    }

    fn takes(
        &self,
        shape: Shape,
        time: Millis,
        span: &Range<Millis>,
        index: usize,
        setting: &Setting,
    ) -> bool {
        let is_settled = |origin: Origin| {
            origin.revision > 0
                && self.settled > Some(origin.start)
                && !self.parts.iter().any(|(_, earlier, _)| origin.replaces(earlier))
        };
        if self.horizon.max(setting.lost_until) > Some(time)
            || setting.origin.is_some_and(is_settled)
        {
            return false;
        }
        let pane = self.panes.get(index).filter(|pane| pane.start < span.end);
        // A state that has no earlier time may have followed another one, which had a part of this window.
        let is_whole = || match shape {
            _ if index > 0 || self.horizon.is_some() || pane.is_some_and(|it| it.start <= time) => {
                true
            }
            Shape::Tumbling(_) => {
                setting.late_at < Some(span.end) || !setting.may_have_lost(span.start)
            }
            Shape::Session(gap) => {
                setting.allows(time.saturating_add(gap))
                    && !setting.may_have_lost(time.saturating_sub(gap))
            }
        };
        (pane.is_some_and(|pane| pane.is_open) || setting.allows(span.end)) && is_whole()
    }

    /// Returns an open pane with this span, which takes the place of all those that it overlaps.
    fn cover(&mut self, Range { start, end }: Range<Millis>, index: usize) -> &mut Pane<V> {
        let count = self.panes[index..].iter().take_while(|pane| pane.start < end).count();
        if count == 0 {
            let pane = Pane { start, end, value: V::default(), results: 0, is_open: true };
            self.panes.insert(index, pane);
        }
        for _ in 1..count {
            let (later, pane) = (self.panes.remove(index + 1), &mut self.panes[index]);
            pane.value.merge(&later.value);
            pane.results = pane.results.max(later.results);
        }
        let pane = &mut self.panes[index];
        (pane.start, pane.end) = (start, end);
        pane.reopen();
        pane
    }

    fn add_part(
        &mut self,
        shape: Shape,
        (time, origin, value): (Millis, Origin, V),
        setting: &Setting,
    ) {
        Findings::note(|findings| findings.has_seen_revision = true);
        let Self { panes, parts, .. } = self;
        let mut place = None;
        for index in (0..parts.len()).rev().filter(|_| origin.revision > 0) {
            if origin.replaces(&parts[index].1) {
                // The earlier result of a session has another time, which may be in another window.
                pane_at(panes, parts[index].0).into_iter().for_each(Pane::reopen);
                if parts[index].0 != time && matches!(shape, Shape::Session(_)) {
                    Findings::note(|findings| findings.has_moved_in_session = true);
                }
                parts.remove(index);
                place = Some(index);
            }
        }
        parts.insert(place.unwrap_or(parts.len()), (time, origin, value));
        let now = setting.late_at.unwrap_or(origin.end);
        while let Some((_, oldest, _)) = self.parts.front()
            && (self.parts.len() > setting.lateness.results
                || now.saturating_sub(oldest.end) >= setting.lateness.span)
            && let Some((time, oldest, value)) = self.parts.pop_front()
        {
            self.settled = self.settled.max(Some(oldest.end));
            pane_at(&mut self.panes, time).into_iter().for_each(|pane| pane.value.merge(&value));
        }
    }

    /// Drops the closed windows that can no longer be revised.
    fn drop_old(&mut self, now: Millis) {
        let lateness = Setting::current().lateness;
        let closed = self.panes.iter().take_while(|pane| !pane.is_open).count();
        let expired = self.panes[..closed]
            .partition_point(|pane| now.saturating_sub(pane.end) >= lateness.span);
        let count = expired.max(closed.saturating_sub(lateness.windows));
        if let Some(last) = self.panes.drain(..count).next_back() {
            self.horizon = Some(last.end);
            self.parts.retain(|(time, ..)| *time >= last.end);
        }
    }
}

impl<V> Pane<V> {
    fn reopen(&mut self) {
        if !std::mem::replace(&mut self.is_open, true) {
            Findings::note(|findings| findings.reopened.push(self.end));
        }
    }
}

fn mix(numbers: [u64; 2]) -> u64 {
    hash(numbers.into_iter().flat_map(u64::to_le_bytes))
}

fn pane_at<V>(panes: &mut [Pane<V>], time: Millis) -> Option<&mut Pane<V>> {
    panes.get_mut(panes.partition_point(|pane| pane.end <= time))
}
