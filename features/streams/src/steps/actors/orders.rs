//! Carries out what a handler has ordered, except for what it would not have ordered if all events were in time.

use std::collections::BTreeSet;

use super::KeyedActors;
use super::call::Call;
use super::state::{Live, decode, stored};
use crate::actor::{Order, StreamActor, StreamContext};
use crate::error::catch_panic;
use crate::limits::TIMERS_AFTER_END_MAX;
use crate::steps::table::{Hiding, Occasion, State, Touched};
use crate::steps::{Doubt, Scope};
use crate::time::Millis;
use crate::windows::{Findings, Survey, survey};

impl<A: StreamActor> KeyedActors<A> {
    pub(super) fn obey(
        &mut self,
        call: &Call<'_>,
        findings: &Findings,
        hiding: Option<Hiding>,
        scope: &mut Scope,
    ) {
        self.revise_orders(call, findings, scope);
        if !findings.final_ends.is_empty() {
            self.leave_final_windows_alone(&findings.final_ends, hiding);
        }
        let mut orders = std::mem::take(&mut self.ctx.orders);
        for order in orders.drain(..) {
            match order {
                Order::WakeAt(time) if time <= call.stamp.time => {
                    self.overdue.insert((self.ctx.key.clone(), time), call.root.clone());
                }
                Order::CancelWake(time) if time <= call.stamp.time => {
                    self.overdue.remove(&(self.ctx.key.clone(), time));
                }
                // In time, this would have happened before the events that have set the key's timers.
                Order::Forget if call.is_overdue() && self.has_timers() => {}
                Order::Forget => {
                    self.forget(findings);
                    break;
                }
                order => self.table.apply(&self.ctx.key, order),
            }
        }
        self.ctx.orders = orders;
    }

    fn revise_orders(&mut self, call: &Call<'_>, findings: &Findings, scope: &mut Scope) {
        if call.is_timer() && findings.has_later_window {
            self.ctx.orders.retain(|order| *order != Order::Forget);
        }
        if call.is_late() && self.ctx.orders.iter().any(|it| matches!(it, Order::CancelWake(_))) {
            self.spare_timers_of_windows();
        }
        // A handler that sets no timers closes its windows by itself.
        if self.ctx.orders.iter().all(|order| order.timer().is_none()) {
            return;
        }
        self.ctx.orders.splice(0..0, findings.reopened.iter().copied().map(Order::WakeAt));
        if call.is_timer() && call.stamp.time > self.tick.watermark && !self.timers_end() {
            self.ctx.orders.retain(|order| order.timer().is_none());
            self.name.doubt(Doubt::EndlessTimers, 1, scope);
        }
    }

    /// A handler that cancels its previous timer does not expect an earlier event. That timer stays if it is
    /// at the end of an open window, or would be moved to before one (AT-3).
    fn spare_timers_of_windows(&mut self) {
        let ends = self.survey().open_ends;
        let latest = self.ctx.orders.iter().filter_map(Order::timer).max().unwrap_or(Millis::MAX);
        let is_needed = |time| ends.iter().any(|&end| end == time || (latest < end && end < time));
        self.ctx
            .orders
            .retain(|order| !matches!(order, Order::CancelWake(time) if is_needed(*time)));
    }

    /// Drops the timers of these windows, since a `wake` may count on finding one. A key that was hidden stays
    /// so if no `wake` is left that could forget it again (AT-4).
    fn leave_final_windows_alone(&mut self, final_ends: &[Millis], hiding: Option<Hiding>) {
        let (open_ends, orders) = (self.survey().open_ends, &mut self.ctx.orders);
        let is_of_use =
            |time| !final_ends.contains(&time) || open_ends.iter().any(|&end| end <= time);
        orders.retain(|order| order.timer().is_none_or(is_of_use));
        if let Some(hiding) = hiding
            && open_ends.is_empty()
            && orders.iter().all(|order| order.timer().is_none())
        {
            orders.clear();
            self.table.hide_again(&self.ctx.key, hiding);
        }
    }

    /// Returns what the windows of the current key hold.
    fn survey(&mut self) -> Survey {
        let State::Live(live) = self.table.touch(&self.ctx.key, Occasion::Timer).state else {
            return Survey::default();
        };
        // The next checkpoint reports a state that cannot be stored.
        survey(|| _ = stored(&live.actor))
    }

    fn has_timers(&self) -> bool {
        let key = &self.ctx.key;
        self.overdue.range((key.clone(), Millis::MIN)..=(key.clone(), Millis::MAX)).next().is_some()
            || !self.table.timers_of(key).is_empty()
    }

    /// Deletes the current key. If it has had windows, it stays hidden, so that none is begun again and sent in
    /// part. It keeps its state for late events only if it has just closed a window.
    pub(super) fn forget(&mut self, findings: &Findings) {
        let Survey { last_end, open_tumbling, .. } = self.survey();
        let (key, time) = (&self.ctx.key, self.ctx.time);
        let all = (key.clone(), Millis::MIN)..=(key.clone(), Millis::MAX);
        self.overdue.extract_if(all, |_, _| true).for_each(drop);
        open_tumbling.into_iter().for_each(|window| self.table.cut_windows(key, window));
        if findings.closed.is_some() {
            return self.table.hide(key, time, findings.gap);
        }
        let Touched { state, lost_until, .. } = self.table.touch(key, Occasion::Timer);
        let Some(lost_until) = last_end.map(|end| end.min(time)).max(lost_until) else {
            return self.table.apply(key, Order::Forget);
        };
        *state = State::Live(Live::new());
        self.table.lose_windows(key, lost_until);
        self.table.hide(key, lost_until, 0);
    }

    /// Tries the timers of the current key on a copy of its state, to see whether they come to an end (AT-2).
    fn timers_end(&mut self) -> bool {
        let Self { table, ctx, endings, .. } = self;
        *endings.entry(ctx.key.clone()).or_insert_with(|| {
            let timers = table.timers_of(&ctx.key);
            let State::Live(live) = table.touch(&ctx.key, Occasion::Timer).state else {
                return false;
            };
            let copy = stored(&live.actor).and_then(|bytes| decode(&bytes, &ctx.key));
            let ends = copy.and_then(|actor| catch_panic(|| rehearse::<A>(actor, timers, ctx)));
            // What the windows of the copy have found is of no interest.
            Findings::take();
            ends.unwrap_or(false)
        })
    }
}

/// Fires the timers of an actor without any effect, and returns whether none is left in the end.
fn rehearse<A: StreamActor>(
    mut actor: A,
    mut timers: BTreeSet<Millis>,
    real: &StreamContext<A>,
) -> bool {
    let mut ctx = StreamContext::new(real.key.clone());
    ctx.orders.clone_from(&real.orders);
    for _ in 0..=TIMERS_AFTER_END_MAX + timers.len() {
        for order in ctx.orders.drain(..) {
            match order {
                Order::WakeAt(time) => timers.insert(time),
                Order::CancelWake(time) => timers.remove(&time),
                Order::Forget => return true,
            };
        }
        let Some(time) = timers.pop_first() else { return true };
        ctx.begin(time, true);
        if actor.wake(&mut ctx).is_err() {
            ctx.orders.clear();
        }
    }
    false
}
