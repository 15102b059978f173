//! Pairs the events of two sides that have the same key and are close in time.
//!
//! A pair is sent when its second event comes, and has the later of the two times. It needs no timer, and a late
//! event only adds pairs. They are retracted only if their left event is a result that is retracted.

use std::collections::VecDeque;
use std::future::ready;
use std::mem::take;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::Wire;
use serde::{Deserialize, Serialize};

use super::keys::live;
use super::{Declaration, Declared, Reach, as_json};
use crate::batch::{Batch, Event, Events, Place, Stamp, hash, typed};
use crate::error::{Halt, Work, catch_panic};
use crate::format::{Shards, Tick};
use crate::graph::Graph;
use crate::limits::{UNCOUNTED_PAIRS_MAX, WINDOW_LENGTH_MAX};
use crate::spool::Piece;
use crate::steps::keyed::{KeyOf, StageName};
use crate::steps::plain::each;
use crate::steps::scope::text_if_unrecorded;
use crate::steps::table::{Occasion, StateTable, encode};
use crate::steps::{Doubt, Form, Holdings, Scope, Stage};
use crate::time::Millis;
use crate::windows::Origin;

pub(crate) struct Join<L, R, U> {
    pub(crate) left_key: KeyOf<L>,
    pub(crate) right_key: KeyOf<R>,
    pub(crate) within: Millis,
    pub(crate) combine: Box<dyn Fn(&L, &R, &mut Scope) -> Result<U, String> + Send + Sync>,
}

#[derive(Serialize, Deserialize)]
enum Side<L, R> {
    Left(L),
    Right(R),
}

/// The events of one key that may still find a partner, in the order of their times.
#[derive(Serialize, Deserialize)]
struct Waiting<L, R> {
    left: VecDeque<(Millis, Option<Origin>, L)>,
    right: VecDeque<(Millis, R)>,
}

struct Joining<L, R, U> {
    pairs: Pairs<L, R, U>,
    table: StateTable<Waiting<L, R>>,
    lateness: Millis,
}

/// Sends the pairs of a stage.
struct Pairs<L, R, U> {
    name: StageName,
    join: Arc<Join<L, R, U>>,
    outputs: Events<U>,
    /// The number of pairs that the current event has caused.
    count: usize,
    /// Why one of them could not be made.
    refusal: Option<String>,
    /// About how large the pairs of this round are that count against `memory`.
    bytes: usize,
    /// The most pairs that one of their events has caused, and its key.
    busiest: (usize, String),
}

impl<L: Wire, R: Wire, U: Wire> Join<L, R, U> {
    /// `what` describes the keys, as far as they are known.
    pub(crate) fn add_to(self, graph: &mut Graph, mut right: Graph, kind: &str, what: &str) {
        if !(0..=WINDOW_LENGTH_MAX).contains(&self.within) {
            graph
                .mistakes
                .push(format!("a join is within 0 ms to 100 years, not {} ms", self.within));
        }
        graph.add_step(each("`join`", |_, event: L, _| Ok(Some(Side::<L, R>::Left(event)))));
        right.add_step(each("`join`", |_, event: R, _| Ok(Some(Side::<L, R>::Right(event)))));
        graph.add_sources_of(right);
        let (within, name, join) = (self.within, kind.to_owned(), Arc::new(self));
        let keys = join.clone();
        graph.add_stage(Box::new(Declared::<Side<L, R>> {
            kind: kind.to_owned(),
            declaration: Declaration {
                text: format!("{what} within {within} ms"),
                reach: Reach::Join(within),
            },
            describe: |subject, program| program.stored::<(L, R)>(subject),
            key_of: Arc::new(move |event| keys.key_of(event)),
            start: Box::new(move |number, lateness| {
                let name = StageName::new(number, &name);
                let pairs = Pairs {
                    name,
                    join: join.clone(),
                    outputs: Events::new(),
                    count: 0,
                    refusal: None,
                    bytes: 0,
                    busiest: (0, String::new()),
                };
                let table =
                    StateTable::new(Some(within.saturating_add(lateness).saturating_add(1)), 0);
                Box::new(Joining { pairs, table, lateness })
            }),
        }));
        graph.meet_sides(kind);
    }

