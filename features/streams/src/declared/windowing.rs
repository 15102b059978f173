//! Runs a declared window in one worker.
//!
//! A window is sent by a timer at its end. A late event retracts the windows that it changes at once, and sets
//! *overdue* timers for them, which wait for the other events of that moment.
//!
//! - **WG-1** A window does not change while its result stands, so its retraction can be computed again.
//! - **WG-2** A window is *final* once the lateness has passed since its end. It then takes no events, and is
//!   neither retracted nor sent again.

mod results;

use std::collections::BTreeMap;
use std::future::ready;
use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;

use self::results::{Change, Sender};
use super::aggregation::Aggregation;
use super::group::Group;
use super::keys::live;
use super::shape::Shape;
use super::{Declaration, Declared, Reach, as_json};
use crate::actor::Order;
use crate::batch::{Batch, Event, Events, Place, Stamp, typed};
use crate::error::{Halt, Work, catch_panic};
use crate::format::{Gap, Shards, Tick};
use crate::limits::ROUND_RECORDS;
use crate::spool::Piece;
use crate::steps::keyed::StageName;
use crate::steps::scope::{SKIPPED, text_if_unrecorded};
use crate::steps::table::{Occasion, PREFETCHED_KEYS, StateTable, encode};
use crate::steps::{Doubt, Form, Holdings, Keyed, Scope, Stage};
use crate::time::{Millis, NEVER};
use crate::windows::Origin;

/// The number of keys in a worker beyond which its table is taken to be too large for the cache.
const CACHED_KEYS_MAX: u64 = 20_000;

/// Returns the definition of a stage. `what` describes the aggregation, as far as that is known.
pub(crate) fn stage<A: Aggregation>(
    kind: &str,
    shape: Shape,
    what: &str,
    aggregation: A,
) -> Box<dyn Keyed> {
    let (aggregation, name) = (Arc::new(aggregation), kind.to_owned());
    let keys = aggregation.clone();
    Box::new(Declared::<A::In> {
        kind: kind.to_owned(),
        declaration: Declaration {
            text: format!("{what} in {shape}"),
            reach: Reach::Window(shape),
        },
        describe: A::describe,
        key_of: Arc::new(move |event| keys.key_text(event)),
        start: Box::new(move |number, lateness| {
            let keep = shape.length_max().saturating_add(lateness).saturating_add(1);
            let sender = Sender {
                name: StageName::new(number, &name),
                shape,
                aggregation: aggregation.clone(),
                outputs: Events::new(),
            };
            let table = StateTable::new(Some(keep), 0);
            Box::new(Windowing {
                sender,
                table,
                lateness,
                gap: Gap::default(),
                quiet_until: NEVER,
                overdue: BTreeMap::new(),
                moment: NEVER,
                waiting: Events::new(),
                has_paused: false,
                has_many_keys: false,
                buffer: Vec::new(),
            })
        }),
    })
}

type GroupOf<A> = Group<<A as Aggregation>::Key, <A as Aggregation>::Summary>;

struct Windowing<A: Aggregation> {
    sender: Sender<A>,
    table: StateTable<Box<GroupOf<A>>>,
    /// It is 0 if the stage sends each window once.
    lateness: Millis,
    gap: Gap,
    quiet_until: Millis,
    /// The overdue timers by key and time, each with the event that has set it last. All are of one `moment`.
    overdue: BTreeMap<(String, Millis), Stamp>,
    moment: Millis,
    /// The events of the current round that are still to be handled.
    waiting: Events<A::In>,
    has_paused: bool,
    /// Whether the table is too large for the cache.
    has_many_keys: bool,
    buffer: Vec<u8>,
}

