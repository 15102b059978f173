//! One call of a handler.
//!
//! If it returns an error, its event is set aside, and what it has emitted and ordered is dropped. If it
//! panics, the attempt ends, since the state of the key may be half changed.

use mobula_actors::Fault;

use super::KeyedActors;
use super::state::{live_actor, stored};
use crate::actor::{StreamActor, StreamContext};
use crate::batch::{Event, Place, Stamp};
use crate::error::{Halt, catch_panic};
use crate::steps::scope::SKIPPED;
use crate::steps::table::{Hiding, Occasion, State};
use crate::steps::{Doubt, Scope};
use crate::time::Millis;
use crate::windows::{Findings, Setting};

pub(super) struct Call<'a> {
    pub(super) stamp: &'a Stamp,
    /// The event or timer from which the overdue timers of this call get their stamps.
    pub(super) root: &'a Stamp,
    pub(super) occasion: Occasion,
    /// From [`text_if_unrecorded`](crate::steps::scope::text_if_unrecorded).
    pub(super) text: &'a str,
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
        let (Self { table, ctx, tick, name, .. }, stamp) = (&mut *self, call.stamp);
        let is_checked = scope.repairs.checks(A::KIND, &ctx.key, tick.number);
        let hiding = match call.occasion {
            Occasion::Event { now, time } if time < now => table.hiding(&ctx.key, now, time),
            _ => None,
        };
        let (state, lost_until) = table.touch(&ctx.key, call.occasion);
        if scope.is_skipped(stamp, Place::Handler) {
            self.skip(call, scope);
            return Ok(());
        }
        let actor = match live_actor(state, &ctx.key) {
            Ok(actor) => actor,
            Err(why) if is_checked => {
                call.set_aside(why, scope);
                return Ok(());
            }
            Err(why) => return Err(Halt::of_key(A::KIND, &ctx.key, why)),
        };
        let before = is_checked.then(|| stored(actor).ok()).flatten();
        scope.watch.enter(stamp);
        ctx.begin(stamp.own_time(), call.is_timer());
        let is_usual = stamp.is_plain() && lost_until.is_none();
        let setting = (!is_usual).then(|| call.setting(lost_until, name.next_call()).enter());
        let handled = catch_panic(|| handler(actor, ctx));
        let findings = Findings::take();
        drop(setting);
        let handled = handled.map_err(|panic| crashed(A::KIND, &ctx.key, stamp, &panic))?;
        if let Some(before) = before
            && let Err(why) = stored(actor)
        {
            *state = State::Stored(before.into());
            self.refuse(call, &format!("could not be stored after it: {why}"), scope);
        } else if let Err(fault) = handled {
            self.refuse(call, &format!("has refused it: {fault}"), scope);
        } else if is_usual && findings.is_none() && ctx.orders.is_empty() {
            self.pass_on(stamp);
        } else {
            self.conclude(call, findings, hiding, scope);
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

    #[inline(never)]
    fn conclude(
        &mut self,
        call: &Call<'_>,
        findings: Option<Box<Findings>>,
        hiding: Option<Hiding>,
        scope: &mut Scope,
    ) {
        let findings = findings.map(|findings| *findings).unwrap_or_default();
        let is_revision = call.stamp.origin().is_some_and(|origin| origin.revision > 0);
        let has_own_result = self.ctx.outputs.len() > self.ctx.results.len();
        let sends_once = scope.sends_once[self.name.number];
        let is_final = sends_once && !findings.has_asked_for_revision;
        let has_revised = call.is_timer() && findings.closed.is_some_and(|it| it.revision > 0);
        let doubts = [
            (Doubt::LeftOut, findings.is_left_out),
            (Doubt::UnseenRevision, is_revision && !findings.has_seen_revision),
            (Doubt::UnseenRevision, is_final && has_revised),
            (Doubt::MixedResults, findings.is_mixed),
            (Doubt::UnsentRevision, call.is_timer() && findings.has_unsent_revision()),
            (
                Doubt::RepeatedTimer,
                call.is_overdue() && has_own_result && !findings.has_seen_lateness,
            ),
        ];
        for (doubt, _) in doubts.into_iter().filter(|(_, applies)| *applies) {
            self.name.doubt(doubt, 1, scope);
        }
        if is_final && !self.ctx.outputs.is_empty() {
            findings.seal_windows();
        }
        let first = self.outputs.len();
        self.pass_on(call.stamp);
        // If such a stage revises a window without asking, it has sent nothing for it so far.
        if findings.has_asked_for_revision || (sends_once && call.is_timer()) {
            self.outputs.range_mut(first..).for_each(|event| event.stamp.expect_revision());
        }
        if !self.ctx.orders.is_empty() || hiding.is_some() {
            self.obey(call, &findings, hiding, scope);
        }
    }

    #[cold]
    fn skip(&mut self, call: &Call<'_>, scope: &mut Scope) {
        call.set_aside(SKIPPED.into(), scope);
        if call.is_timer() {
            // Otherwise the next timer would meet the window at which this one has failed.
            self.table.lose_windows(&self.ctx.key, call.stamp.own_time());
        }
    }

    #[cold]
    fn refuse(&self, call: &Call<'_>, why: &str, scope: &mut Scope) {
        call.set_aside(format!("{} {:?} {why}", A::KIND, self.ctx.key), scope);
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

    fn setting(&self, lost_until: Option<Millis>, number: u64) -> Setting {
        Setting {
            late_at: self.is_late().then_some(self.stamp.time),
            origin: self.stamp.origin(),
            lost_until,
            call: if self.is_timer() { number } else { 0 },
            is_overdue: self.is_overdue(),
            ..Setting::current()
        }
    }

    fn set_aside(&self, reason: String, scope: &mut Scope) {
        scope.set_aside(self.stamp, self.text.to_owned(), reason);
    }
}

#[cold]
fn crashed(kind: &str, key: &str, stamp: &Stamp, panic: &str) -> Halt {
    Halt::Crashed { reason: format!("{kind} {key:?} {panic}"), event: Some(stamp.clone()) }
}