    fn key_of(&self, event: &Side<L, R>) -> String {
        match event {
            Side::Left(left) => (self.left_key)(left),
            Side::Right(right) => (self.right_key)(right),
        }
    }

    /// Returns the times of the partners of an event.
    fn around(&self, time: Millis) -> Range<Millis> {
        time - self.within..time + self.within + 1
    }
}

impl<L: Wire, R: Wire, U: Wire> Joining<L, R, U> {
    fn run_round(&mut self, events: Events<Side<L, R>>, scope: &mut Scope) -> Result<Batch, Halt> {
        let watch = scope.watch.clone();
        let _watched = watch.begin(self.pairs.name.kind(), Place::Handler);
        (self.pairs.bytes, self.pairs.busiest.0) = (0, 0);
        for event in events {
            if !scope.skips(&event, Place::Handler) {
                watch.enter(&event.stamp);
                self.handle(event, scope)?;
            }
        }
        Ok(Box::new(take(&mut self.pairs.outputs)))
    }

    fn handle(&mut self, event: Event<Side<L, R>>, scope: &mut Scope) -> Result<(), Halt> {
        let (text, Event { stamp, value }) = (text_if_unrecorded(&event), event);
        let (Self { pairs, table, lateness }, origin) = (self, stamp.origin());
        let (now, time, number) = (stamp.time, stamp.own_time(), pairs.name.number);
        let horizon = scope.gaps[number].horizon(now, *lateness, scope.quiet_until);
        let revision = origin.filter(|origin| origin.revision > 0);
        // Some partners of an earlier event may have been dropped.
        if time < horizon || (revision.is_some() && scope.sends_once[number]) {
            pairs.name.doubt(
                if time < horizon { Doubt::BeyondLateness } else { Doubt::SentOnce },
                1,
                scope,
            );
            return Ok(());
        }
        let key = pairs.join.key_of(&value);
        let Waiting { left, right } =
            live(table.touch(&key, Occasion::Event { now, time }).state, pairs.name.kind())?;
        let oldest = horizon - pairs.join.within;
        while left.pop_front_if(|it| it.0 < oldest).is_some() {}
        while right.pop_front_if(|it| it.0 < oldest).is_some() {}
        pairs.count = 0;
        if let Some(revision) = revision {
            left.retain(|earlier| {
                let is_replaced = earlier.1.is_some_and(|it| revision.replaces(&it));
                if is_replaced {
                    pairs.send_all(&stamp, earlier, right, Origin::retracted, scope);
                }
                !is_replaced
            });
        }
        match value {
            Side::Left(_) if origin.is_some_and(|origin| origin.is_retraction()) => {}
            Side::Left(value) => {
                let new = (time, origin, value);
                pairs.send_all(&stamp, &new, right, |origin| origin, scope);
                left.insert(left.partition_point(|it| it.0 <= time), new);
            }
            Side::Right(value) => {
                let (new, times) = ((time, value), pairs.join.around(time));
                let partners = left.range(left.partition_point(|it| it.0 < times.start)..);
                for partner in partners.take_while(|it| it.0 < times.end) {
                    pairs.send(&stamp, partner, &new, |origin| origin, scope);
                }
                right.insert(right.partition_point(|it| it.0 <= time), new);
            }
        }
        if let Some(why) = pairs.refusal.take() {
            scope.set_aside(
                &stamp,
                text,
                format!("{} {key:?} has no result for a pair: {why}", pairs.name.kind()),
            );
        }
        pairs.check_size(key, scope.memory_bytes)
    }

    /// Returns the events that wait for a partner.
    fn view(&mut self, key: &str, form: Form, now: Millis) -> Result<Option<Bytes>, Halt> {
        let kind = self.pairs.name.kind();
        if let Form::State = form {
            return Err(Halt::stuck(format!("{kind} is declared, so it has only a view")));
        }
        let Some((state, _)) = self.table.get(key, now) else { return Ok(None) };
        let Waiting { left, right } = &*live(state, kind)?;
        let (left, right) =
            (left.iter().map(|it| &it.2).collect(), right.iter().map(|it| &it.1).collect());
        as_json(&View { left, right })
    }
}

