//! Runs the handlers of a keyed stage whose actors are written in Rust. `python/mobula/_streams/stage.py`
//! does the same for Python.
//!
//! If a handler returns an error, its event is set aside, and what it has emitted and ordered is dropped.
//! If it panics, the attempt ends, since the state of the key may be half changed.
//!
//! A late event can set a timer for a time that the stream has passed. Such a timer is *overdue*. It fires
//! in the same round, so it is never stored.
//!
//! - **AT-1** Before an event is handled, all timers of its key up to and including its time have fired.
//! - **AT-2** After the end of the input, the timers of a key set further ones only if that comes to an end.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::ready;

use bytes::Bytes;
use mobula_actors::Fault;

use super::keyed::{KeyOf, StageName};
use super::scope::{SKIPPED, text_if_unrecorded};
use super::table::{Occasion, State, StateTable};
use super::{Form, Holdings, Scope, Stage};
use crate::actor::{Order, StreamActor, StreamContext};
use crate::batch::{Batch, Event, Events, Place, Stamp, typed};
use crate::error::{Halt, Repair, Work, catch_panic};
use crate::format::{Shards, Tick};
use crate::limits::{STATE_BYTES_MAX, TIMER_OUTPUTS_MAX, TIMERS_AFTER_END_MAX};
use crate::time::Millis;
use crate::windows::{Findings, Setting};

/// The number of events whose keys are looked up together.
const PREFETCHED_KEYS: usize = 32;

pub(super) struct KeyedActors<A: StreamActor> {
    name: StageName,
    key_of: KeyOf<A::In>,
    table: StateTable<A>,
    ctx: StreamContext<A>,
    /// The other fields belong to the current round.
    tick: Tick,
    outputs: Events<A::Out>,
    /// How many more events timers may emit.
    timer_outputs_left: usize,
    /// The overdue timers by key and time, each with the event that has set it last.
    overdue: BTreeMap<(String, Millis), Stamp>,
    /// After the end of the input, whether the timers of a key come to an end (AT-2).
    endings: HashMap<String, bool>,
}

/// One call of a handler.
struct Call<'a> {
    stamp: &'a Stamp,
    /// The event or timer from which the overdue timers of this call get their stamps.
    root: &'a Stamp,
    occasion: Occasion,
    /// From [`text_if_unrecorded`].
    text: String,
}

impl<A: StreamActor> KeyedActors<A> {
    pub(super) fn new(number: usize, key_of: KeyOf<A::In>, lateness: Millis) -> Self {
        Self {
            name: StageName::new(number, A::KIND),
            key_of,
            table: StateTable::new(A::KEEP, lateness),
            ctx: StreamContext::new(String::new()),
            tick: Tick::default(),
            outputs: Events::new(),
            timer_outputs_left: 0,
            overdue: BTreeMap::new(),
            endings: HashMap::new(),
        }
    }

    fn run_round(&mut self, mut events: Events<A::In>, scope: &mut Scope) -> Result<Batch, Halt> {
        let watch = scope.watch.clone();
        let _watched = watch.begin(A::KIND, Place::Handler);
        // However many keys there are, the timers of each may emit an event.
        self.timer_outputs_left =
            TIMER_OUTPUTS_MAX + self.table.holdings().keys as usize + events.len();
        self.outputs.reserve(events.len());
        let mut keys = Vec::with_capacity(PREFETCHED_KEYS);
        while !events.is_empty() {
            keys.extend(
                events.iter().take(PREFETCHED_KEYS).map(|event| (self.key_of)(&event.value)),
            );
            self.table.prefetch(&keys);
            for (event, key) in events.drain(..keys.len()).zip(keys.drain(..)) {
                self.handle(event, key, scope)?;
            }
        }
        self.fire_overdue(scope)?;
        self.fire_timers(self.tick.until(), scope)?;
        self.endings.clear();
        Ok(Box::new(std::mem::take(&mut self.outputs)))
    }

