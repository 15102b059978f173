//! A keyed stage whose actors are written in Python. `python/mobula/_streams/stage.py` is the other side.
//!
//! The process has the live states and the timers, since a timer may fire in the round that has set it. The
//! table here has the keys as of the last checkpoint, so that Python encodes only the keys that have changed.

use std::collections::{BTreeMap, HashSet};
use std::mem::take;
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::wire::why_unreadable;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Json;
use super::process::{Code, Doing, Process, as_lines, decode, encode, malformed};
use super::steps::{blame, naming_slow_events};
use crate::actor::Order;
use crate::batch::{self, Batch, Event, Events, Place, Unsendable, typed};
use crate::error::{Halt, Work};
use crate::format::{Shards, StoredKey, Tick};
use crate::spool::Piece;
use crate::steps::keyed::StageName;
use crate::steps::scope::{SKIPPED, text_if_unrecorded};
use crate::steps::table::{Occasion, State, StateTable};
use crate::steps::{Doubt, Fields, Form, Holdings, Keyed, Scope, Stage, keyed};
use crate::time::Millis;
use crate::windows::{Lateness, Origin};

/// The encoded size from which a state explains a lack of memory, and the least that a key counts for that.
const LARGE_STATE_BYTES: u64 = 16 << 20;
const KEY_BYTES_MIN: u64 = 200;

#[derive(Clone)]
pub(super) struct Class {
    pub(super) code: Arc<Code>,
    pub(super) number: usize,
    pub(super) kind: String,
    pub(super) fields: Fields,
    pub(super) keep: Option<Millis>,
}

struct Actors {
    class: Class,
    name: StageName,
    table: StateTable<!>,
    /// The sections of the checkpoint that the process has yet to get.
    unsent: Vec<Bytes>,
    /// The number of keys and the earliest timer, if the process is ahead of the table.
    ahead: Option<(u64, Option<Millis>)>,
}

#[derive(Serialize)]
struct Round<'a> {
    keys: Vec<&'a str>,
    times: Vec<Millis>,
    watermark: Millis,
    until: Millis,
    lateness: Lateness,
    sends_once: bool,
    missed_until: Option<Millis>,
    freed_until: Option<Millis>,
    /// The index, the own time and the origin of each event that is late or has one, and whether it is skipped.
    unusual: Vec<(usize, Millis, Option<Origin>, bool)>,
    skipped_timers: Vec<(Millis, String)>,
    /// The keys whose states are checked after each handler. `None` stands for all.
    checked_keys: Option<Vec<&'a str>>,
}

/// The line after the outputs of a round. A *cause* is an index into its events, followed by `timers`.
#[derive(Deserialize)]
struct Handled {
    /// An overdue one has the cause that has set it.
    timers: Vec<(Millis, String, Option<usize>)>,
    /// The cause of each output.
    causes: Vec<usize>,
    /// The outputs that are results of windows.
    results: Vec<(usize, Origin)>,
    /// The causes whose outputs may reach any sink, even if they are revisions.
    expecting: HashSet<usize>,
    /// The causes that were refused, or without a reason, skipped.
    bad: Vec<(usize, Option<String>)>,
    keys: u64,
    due: Option<Millis>,
    doubts: BTreeMap<Doubt, u64>,
    /// The start of each revised window whose earlier result a field has not had.
    #[serde(default)]
    unmatched: Vec<Millis>,
}

impl Keyed for Class {
    fn kind(&self) -> &str {
        &self.kind
    }

    fn keep(&self) -> Option<Millis> {
        self.keep
    }

    fn fields(&self) -> Vec<String> {
        self.fields.types.keys().cloned().collect()
    }

    fn declared_fields(&self) -> Option<Fields> {
        Some(self.fields.clone())
    }

    fn split(&self, batch: Batch, workers: usize, scope: &mut Scope) -> Vec<Batch> {
        keyed::split(&self.kind, &|event: &Json| event.key.clone(), batch, workers, scope)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Batch, Unsendable> {
        batch::decode::<Json>(bytes)
    }

    fn start(&self, stage: usize, lateness: Millis) -> Box<dyn Stage> {
        let (name, table) =
            (StageName::new(stage, &self.kind), StateTable::new(self.keep, lateness));
        Box::new(Actors { class: self.clone(), name, table, unsent: Vec::new(), ahead: None })
    }
}

impl Stage for Actors {
    fn restore(&mut self, keys: &[u8]) -> Result<(), Halt> {
        let (mut rest, mut stored) = (keys, Vec::new());
        while !rest.is_empty() {
            let it: StoredKey<'_>;
            (it, rest) =
                postcard::take_from_bytes(rest).map_err(why_unreadable).map_err(Halt::damaged)?;
            stored.push((it.key, it.last_event, it.timers, String::from_utf8_lossy(it.state)));
        }
        self.unsent.push(encode(&stored));
        self.table.restore(keys)
    }