impl<A: Aggregation> Windowing<A> {
    /// Handles the waiting events and the timers that are due, unless it pauses.
    fn run_round(&mut self, tick: Tick, scope: &mut Scope) -> Result<(), Halt> {
        let watch = scope.watch.clone();
        let _watched = watch.begin(self.sender.name.kind(), Place::Handler);
        while let Some(event) = self.waiting.pop_front() {
            if event.stamp.time > self.moment {
                self.fire_overdue(scope)?;
                self.fire_timers(event.stamp.time, tick, scope)?;
                if self.has_paused {
                    self.waiting.push_front(event);
                    return Ok(());
                }
                self.moment = event.stamp.time;
            }
            if !scope.skips(&event, Place::Handler) {
                watch.enter(&event.stamp);
                let stamp = event.stamp.clone();
                catch_panic(|| self.handle(event, scope))
                    .map_err(|panic| self.crashed(&stamp, &panic))??;
            }
        }
        self.fire_overdue(scope)?;
        self.fire_timers(tick.until(), tick, scope)?;
        // After an early end, the next event may be earlier than the current moment.
        self.moment = NEVER;
        Ok(())
    }

    #[inline]
    fn handle(&mut self, event: Event<A::In>, scope: &mut Scope) -> Result<(), Halt> {
        if self.has_many_keys && self.waiting.len().is_multiple_of(PREFETCHED_KEYS) {
            let next = self.waiting.iter().take(PREFETCHED_KEYS);
            let keys = next.map(|event| self.sender.aggregation.key_text(&event.value));
            self.table.prefetch(&Vec::from_iter(keys));
        }
        let (text, Event { stamp, value }) = (text_if_unrecorded(&event), event);
        let (now, time, origin) = (stamp.time, stamp.own_time(), stamp.origin());
        let (aggregation, horizon) = (self.sender.aggregation.clone(), self.horizon(now));
        let key = aggregation.key_text(&value);
        let touched = self.table.touch(&key, Occasion::Event { now, time });
        let group = live(touched.state, self.sender.name.kind())?;
        let summary = catch_panic(|| {
            if origin.is_some_and(|origin| origin.is_retraction()) {
                return Ok(None);
            }
            if group.key.is_none() {
                group.key = Some((aggregation.key_of(&value)?,));
            }
            aggregation.summary_of(value, &stamp).map(Some)
        });
        if matches!(&summary, Ok(Ok(Some(summary))) if aggregation.is_unranked(summary)) {
            self.sender.name.doubt(Doubt::Unranked, 1, scope);
        }
        let mut change = Change {
            sender: &mut self.sender,
            group,
            key: &key,
            cause: &stamp,
            horizon,
            may_retract: self.lateness > 0,
            retracted: 0,
            timers: Vec::new(),
            is_left_out: false,
        };
        origin.filter(|origin| origin.revision > 0).inspect(|origin| change.take_back(*origin));
        let refusal =
            summary.flatten().map(|summary| summary.map(|it| change.add(time, origin, it))).err();
        let Change { timers, is_left_out, .. } = change;
        timers.into_iter().for_each(|end| self.set_timer(&key, end, &stamp));
        self.freeze(&key);
        if is_left_out {
            let doubt = if self.lateness > 0 { Doubt::BeyondLateness } else { Doubt::SentOnce };
            self.sender.name.doubt(doubt, 1, scope);
        }
        if let Some(why) = refusal {
            scope.set_aside(
                &stamp,
                text,
                format!("{} {key:?} has refused it: {why}", self.sender.name.kind()),
            );
        }
        Ok(())
    }

    fn freeze(&mut self, key: &str) {
        if self.sender.aggregation.may_freeze() {
            self.table.freeze(key, |group, bytes| encode(group, bytes), &mut self.buffer);
        }
    }

    /// Returns the time by which windows end that are final at `now`.
    fn horizon(&self, now: Millis) -> Millis {
        self.gap.horizon(now, self.lateness, self.quiet_until)
    }

    fn set_timer(&mut self, key: &str, end: Millis, cause: &Stamp) {
        if end <= cause.time {
            self.overdue.insert((key.to_owned(), end), cause.clone());
        } else {
            self.table.apply(key, Order::WakeAt(end));
        }
    }

    fn fire_overdue(&mut self, scope: &mut Scope) -> Result<(), Halt> {
        while let Some(((key, end), root)) = self.overdue.pop_first() {
            if let Some(later) =
                self.wake(&key, &root.overdue(end, self.sender.name.hash), scope)?
            {
                self.set_timer(&key, later, &root);
            }
            self.freeze(&key);
        }
        Ok(())
    }