    fn handle(&mut self, event: Event<A::In>, key: String, scope: &mut Scope) -> Result<(), Halt> {
        let (text, Event { stamp, value }) = (text_if_unrecorded(&event), event);
        let (now, time) = (stamp.time, stamp.own_time());
        // Overdue timers wait for the other events of their moment, which so cause only one revision.
        if self.overdue.first_key_value().is_some_and(|(_, root)| root.time < now) {
            self.fire_overdue(scope)?;
        }
        self.fire_timers(now, scope)?;
        while !self.overdue.is_empty()
            && let Some((timer, root)) = self.take_overdue_of(&key, time)
        {
            self.wake(key.clone(), &root.overdue(timer, self.name.hash), &root, scope)?;
        }
        self.ctx.key = key;
        let call =
            Call { stamp: &stamp, root: &stamp, occasion: Occasion::Event { now, time }, text };
        self.call(call, scope, |actor, ctx| actor.handle(value, ctx))
    }

    fn fire_timers(&mut self, until: Millis, scope: &mut Scope) -> Result<(), Halt> {
        while let Some((time, key)) = self.table.take_timer(until) {
            let stamp = self.name.timer(time, &key);
            self.wake(key, &stamp, &stamp, scope)?;
            self.fire_overdue(scope)?;
        }
        Ok(())
    }

    fn fire_overdue(&mut self, scope: &mut Scope) -> Result<(), Halt> {
        while let Some(((key, time), root)) = self.overdue.pop_first() {
            self.wake(key, &root.overdue(time, self.name.hash), &root, scope)?;
        }
        Ok(())
    }

    fn take_overdue_of(&mut self, key: &str, until: Millis) -> Option<(Millis, Stamp)> {
        let due = (key.to_owned(), Millis::MIN)..=(key.to_owned(), until);
        self.overdue.extract_if(due, |_, _| true).next().map(|((_, time), root)| (time, root))
    }

    fn wake(
        &mut self,
        key: String,
        stamp: &Stamp,
        root: &Stamp,
        scope: &mut Scope,
    ) -> Result<(), Halt> {
        let outputs_before = self.outputs.len();
        self.ctx.key = key;
        let call = Call { stamp, root, occasion: Occasion::Timer, text: String::new() };
        self.call(call, scope, A::wake)?;
        // An overdue timer takes time even if it emits nothing, and the gap may be decades long.
        let used = (self.outputs.len() - outputs_before).max(usize::from(stamp != root));
        let left = self.timer_outputs_left.checked_sub(used);
        self.timer_outputs_left = left.ok_or_else(|| timer_flood(A::KIND, stamp))?;
        Ok(())
    }

    /// Runs a handler of the actor whose key is in the context.
    fn call(
        &mut self,
        call: Call<'_>,
        scope: &mut Scope,
        handler: impl FnOnce(&mut A, &mut StreamContext<A>) -> Result<(), Fault>,
    ) -> Result<(), Halt> {
        let (Self { table, ctx, tick, name, .. }, stamp) = (&mut *self, call.stamp);
        let is_checked = scope.repairs.checks(A::KIND, &ctx.key, tick.number);
        let is_timer = matches!(call.occasion, Occasion::Timer);
        let (state, lost_until) = table.touch(&ctx.key, call.occasion);
        if scope.is_skipped(stamp, Place::Handler) {
            scope.set_aside(stamp, call.text, SKIPPED.into());
            if is_timer {
                // Otherwise the next timer would meet the window at which this one has failed.
                table.lose_windows(&ctx.key, stamp.own_time());
            }
            return Ok(());
        }
        let actor = match live_actor(state, &ctx.key) {
            Ok(actor) => actor,
            Err(why) if is_checked => {
                scope.set_aside(stamp, call.text, why);
                return Ok(());
            }
            Err(why) => return Err(Halt::of_key(A::KIND, &ctx.key, why)),
        };
        let before = is_checked.then(|| stored(actor).ok()).flatten();
        scope.watch.enter(stamp);
        ctx.begin(stamp.own_time(), is_timer);
        let late_at = (ctx.time < stamp.time).then_some(stamp.time);
        let setting = Setting {
            lateness: scope.lateness,
            keep: A::KEEP,
            late_at,
            origin: stamp.origin(),
            lost_until,
            call: name.next_call(),
            is_overdue: is_timer && stamp != call.root,
        };
        let (handled, findings) = setting.around(|| catch_panic(|| handler(actor, ctx)));
        let handled = handled.map_err(|panic| crashed(A::KIND, &ctx.key, stamp, &panic))?;
        let mut refusal = handled.err().map(|fault| format!("has refused it: {fault}"));
        if let Some(before) = before
            && let Err(why) = stored(actor)
        {
            *state = State::Stored(before.into());
            refusal = Some(format!("could not be stored after it: {why}"));
        }
        match refusal {
            Some(why) => {
                scope.set_aside(stamp, call.text, format!("{} {:?} {why}", A::KIND, ctx.key))
            }
            None => self.conclude(&call, findings, scope),
        }
        Ok(())
    }

