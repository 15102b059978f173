//! Runs a keyed stage whose actors are written in Rust: its events and timers, in their order.
//! `python/mobula/_streams/stage.py` does the same for Python.
//!
//! A late event can set a timer for a time that the stream has passed. Such a timer is *overdue*. It fires
//! in the same round, so it is never stored.
//!
//! - **AT-1** Before an event is handled, all timers of its key up to and including its time have fired.
//! - **AT-2** After the end of the input, the timers of a key set further timers only if that comes to an end.
//! - **AT-3** A late event takes no timer away from an open window of its key.
//! - **AT-4** A late event for a final window does not fire its timer again, and brings a forgotten key back only
//!   for another timer or window.
//! - **AT-5** The state, the timers and the results of a call take effect together, or not at all.

mod call;
mod orders;
mod state;
mod undo;
mod unknown;

use std::collections::{BTreeMap, HashMap};
use std::future::ready;

use bytes::Bytes;

use self::call::Call;
use self::state::Live;
use self::undo::CallLog;
use super::keyed::{KeyOf, StageName};
use super::scope::text_if_unrecorded;
use super::table::{Occasion, PREFETCHED_KEYS, StateTable, encode};
use super::{Form, Holdings, Scope, Stage};
use crate::actor::{StreamActor, StreamContext};
use crate::batch::{Batch, Event, Events, Place, Stamp, typed};
use crate::error::{Halt, Repair, Work, catch_panic};
use crate::format::{Shards, Tick};
use crate::limits::{CALL_LOG_BYTES, TIMER_OUTPUTS_MAX};
use crate::spool::Piece;
use crate::time::Millis;
use crate::windows::Setting;

pub(super) struct KeyedActors<A: StreamActor> {
    name: StageName,
    key_of: KeyOf<A::In>,
    table: StateTable<Live<A>>,
    log: CallLog,
    ctx: StreamContext<A>,
    /// Whether the stream has been warned of a field that states lose (UF-2).
    has_dropped_field: bool,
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

impl<A: StreamActor> KeyedActors<A> {
    pub(super) fn new(number: usize, key_of: KeyOf<A::In>, lateness: Millis) -> Self {
        Self {
            name: StageName::new(number, A::KIND),
            key_of,
            table: StateTable::new(A::KEEP, lateness),
            log: CallLog::default(),
            ctx: StreamContext::new(String::new()),
            has_dropped_field: false,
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
        // Most events need no other setting than this.
        let setting = Setting {
            lateness: scope.lateness,
            keep: A::KEEP,
            sends_once: scope.sends_once[self.name.number],
            missed_until: scope.gaps[self.name.number].missed_until,
            freed_until: scope.gaps[self.name.number].final_until,
            ..Setting::default()
        };
        let _setting = setting.enter();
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
        self.bound_log();
        Ok(Box::new(std::mem::take(&mut self.outputs)))
    }

    /// Replaces a long log of calls by snapshots, since the next checkpoint may be far off.
    fn bound_log(&mut self) {
        if self.log.bytes() > CALL_LOG_BYTES.max(self.table.bytes()) {
            // A state that cannot be stored still needs its calls, and the next checkpoint reports it.
            let mut is_needed = false;
            self.table.for_each_changed(|live| is_needed |= live.take_snapshot().is_err());
            if !is_needed {
                self.log.clear();
            }
        }
    }

    #[inline]
    fn handle(&mut self, event: Event<A::In>, key: String, scope: &mut Scope) -> Result<(), Halt> {
        let (text, Event { stamp, value }) = (text_if_unrecorded(&event), event);
        let (now, time) = (stamp.time, stamp.own_time());
        if !self.overdue.is_empty() || self.table.is_due(now) {
            self.fire_before(&key, now, time, scope)?;
        }
        self.ctx.key = key;
        let occasion = Occasion::Event { now, time };
        let logged = scope.logs_calls.then(|| self.log.add_event(&value));
        let call = Call { stamp: &stamp, root: &stamp, occasion, text: &text, logged };
        self.call(&call, scope, |actor, ctx| actor.handle(value, ctx))
    }

    /// Fires the timers that come before an event of a key (AT-1).
    #[inline(never)]
    fn fire_before(
        &mut self,
        key: &str,
        now: Millis,
        time: Millis,
        scope: &mut Scope,
    ) -> Result<(), Halt> {
        // Overdue timers wait for the other events of their moment, which so cause only one revision.
        if self.overdue.first_key_value().is_some_and(|(_, root)| root.time < now) {
            self.fire_overdue(scope)?;
        }
        self.fire_timers(now, scope)?;
        while !self.overdue.is_empty()
            && let Some((timer, root)) = self.take_overdue_of(key, time)
        {
            self.wake(key.to_owned(), &root.overdue(timer, self.name.hash), &root, scope)?;
        }
        Ok(())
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
        let call = Call { stamp, root, occasion: Occasion::Timer, text: "", logged: None };
        scope.tallies.timers += 1;
        self.call(&call, scope, A::wake)?;
        // An overdue timer takes time even if it emits nothing, and the gap may be decades long.
        let used = (self.outputs.len() - outputs_before).max(usize::from(stamp != root));
        let left = self.timer_outputs_left.checked_sub(used);
        self.timer_outputs_left = left.ok_or_else(|| timer_flood(A::KIND, stamp))?;
        Ok(())
    }

    fn encoded(&mut self, key: &str, form: Form, now: Millis) -> Result<Option<Bytes>, Halt> {
        let Some((state, last_event)) = self.table.get(key, now) else { return Ok(None) };
        let actor = &Live::of(state, key, last_event).map_err(Halt::stuck)?.actor;
        let mut bytes = Vec::new();
        let written = catch_panic(|| match form {
            Form::State => encode(actor, &mut bytes),
            _ => serde_json::to_writer(&mut bytes, &actor.view(now))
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
        Box::pin(ready(self.run_round(events.map_or_default(typed), scope)))
    }

    fn save<'a>(
        &'a mut self,
        whole: Shards,
        now: Millis,
        scope: &'a mut Scope,
    ) -> Work<'a, Vec<(u8, Piece)>> {
        self.table.sweep(now);
        self.log.clear();
        let save = if scope.logs_calls { Live::save } else { Live::save_without_snapshot };
        Box::pin(ready(self.table.save(whole, save).map_err(|error| error.halt(A::KIND))))
    }

    fn read<'a>(
        &'a mut self,
        key: &'a str,
        form: Form,
        now: Millis,
        scope: &'a mut Scope,
    ) -> Work<'a, Option<Bytes>> {
        scope.watch.enter_read();
        Box::pin(ready(self.encoded(key, form, now)))
    }

    fn holdings(&self) -> Holdings {
        self.table.holdings()
    }
}

/// Stops a round whose timers emit too many events. Running out of memory instead would end each node
/// that repeats the round.
fn timer_flood(kind: &str, timer: &Stamp) -> Halt {
    Halt::Stuck {
        reason: format!(
            "timers of {kind} emit millions of events across a gap in event time: let a periodic timer end when its key is quiet"
        ),
        repair: Some(Repair::SkipEvent(timer.clone())),
    }
}