    /// The last stage pauses when it has a full piece of results, since the windows of all keys may end at once.
    fn fire_timers(&mut self, until: Millis, tick: Tick, scope: &mut Scope) -> Result<(), Halt> {
        let is_last = self.sender.name.number + 1 == scope.gaps.len();
        let mut fired = 0;
        while let Some((end, key)) = self.table.take_timer(until) {
            if let Some(later) = self.wake(&key, &self.sender.name.timer(end, &key), scope)? {
                self.table.apply(&key, Order::WakeAt(later));
            }
            // A timer that fires early, at the end of the input, does not move the time.
            let horizon = self.horizon(end.min(tick.watermark));
            let group =
                live(self.table.touch(&key, Occasion::Timer).state, self.sender.name.kind())?;
            group.drop_until(self.sender.shape, horizon);
            if group.is_empty() {
                self.table.apply(&key, Order::Forget);
            }
            self.freeze(&key);
            fired += 1;
            if self.has_many_keys && fired % PREFETCHED_KEYS == 0 {
                self.table.prefetch_timers();
            }
            if is_last && self.sender.outputs.len() >= ROUND_RECORDS as usize {
                self.has_paused = true;
                break;
            }
        }
        Ok(())
    }

    /// Sends the window that ends at the time of a timer. If that is a session which has grown, this returns its
    /// new end instead.
    fn wake(
        &mut self,
        key: &str,
        timer: &Stamp,
        scope: &mut Scope,
    ) -> Result<Option<Millis>, Halt> {
        let (Self { sender, table, gap, lateness, .. }, end) = (&mut *self, timer.own_time());
        let group = live(table.touch(key, Occasion::Timer).state, sender.name.kind())?;
        let window = match sender.shape {
            Shape::Hopping { length, .. } => Some(end - length..end),
            Shape::Days(_) => Some(sender.shape.pane_of(end - 1)),
            Shape::Sessions(gap) => group.sessions_in(gap, end - 1..end).pop(),
        };
        let Some(window) = window.filter(|it| !group.sent.contains_key(&it.end)) else {
            return Ok(None);
        };
        if window.end > end {
            return Ok(Some(window.end));
        }
        if let Some(missed) =
            gap.missed_until.filter(|it| sender.shape.reaches_back_to(&window, *it))
        {
            sender.name.doubt(Doubt::PartialWindow, 1, scope);
            // The later stages withhold their windows only up to there.
            if window.end > sender.shape.last_end(missed) {
                sender.name.doubt(Doubt::LongPartialSession, 1, scope);
            }
            return Ok(None);
        }
        scope.tallies.timers += 1;
        if scope.is_skipped(timer, Place::Handler) {
            scope.set_aside(timer, String::new(), SKIPPED.into());
            return Ok(None);
        }
        scope.watch.enter(timer);
        match sender.results(group, &window) {
            Ok(results) if results.is_empty() => {}
            Ok(results) => {
                group.sent.insert(window.end, window.start);
                for (index, value) in results.into_iter().enumerate() {
                    let mut stamp = timer.output(index, sender.name.hash);
                    stamp.set_origin(Origin::of_declared(
                        sender.source(key, &window),
                        window.clone(),
                    ));
                    // Later stages and sinks need an origin only for what may be retracted.
                    if *lateness == 0 {
                        stamp.detach(window.end - 1);
                    }
                    sender.outputs.push_back(Event { stamp, value });
                }
            }
            Err(why) => {
                let reason =
                    format!("{} {key:?} has no result for a window: {why}", sender.name.kind());
                scope.set_aside(timer, String::new(), reason);
            }
        }
        Ok(None)
    }