    /// Passes on what a handler has emitted, and carries out its orders.
    fn conclude(&mut self, call: &Call<'_>, findings: Option<Box<Findings>>, scope: &mut Scope) {
        let (Self { ctx, outputs, name, .. }, stamp) = (&mut *self, call.stamp);
        for (index, (value, window)) in ctx.outputs.drain(..).enumerate() {
            outputs.push_back(Event { stamp: name.output(stamp, index, &ctx.key, window), value });
        }
        let is_revision = stamp.origin().is_some_and(|origin| origin.revision > 0);
        if is_revision && !findings.as_ref().is_some_and(|it| it.has_seen_revision) {
            name.warn_of_unseen_revision(scope);
        }
        let mut has_closed = false;
        if let Some(findings) = findings {
            let is_timer = matches!(call.occasion, Occasion::Timer);
            name.warn_of_unclear_results(
                findings.is_mixed,
                is_timer && findings.has_unsent_revision(),
                scope,
            );
            ctx.orders.retain(|order| {
                *order != Order::Forget || !(is_timer && findings.has_later_window)
            });
            let Findings { closed, reopened, open, is_left_out, .. } = *findings;
            has_closed = closed.is_some();
            // A handler that cancels its previous timer does not expect an earlier event.
            ctx.orders
                .retain(|order| !matches!(order, Order::CancelWake(time) if open.contains(time)));
            name.count_left_out(is_left_out.into(), scope);
            // A handler that sets no timers closes its windows by itself.
            if ctx.orders.iter().any(|order| matches!(order, Order::WakeAt(_))) {
                ctx.orders.splice(0..0, reopened.into_iter().map(Order::WakeAt));
            }
        }
        if !ctx.orders.is_empty() {
            self.obey(call, has_closed, scope);
        }
    }

    fn obey(&mut self, call: &Call<'_>, has_closed: bool, scope: &mut Scope) {
        let sets_timer = |order: &Order| matches!(order, Order::WakeAt(_));
        if matches!(call.occasion, Occasion::Timer)
            && call.stamp.time > self.tick.watermark
            && self.ctx.orders.iter().any(sets_timer)
            && !self.timers_end(scope)
        {
            self.ctx.orders.retain(|order| !sets_timer(order));
            self.name.warn_of_endless_timers(scope);
        }
        let Self { table, ctx, overdue, .. } = self;
        for order in ctx.orders.drain(..) {
            match order {
                Order::WakeAt(time) if time <= call.stamp.time => {
                    overdue.insert((ctx.key.clone(), time), call.root.clone());
                }
                Order::CancelWake(time) if time <= call.stamp.time => {
                    overdue.remove(&(ctx.key.clone(), time));
                }
                Order::Forget => {
                    let all = (ctx.key.clone(), Millis::MIN)..=(ctx.key.clone(), Millis::MAX);
                    // In time, this would have happened before the events that have set those timers.
                    let is_overdue =
                        matches!(call.occasion, Occasion::Timer) && call.stamp != call.root;
                    if is_overdue
                        && (overdue.range(all.clone()).next().is_some()
                            || !table.timers_of(&ctx.key).is_empty())
                    {
                        continue;
                    }
                    overdue.extract_if(all, |_, _| true).for_each(drop);
                    if has_closed {
                        table.hide(&ctx.key, ctx.time)
                    } else {
                        table.apply(&ctx.key, order)
                    }
                    break;
                }
                order => table.apply(&ctx.key, order),
            }
        }
    }

