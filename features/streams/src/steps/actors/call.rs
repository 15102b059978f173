//! One call of a handler.
//!
//! If it returns an error, its event is set aside, and nothing of what it has done remains. If it panics, the
//! attempt ends.

use std::ops::Range;

use mobula_actors::Fault;

use super::KeyedActors;
use super::state::{Live, stored};
use super::undo::LoggedCall;
use crate::actor::{StreamActor, StreamContext};
use crate::batch::{Event, Place, Stamp};
use crate::error::{Halt, catch_panic};
use crate::steps::scope::SKIPPED;
use crate::steps::table::{Hiding, Occasion, State, Touched};
use crate::steps::{Doubt, Remark, Scope};
use crate::time::Millis;
use crate::windows::{Findings, Setting};

const NOT_REPEATABLE: &str = "to undo that, its earlier calls were repeated, which must depend only on the state and the event, but one has failed";

pub(super) struct Call<'a> {
    pub(super) stamp: &'a Stamp,
    /// The event or timer from which the overdue timers of this call get their stamps.
    pub(super) root: &'a Stamp,
    pub(super) occasion: Occasion,
    /// From [`text_if_unrecorded`](crate::steps::scope::text_if_unrecorded).
    pub(super) text: &'a str,
    /// Where the log of calls has the event.
    pub(super) logged: Option<Range<usize>>,
}

impl<A: StreamActor> KeyedActors<A> {
    /// Runs a handler of the actor whose key is in the context.
    #[inline]
    pub(super) fn call(
        &mut self,
        call: &Call<'_>,
        scope: &mut Scope,
        handler: impl FnOnce(&mut A, &mut StreamContext<A>) -> Result<(), Fault>,
    ) -> Result<(), Halt> {
        let (Self { table, ctx, tick, name, log, has_dropped_field, .. }, stamp) =
            (&mut *self, call.stamp);
        let is_checked = scope.repairs.checks(A::KIND, &ctx.key, tick.number);
        let hiding = match call.occasion {
            Occasion::Event { now, time } if time < now => table.hiding(&ctx.key, now, time),
            _ => None,
        };
        let Touched { state, previous_event, lost_until, cut_at } =
            table.touch(&ctx.key, call.occasion);
        let is_new = matches!(state, State::New);
        if scope.is_skipped(stamp, Place::Handler) {
            self.give_up(call, SKIPPED.into(), (is_new, hiding), scope);
            return Ok(());
        }
        let live = match Live::of(state, &ctx.key, previous_event) {
            Ok(live) => live,
            Err(why) if is_checked => {
                scope.set_aside(stamp, call.text.to_owned(), why);
                return Ok(());
            }
            Err(why) => return Err(Halt::of_key(A::KIND, &ctx.key, why)),
        };
        if let Some(unknown) = &mut live.unknown {
            unknown.missed_until = Some(stamp.time - Millis::from(call.is_timer()));
            if let Some(field) = unknown.dropped.take()
                && !std::mem::replace(has_dropped_field, true)
            {
                (scope.tell)(dropped_field(A::KIND, &field));
            }
        }
        scope.watch.enter(stamp);
        ctx.begin(stamp.own_time(), call.is_timer());
        let is_usual = stamp.is_plain() && lost_until.is_none();
        let setting =
            (!is_usual).then(|| Box::new(call.setting(lost_until, cut_at, name.next_call())));
        let entered = setting.as_ref().map(|setting| setting.enter());
        let handled = catch_panic(|| handler(&mut live.actor, ctx));
        let findings = Findings::take();
        drop(entered);
        let refusal = match handled.map_err(|panic| crashed(A::KIND, &ctx.key, stamp, &panic))? {
            Err(fault) => Some(format!("has refused it: {fault}")),
            Ok(()) if is_checked => {
                stored(&live.actor).err().map(|why| format!("could not be stored after it: {why}"))
            }
            Ok(()) => None,
        };
        if let Some(refusal) = refusal {
            if !scope.logs_calls {
                scope.needs_log = true;
                return Err(Halt::Transient(refusal));
            }
            log.undo(live, &ctx.key).map_err(|why| {
                crashed(A::KIND, &ctx.key, stamp, &format!("{refusal}; {NOT_REPEATABLE}: {why}"))
            })?;
            let reason = format!("{} {:?} {refusal}", A::KIND, ctx.key);
            self.give_up(call, reason, (is_new, hiding), scope);
            return Ok(());
        }
        if scope.logs_calls {
            let (previous, event) = (live.last_call, call.logged.clone());
            live.last_call =
                Some(log.add_call(LoggedCall { previous, time: ctx.time, event, setting }));
        }
        if is_usual && findings.is_none() && ctx.orders.is_empty() {
            self.pass_on(stamp);
        } else {
            let findings = findings.map_or_default(|findings| *findings);
            let is_overtaken = !is_new && previous_event > stamp.own_time();
            self.note_doubts(call, &findings, is_overtaken, scope);
            self.conclude(call, &findings, hiding, scope);
        }
        Ok(())
    }