    /// Returns the results that the windows of a key have so far, whether they have ended or not.
    fn view(&mut self, key: &str, form: Form, now: Millis) -> Result<Option<Vec<A::Out>>, Halt> {
        let Self { sender, table, gap, .. } = self;
        if let Form::State = form {
            return Err(Halt::stuck(format!(
                "{} is declared, so it has only a view",
                sender.name.kind()
            )));
        }
        let current = matches!(form, Form::Window).then(|| gap.window_at(sender.shape, now));
        let current = current.transpose()?;
        let Some((state, _)) = table.get(key, now) else { return Ok(None) };
        let group = live(state, sender.name.kind())?;
        let mut results = Vec::new();
        for window in current.map_or_else(|| group.windows(sender.shape), |it| vec![it]) {
            let is_partial =
                gap.missed_until.is_some_and(|time| sender.shape.reaches_back_to(&window, time));
            // A window that is final may have lost its earlier panes.
            let is_kept = window.end > now || group.sent.contains_key(&window.end);
            if is_kept && !is_partial {
                results.extend(sender.results(group, &window).map_err(Halt::stuck)?);
            }
        }
        Ok(Some(results))
    }

    async fn compact(&mut self, scope: &mut Scope) -> Result<(), Halt> {
        let mut summaries = Vec::new();
        self.table.for_each_changed(|group| summaries.extend(group.panes_mut().map(take)));
        self.sender.aggregation.compact(&mut summaries, scope).await?;
        let mut summaries = summaries.into_iter();
        self.table.for_each_changed(|group| {
            group.panes_mut().zip(&mut summaries).for_each(|(pane, summary)| *pane = summary);
        });
        Ok(())
    }

    #[cold]
    fn crashed(&self, event: &Stamp, panic: &str) -> Halt {
        Halt::Crashed {
            reason: format!("{} {panic}", self.sender.name.kind()),
            event: Some(event.clone()),
        }
    }
}

impl<A: Aggregation> Stage for Windowing<A> {
    fn restore(&mut self, keys: &[u8]) -> Result<(), Halt> {
        self.table.restore(keys)
    }

    fn open<'a>(&'a mut self, scope: &'a mut Scope) -> Work<'a, ()> {
        self.gap = scope.gaps[self.sender.name.number].clone();
        self.quiet_until = scope.quiet_until;
        if let Some(arranged) = self.sender.aggregation.arranged(&self.gap.slots) {
            self.sender.aggregation = Arc::new(arranged);
        }
        Box::pin(ready(Ok(())))
    }

    fn run<'a>(
        &'a mut self,
        events: Option<Batch>,
        tick: Tick,
        scope: &'a mut Scope,
    ) -> Work<'a, Batch> {
        if !take(&mut self.has_paused) {
            self.waiting = events.map_or_default(typed);
            self.has_many_keys = self.table.holdings().keys > CACHED_KEYS_MAX;
        }
        let ran = self.run_round(tick, scope);
        Box::pin(ready(ran.map(|()| Box::new(take(&mut self.sender.outputs)) as Batch)))
    }

    fn has_paused(&self) -> bool {
        self.has_paused
    }

    fn save<'a>(
        &'a mut self,
        whole: Shards,
        now: Millis,
        scope: &'a mut Scope,
    ) -> Work<'a, Vec<(u8, Piece)>> {
        Box::pin(async move {
            self.table.sweep(now);
            if self.sender.aggregation.needs_compaction() {
                self.compact(scope).await?;
            }
            let saved = self.table.save(whole, |state, bytes| encode(state, bytes));
            saved.map_err(|error| error.halt_of_declared(self.sender.name.kind()))
        })
    }

    fn read<'a>(
        &'a mut self,
        key: &'a str,
        form: Form,
        now: Millis,
        scope: &'a mut Scope,
    ) -> Work<'a, Option<Bytes>> {
        scope.watch.enter_read();
        Box::pin(async move {
            let Some(results) = self.view(key, form, now)? else { return Ok(None) };
            let results = self.sender.aggregation.finish_view(results, scope).await?;
            match form {
                Form::Window => results.first().map_or(Ok(None), as_json),
                _ => as_json(&results),
            }
        })
    }

    fn holdings(&self) -> Holdings {
        self.table.holdings()
    }
}