    /// Otherwise the first event would wait for Python's imports.
    fn open<'a>(&'a mut self, scope: &'a mut Scope) -> Work<'a, ()> {
        Box::pin(async { self.process(scope).await.map(drop) })
    }

    fn run<'a>(
        &'a mut self,
        events: Option<Batch>,
        tick: Tick,
        scope: &'a mut Scope,
    ) -> Work<'a, Batch> {
        Box::pin(async move {
            let mut events = events.map_or_default(typed);
            if !events.is_empty() || self.holdings().due.is_some_and(|due| due <= tick.until()) {
                let lines = self.handle(&events, tick, scope).await?;
                events = self.outputs(events, lines, scope)?;
            }
            Ok(Box::new(events) as Batch)
        })
    }

    fn save<'a>(
        &'a mut self,
        whole: Shards,
        now: Millis,
        scope: &'a mut Scope,
    ) -> Work<'a, Vec<(u8, Piece)>> {
        Box::pin(async move {
            if self.ahead.take().is_some() {
                self.catch_up(scope).await?;
            }
            if self.table.sweep(now) {
                let details = json!({"now": now, "lateness": scope.lateness.span});
                self.process(scope)
                    .await?
                    .call(self.class.number, "sweep", Vec::new(), &details)
                    .await?;
            }
            self.table
                .save(whole, |state, _| match *state {})
                .map_err(|error| error.halt(&self.class.kind))
        })
    }

    fn read<'a>(
        &'a mut self,
        key: &'a str,
        form: Form,
        now: Millis,
        scope: &'a mut Scope,
    ) -> Work<'a, Option<Bytes>> {
        Box::pin(async move {
            let details = json!({"key": key, "now": now, "is_view": matches!(form, Form::View)});
            let process = self.process(scope).await?;
            match process.call(self.class.number, "read", Vec::new(), &details).await {
                // The state is lost, but readers must not be able to make a stream stuck.
                Err(Halt::Crashed { reason, .. }) => Err(Halt::Transient(reason)),
                Err(halt) if process.has_hung() => {
                    Err(Halt::Transient(format!("in the `view` of {key:?}, {}", halt.reason())))
                }
                lines => Ok(lines?.pop()),
            }
        })
    }

    fn holdings(&self) -> Holdings {
        let saved = self.table.holdings();
        self.ahead.map_or(saved, |(keys, due)| Holdings { keys, due, ..saved })
    }
}

impl Actors {
    async fn process(&mut self, scope: &mut Scope) -> Result<Arc<Process>, Halt> {
        let process = self.class.code.process(scope).await?;
        for sections in take(&mut self.unsent).chunks(64) {
            process.call(self.class.number, "restore", as_lines(sections), &json!({})).await?;
        }
        Ok(process)
    }

    async fn handle(
        &mut self,
        events: &Events<Json>,
        tick: Tick,
        scope: &mut Scope,
    ) -> Result<Vec<Bytes>, Halt> {
        let process = self.process(scope).await?;
        let unusual = events.iter().enumerate().filter_map(|(index, Event { stamp, .. })| {
            let (time, origin, is_skipped) =
                (stamp.own_time(), stamp.origin(), scope.is_skipped(stamp, Place::Handler));
            (time != stamp.time || origin.is_some() || is_skipped)
                .then_some((index, time, origin, is_skipped))
        });
        let (kind, repairs) = (&self.class.kind, &scope.repairs);
        let checked =
            repairs.checked.keys.iter().filter(|it| it.0 == *kind).map(|it| it.1.as_str());
        let checked: Vec<_> = checked.collect();
        let round = Round {
            keys: events.iter().map(|event| event.value.key.as_str()).collect(),
            times: events.iter().map(|event| event.stamp.time).collect(),
            watermark: tick.watermark,
            until: tick.until(),
            lateness: scope.lateness,
            sends_once: scope.sends_once[self.name.number],
            missed_until: scope.gaps[self.name.number].missed_until,
            freed_until: scope.gaps[self.name.number].final_until,
            unusual: unusual.collect(),
            skipped_timers: repairs
                .skipped
                .iter()
                .filter_map(|it| it.as_timer(self.name.number))
                .collect(),
            checked_keys: (checked.is_empty() || tick.number > repairs.checked.until)
                .then_some(checked),
        };
        let values = as_lines(events.iter().map(|event| &event.value.text));
        let culprit = || {
            let (stamp, key) = match process.doing()? {
                Doing::Event(index) => {
                    events.get(index).map(|it| (it.stamp.clone(), it.value.key.clone()))?
                }
                Doing::Timer(time, key) => (self.name.timer(time, &key), key),
                Doing::State(_) => return None,
            };
            Some((format!("{kind} {key:?}"), stamp))
        };
        let call = process.call(self.class.number, "run", values, &round);
        let handled = naming_slow_events(call, &culprit, &*scope.tell).await;
        handled.map_err(|halt| match (self.blame_size(&halt), culprit()) {
            (Some(halt), _) => halt,
            (None, Some((who, stamp))) => blame(halt, &who, stamp),
            (None, None) => self.blame_state(&process, halt),
        })
    }