    /// Passes on what a handler has emitted.
    #[inline]
    fn pass_on(&mut self, cause: &Stamp) {
        let Self { ctx, outputs, name, .. } = self;
        let first = outputs.len();
        let event = |(index, value)| Event { stamp: cause.output(index, name.hash), value };
        outputs.extend(ctx.outputs.drain(..).enumerate().map(event));
        for (index, window) in &ctx.results {
            name.mark_result(&mut outputs[first + index].stamp, &ctx.key, *window);
        }
    }

    /// `is_overtaken` says whether the key has had a later event.
    #[inline(never)]
    fn note_doubts(
        &self,
        call: &Call<'_>,
        findings: &Findings,
        is_overtaken: bool,
        scope: &mut Scope,
    ) {
        let origin = call.stamp.origin();
        let is_revision = origin.is_some_and(|origin| origin.revision > 0);
        let is_final = scope.sends_once[self.name.number] && !findings.has_asked_for_revision;
        let has_revised = call.is_timer() && findings.closed.is_some_and(|it| it.revision > 0);
        let emits_unaware =
            self.ctx.outputs.len() > self.ctx.results.len() && !findings.has_seen_lateness;
        let is_out_of_order =
            is_overtaken && call.is_late() && !call.is_timer() && origin.is_none();
        let is_unmatched = findings.unmatched.is_some_and(|it| it < scope.passages.known_from);
        let doubts = [
            (Doubt::LeftOut, findings.is_left_out),
            (Doubt::UnseenRevision, is_revision && !findings.has_seen_revision),
            (Doubt::UnseenRevision, is_final && has_revised),
            (Doubt::UnmatchedRevision, is_unmatched),
            (Doubt::MixedResults, findings.is_mixed),
            (Doubt::UnsentRevision, call.is_timer() && findings.has_unsent_revision()),
            (Doubt::RepeatedTimer, call.is_overdue() && emits_unaware),
            (Doubt::OutOfOrder, is_out_of_order && emits_unaware),
            (Doubt::UnsplitSession, findings.has_moved_in_session),
        ];
        for (doubt, _) in doubts.into_iter().filter(|(_, applies)| *applies) {
            self.name.doubt(doubt, 1, scope);
        }
        self.name.doubt(Doubt::PartialWindow, findings.withheld, scope);
    }

    #[inline(never)]
    fn conclude(
        &mut self,
        call: &Call<'_>,
        findings: &Findings,
        hiding: Option<Hiding>,
        scope: &mut Scope,
    ) {
        if !self.ctx.outputs.is_empty() {
            findings.seal_windows();
        }
        let first = self.outputs.len();
        self.pass_on(call.stamp);
        // If such a stage revises a window without asking, it has sent nothing for it so far.
        let sends_once = scope.sends_once[self.name.number];
        if findings.has_asked_for_revision || (sends_once && call.is_timer()) {
            self.outputs.range_mut(first..).for_each(|event| event.stamp.expect_revision());
        }
        if !self.ctx.orders.is_empty() || hiding.is_some() {
            self.obey(call, findings, hiding, scope);
        }
    }

    /// Sets an event or a timer aside. A key that was new or hidden before the event is so again.
    #[cold]
    fn give_up(
        &mut self,
        call: &Call<'_>,
        reason: String,
        (was_new, hiding): (bool, Option<Hiding>),
        scope: &mut Scope,
    ) {
        scope.set_aside(call.stamp, call.text.to_owned(), reason);
        self.ctx.time = call.stamp.own_time();
        if call.is_timer() {
            // Otherwise the next timer would meet the window that this one should have closed.
            self.table.lose_windows(&self.ctx.key, self.ctx.time);
        } else if let Some(hiding) = hiding {
            self.table.hide_again(&self.ctx.key, hiding);
        } else if was_new {
            self.forget(&Findings::default());
        }
    }
}

impl Call<'_> {
    #[inline]
    pub(super) fn is_timer(&self) -> bool {
        matches!(self.occasion, Occasion::Timer)
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.is_timer() && self.stamp != self.root
    }

    pub(super) fn is_late(&self) -> bool {
        self.stamp.own_time() < self.stamp.time
    }

    fn setting(&self, lost_until: Option<Millis>, cut_at: Option<Millis>, number: u64) -> Setting {
        Setting {
            late_at: self.is_late().then_some(self.stamp.time),
            origin: self.stamp.origin(),
            lost_until,
            cut_at,
            call: if self.is_timer() { number } else { 0 },
            is_overdue: self.is_overdue(),
            ..Setting::current()
        }
    }
}

#[cold]
fn dropped_field(kind: &str, field: &str) -> Remark {
    Remark::Warns(format!(
        "{kind} has stored states with the nested field `{field}`, which this code does not write, so each key loses it at its next call unless an alias reads it: if this is a rollback, rewind the stream once the newer code is back"
    ))
}

#[cold]
fn crashed(kind: &str, key: &str, stamp: &Stamp, panic: &str) -> Halt {
    Halt::Crashed { reason: format!("{kind} {key:?} {panic}"), event: Some(stamp.clone()) }
}