#[derive(Serialize)]
struct View<'a, L, R> {
    left: Vec<&'a L>,
    right: Vec<&'a R>,
}

impl<L: Wire, R: Wire, U: Wire> Pairs<L, R, U> {
    /// All pairs of a round are in memory at once, and their number grows with the square of the events of a key.
    fn check_size(&mut self, key: String, limit: u64) -> Result<(), Halt> {
        if self.count < 2 || self.outputs.len() <= UNCOUNTED_PAIRS_MAX {
            return Ok(());
        }
        let sample = self.outputs.back().and_then(|pair| rmp_serde::to_vec(&pair.value).ok());
        self.bytes += self.count * (size_of::<Event<U>>() + sample.map_or(0, |it| it.len()));
        if self.count > self.busiest.0 {
            self.busiest = (self.count, key);
        }
        if self.bytes as u64 <= limit {
            return Ok(());
        }
        let (kind, (count, key)) = (self.name.kind(), &self.busiest);
        Err(Halt::stuck(format!(
            "{kind} makes more pairs at once than fit into the {limit} bytes that `memory` allows, and one event with the key {key:?} has {count} partners: drop that key with `filter`, or raise `memory`"
        )))
    }

    fn send_all(
        &mut self,
        cause: &Stamp,
        left: &(Millis, Option<Origin>, L),
        right: &VecDeque<(Millis, R)>,
        mark: fn(Origin) -> Origin,
        scope: &mut Scope,
    ) {
        let times = self.join.around(left.0);
        let partners = right.range(right.partition_point(|it| it.0 < times.start)..);
        for partner in partners.take_while(|it| it.0 < times.end) {
            self.send(cause, left, partner, mark, scope);
        }
    }

    /// `mark` makes the pair a retraction, or leaves it as it is.
    fn send(
        &mut self,
        cause: &Stamp,
        (left_time, origin, left): &(Millis, Option<Origin>, L),
        (right_time, right): &(Millis, R),
        mark: fn(Origin) -> Origin,
        scope: &mut Scope,
    ) {
        let value = match catch_panic(|| (self.join.combine)(left, right, scope)).flatten() {
            Ok(value) => value,
            Err(why) => return self.refusal = Some(why),
        };
        let (mut stamp, time) =
            (cause.output(self.count, self.name.hash), *left_time.max(right_time));
        match origin {
            // All pairs of a result are retracted together, so they can share its identity.
            Some(Origin { source, start, .. }) => {
                let numbers = [self.name.hash, *source, *start as u64].into_iter();
                let source = hash(numbers.flat_map(u64::to_le_bytes));
                stamp.follow_from(mark(Origin::of_declared(source, time..time + 1)));
            }
            None => stamp.detach(time),
        }
        self.outputs.push_back(Event { stamp, value });
        self.count += 1;
    }
}

impl<L: Wire, R: Wire, U: Wire> Stage for Joining<L, R, U> {
    fn restore(&mut self, keys: &[u8]) -> Result<(), Halt> {
        self.table.restore(keys)
    }

    fn run<'a>(
        &'a mut self,
        events: Option<Batch>,
        _: Tick,
        scope: &'a mut Scope,
    ) -> Work<'a, Batch> {
        Box::pin(ready(self.run_round(events.map_or_default(typed), scope)))
    }

    fn save<'a>(
        &'a mut self,
        whole: Shards,
        now: Millis,
        _: &'a mut Scope,
    ) -> Work<'a, Vec<(u8, Piece)>> {
        self.table.sweep(now);
        let saved = self.table.save(whole, |state, bytes| encode(state, bytes));
        Box::pin(ready(saved.map_err(|error| error.halt_of_declared(self.pairs.name.kind()))))
    }

    fn read<'a>(
        &'a mut self,
        key: &'a str,
        form: Form,
        now: Millis,
        scope: &'a mut Scope,
    ) -> Work<'a, Option<Bytes>> {
        scope.watch.enter_read();
        Box::pin(ready(self.view(key, form, now)))
    }

    fn holdings(&self) -> Holdings {
        self.table.holdings()
    }
}

impl<L, R> Default for Waiting<L, R> {
    fn default() -> Self {
        Self { left: VecDeque::new(), right: VecDeque::new() }
    }
}