    /// If a process with a large state runs out of memory, the event that it was handling is not the cause.
    fn blame_size(&self, halt: &Halt) -> Option<Halt> {
        let (Holdings { keys, bytes, .. }, why) = (self.holdings(), halt.reason());
        let is_large = bytes.max(keys * KEY_BYTES_MIN) >= LARGE_STATE_BYTES;
        let kind = &self.class.kind;
        (is_large && why.to_lowercase().contains("memory")).then(|| {
            let remedy = format!("give the node more memory, add nodes, or let {kind} forget old keys");
            let reason = format!("the state of {kind} has outgrown the memory, with {keys} keys in one worker: {remedy} ({why})");
            Halt::Crashed { reason, event: None }
        })
    }

    fn blame_state(&self, process: &Process, halt: Halt) -> Halt {
        match (process.doing(), halt) {
            (Some(Doing::State(key)), Halt::Stuck { reason, .. }) => {
                Halt::of_key(&self.class.kind, &key, reason)
            }
            (_, halt) => halt,
        }
    }

    fn outputs(
        &mut self,
        events: Events<Json>,
        mut lines: Vec<Bytes>,
        scope: &mut Scope,
    ) -> Result<Events<Json>, Halt> {
        let handled: Handled = decode(&lines.pop().unwrap_or_default())?;
        let (name, unknown) = (&self.name, || malformed("it names no event"));
        self.ahead = Some((handled.keys, handled.due));
        handled.doubts.into_iter().for_each(|(doubt, count)| name.doubt(doubt, count, scope));
        let unmatched = handled.unmatched.iter().filter(|it| **it < scope.passages.known_from);
        name.doubt(Doubt::UnmatchedRevision, unmatched.count() as u64, scope);
        // A timer stands among the causes as an event without a text.
        let (count, mut causes) = (events.len(), Vec::from(events));
        scope.tallies.timers += handled.timers.len() as u64;
        for (time, key, root) in handled.timers {
            let stamp = match root {
                None => name.timer(time, &key),
                Some(root) => causes.get(root).ok_or_else(unknown)?.stamp.overdue(time, name.hash),
            };
            causes.push(Event { stamp, value: Json { key, ..Json::default() } });
        }
        for (index, reason) in handled.bad {
            let cause = causes.get(index).ok_or_else(unknown)?;
            let text = if index < count { text_if_unrecorded(cause) } else { String::new() };
            scope.set_aside(&cause.stamp, text, reason.unwrap_or_else(|| SKIPPED.into()));
        }
        let places = handled.causes.chunk_by(usize::eq).flat_map(|same| same.iter().enumerate());
        let mut results = handled.results.into_iter().peekable();
        let mut outputs = Events::with_capacity(lines.len());
        for ((index, cause), text) in places.zip(lines) {
            let Event { stamp, value } = causes.get(*cause).ok_or_else(unknown)?;
            let mut stamp = stamp.output(index, name.hash);
            if let Some((_, window)) = results.next_if(|(output, _)| *output == outputs.len()) {
                name.mark_result(&mut stamp, &value.key, window);
            }
            if stamp.is_unexpected_revision() && handled.expecting.contains(cause) {
                stamp.expect_revision();
            }
            outputs.push_back(Event { stamp, value: Json::of(text) });
        }
        Ok(outputs)
    }

    /// Copies the changed keys into the table. Each has a line with its state, which is empty if it is gone.
    async fn catch_up(&mut self, scope: &mut Scope) -> Result<(), Halt> {
        let process = self.process(scope).await?;
        let saved = process.call(self.class.number, "save", Vec::new(), &json!({})).await;
        let mut states = saved.map_err(|halt| self.blame_state(&process, halt))?;
        let keys: Vec<(String, Millis, Vec<Millis>)> = decode(&states.pop().unwrap_or_default())?;
        for ((key, last_event, timers), state) in keys.into_iter().zip(states) {
            self.table.apply(&key, Order::Forget);
            let occasion = Occasion::Event { now: last_event, time: last_event };
            *self.table.touch(&key, occasion).state = State::Stored(state[..].into());
            self.table.restore_timers(&key, &timers);
            if state.is_empty() {
                self.table.apply(&key, Order::Forget);
            }
        }
        Ok(())
    }
}