    /// Tries the timers of the current key on a copy of its state, to see whether they come to an end (AT-2).
    fn timers_end(&mut self, scope: &Scope) -> bool {
        let Self { table, ctx, endings, .. } = self;
        *endings.entry(ctx.key.clone()).or_insert_with(|| {
            let timers = table.timers_of(&ctx.key);
            let (State::Live(actor), _) = table.touch(&ctx.key, Occasion::Timer) else {
                return false;
            };
            let copy = stored(actor).ok().and_then(|bytes| rmp_serde::from_slice(&bytes).ok());
            let setting = Setting { lateness: scope.lateness, ..Setting::default() };
            let trial = || copy.is_some_and(|actor| rehearse::<A>(actor, timers, ctx));
            setting.around(|| catch_panic(trial)).0.unwrap_or(false)
        })
    }

    fn encoded(&mut self, key: &str, form: Form, now: Millis) -> Result<Option<Bytes>, Halt> {
        let Some(state) = self.table.get(key, now) else { return Ok(None) };
        let actor = live_actor(state, key).map_err(Halt::stuck)?;
        let mut bytes = Vec::new();
        let written = catch_panic(|| match form {
            Form::State => encode(actor, &mut bytes),
            Form::View => serde_json::to_writer(&mut bytes, &actor.view(now))
                .map_err(|error| error.to_string()),
        });
        written.flatten().map(|()| Some(bytes.into())).map_err(Halt::stuck)
    }
}

impl<A: StreamActor> Stage for KeyedActors<A> {
    fn restore(&mut self, keys: &[u8]) -> Result<(), Halt> {
        self.table.restore(keys)
    }

    fn run<'a>(
        &'a mut self,
        events: Option<Batch>,
        tick: Tick,
        scope: &'a mut Scope,
    ) -> Work<'a, Batch> {
        self.tick = tick;
        Box::pin(ready(self.run_round(events.map(typed).unwrap_or_default(), scope)))
    }

    fn save<'a>(
        &'a mut self,
        whole: Shards,
        now: Millis,
        _: &'a mut Scope,
    ) -> Work<'a, Vec<(u8, Bytes)>> {
        self.table.sweep(now);
        Box::pin(ready(self.table.save(whole, encode).map_err(|error| error.halt(A::KIND))))
    }

    fn read<'a>(
        &'a mut self,
        key: &'a str,
        form: Form,
        now: Millis,
        _: &'a mut Scope,
    ) -> Work<'a, Option<Bytes>> {
        Box::pin(ready(self.encoded(key, form, now)))
    }

    fn holdings(&self) -> Holdings {
        self.table.holdings()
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

/// Returns the actor of a key, which is created or decoded first if necessary.
fn live_actor<'a, A: StreamActor>(state: &'a mut State<A>, key: &str) -> Result<&'a mut A, String> {
    // The second pass always returns. The loop spares an unreachable branch after the assignment.
    loop {
        *state = State::Live(match state {
            State::Live(actor) => return Ok(actor),
            State::New => A::default(),
            State::Stored(bytes) => rmp_serde::from_slice(bytes).map_err(|why| {
                let remedy = "give new fields `#[serde(default)]`, and deploy again";
                format!(
                    "the stored state of {} {key:?} does not fit its type: {why}: {remedy}",
                    A::KIND
                )
            })?,
        });
    }
}

fn encode<A: StreamActor>(actor: &A, bytes: &mut Vec<u8>) -> Result<(), String> {
    catch_panic(|| rmp_serde::encode::write_named(bytes, actor))?.map_err(|error| error.to_string())
}

/// Returns a state as a checkpoint would have it, or why no checkpoint can.
fn stored<A: StreamActor>(actor: &A) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    encode(actor, &mut bytes)?;
    match bytes.len() {
        0..=STATE_BYTES_MAX => Ok(bytes),
        size => Err(format!("it would have {size} bytes, and the limit is {STATE_BYTES_MAX}")),
    }
}

fn crashed(kind: &str, key: &str, stamp: &Stamp, panic: &str) -> Halt {
    Halt::Crashed {
        reason: format!("at {stamp}, {kind} {key:?} {panic}"),
        event: Some(stamp.clone()),
    }
}

/// Stops a round whose timers emit too many events. Running out of memory instead would end each node
/// that repeats the round.
fn timer_flood(kind: &str, timer: &Stamp) -> Halt {
    Halt::Stuck {
        reason: format!(
            "timers of {kind} emit millions of events across a gap in event time, such as {timer}: let a periodic timer end when its key is quiet"
        ),
        repair: Some(Repair::SkipEvent(timer.clone())),
    }
}
