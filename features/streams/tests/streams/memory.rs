//! A source and a sink in memory, which outlive the nodes of a test.

use std::collections::HashMap;
use std::future::ready;
use std::sync::Arc;

use mobula_actors::{Fault, Wire};
use mobula_connectors::{
    Fetched, Input, Item, Outcome, Output, Position, Reader, Record, Rest, Writer,
};
use mobula_node::testing::eventually;
use mobula_streams::{Sink, Source};
use parking_lot::Mutex;
use serde::Serialize;

#[derive(Clone)]
pub(crate) struct Topic(pub(crate) Arc<Mutex<Log>>);

#[derive(Default)]
pub(crate) struct Log {
    pub(crate) name: &'static str,
    pub(crate) partitions: Vec<Vec<String>>,
    pub(crate) is_closed: bool,
    pub(crate) is_down: bool,
    /// The next fetch reports that it was created anew.
    pub(crate) is_replaced: bool,
    /// It has records, but gives none, like a broker with an open transaction.
    pub(crate) holds_back: bool,
    pub(crate) begins_at_end: bool,
    /// No reader can be opened meanwhile, so a stream stays in its start.
    pub(crate) delays_opening: bool,
    pub(crate) openings: usize,
    pub(crate) outage_max: Option<std::time::Duration>,
    /// It serves as the identity.
    pub(crate) cluster: Option<&'static str>,
}

impl Topic {
    pub(crate) fn new(partitions: usize) -> Self {
        Self(Arc::new(Mutex::new(Log {
            name: "topic",
            partitions: vec![Vec::new(); partitions],
            ..Log::default()
        })))
    }

    /// Returns a topic of one partition that ends after these events.
    pub(crate) fn of(events: impl IntoIterator<Item: Serialize>) -> Self {
        let topic = Self::new(1);
        topic.push(0, events);
        topic.close();
        topic
    }

    pub(crate) fn push(&self, partition: usize, events: impl IntoIterator<Item: Serialize>) {
        self.0.lock().partitions[partition]
            .extend(events.into_iter().map(|it| serde_json::to_string(&it).unwrap()));
    }

    pub(crate) fn close(&self) {
        self.0.lock().is_closed = true;
    }

    pub(crate) fn source<T: Wire>(&self) -> Source<T> {
        Source::new(self.clone())
    }
}

impl Input for Topic {
    fn name(&self) -> String {
        self.0.lock().name.into()
    }

    fn ends(&self) -> bool {
        self.0.lock().is_closed
    }

    fn outage_max(&self) -> Option<std::time::Duration> {
        self.0.lock().outage_max
    }

    fn identify<'a>(&'a self, _: Option<&'a str>) -> Outcome<'a, Option<String>> {
        Box::pin(ready(Ok(self.0.lock().cluster.map(String::from))))
    }

    fn has_moved(&self, earlier: &str, present: &str) -> bool {
        earlier != present
    }

    fn partitions(&self) -> Outcome<'_, u32> {
        Box::pin(async { Ok(self.0.lock().partitions.len() as u32) })
    }

    fn first_positions<'a>(&'a self, _stream: &'a str) -> Outcome<'a, Vec<(u32, Position)>> {
        let log = self.0.lock();
        let ends = (0..).zip(&log.partitions).map(|(number, all)| (number, all.len().to_string()));
        Box::pin(ready(Ok(ends.filter(|_| log.begins_at_end).collect())))
    }

    fn offset_after(&self, position: &Position) -> Option<u64> {
        position.parse().ok()
    }

    /// The broker's timestamp of a record is its offset.
    fn positions_at(&self, time: i64) -> Outcome<'_, Vec<(u32, Position)>> {
        Box::pin(ready(Ok(vec![(0, time.to_string())])))
    }

    fn lags<'a>(&'a self, from: &'a [(u32, Option<Position>)]) -> Outcome<'a, Vec<(u32, u64)>> {
        let log = self.0.lock();
        let lag = |(number, at): &(u32, Option<Position>)| {
            (*number, log.partitions[*number as usize].len().saturating_sub(index(at)) as u64)
        };
        Box::pin(ready(Ok(from.iter().map(lag).collect())))
    }

    fn open<'a>(
        &'a self,
        _: &'a str,
        from: &'a [(u32, Option<Position>)],
    ) -> Outcome<'a, Box<dyn Reader>> {
        let next = from.iter().map(|(number, at)| (*number, index(at)));
        let reader = Cursor {
            topic: self.clone(),
            next: next.collect(),
            random: fastrand::Rng::with_seed(7),
        };
        self.0.lock().openings += 1;
        Box::pin(async {
            while self.0.lock().delays_opening {
                tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            }
            Ok(Box::new(reader) as _)
        })
    }
}

fn index(position: &Option<Position>) -> usize {
    position.as_ref().map_or(0, |at| at.parse().unwrap())
}

struct Cursor {
    topic: Topic,
    next: HashMap<u32, usize>,
    random: fastrand::Rng,
}

impl Reader for Cursor {
    fn fetch(&mut self, partition: u32, limit: usize) -> Outcome<'_, Fetched> {
        Box::pin(async move {
            let (mut log, next) = (self.topic.0.lock(), self.next.get_mut(&partition).unwrap());
            if std::mem::take(&mut log.is_replaced) {
                return Err(mobula_connectors::replaced("it was created anew"));
            }
            if log.is_down {
                return Err(Fault::new("it is down"));
            }
            let all = &log.partitions[partition as usize];
            let most = if log.holds_back { 0 } else { self.random.usize(1..=limit.min(200)) };
            let taken = *next..all.len().min(*next + most);
            let record = |at: usize| Record {
                offset: at as u64,
                time: None,
                value: Ok(all[at].clone().into()),
            };
            *next = taken.end;
            let lag = (all.len() - *next) as u64;
            let rest = match (lag, log.is_closed) {
                (0, true) => Rest::Finished,
                (0, false) => Rest::CaughtUp,
                _ => Rest::More,
            };
            Ok(Fetched {
                records: taken.map(record).collect(),
                position: next.to_string(),
                rest,
                lag,
            })
        })
    }
}

#[derive(Clone)]
pub(crate) struct MemoryTable(&'static str, pub(crate) Arc<Mutex<Rows>>);

#[derive(Default)]
pub(crate) struct Rows {
    items: Vec<Item>,
    round: Option<u64>,
    /// Each write takes effect, but is reported as failed.
    pub(crate) loses_answers: bool,
    pub(crate) refuses_writes: bool,
    /// It refuses a row with this text for good.
    pub(crate) refuses: Option<&'static str>,
}

impl MemoryTable {
    pub(crate) fn new(name: &'static str) -> Self {
        Self(name, Arc::default())
    }

    pub(crate) fn sink<T: Wire>(&self) -> Sink<T> {
        Sink::new(self.clone())
    }

    pub(crate) fn rows<T: Wire>(&self) -> Vec<T> {
        self.1
            .lock()
            .items
            .iter()
            .map(|item| serde_json::from_slice(&item.value).unwrap())
            .collect()
    }

    pub(crate) async fn at_least<T: Wire>(&self, count: usize) -> Vec<T> {
        eventually(async || self.1.lock().items.len() >= count).await;
        self.rows()
    }
}

impl Output for MemoryTable {
    fn name(&self) -> String {
        self.0.into()
    }

    fn takes_any_bytes(&self) -> bool {
        true
    }

    fn open<'a>(&'a self, _: &'a str) -> Outcome<'a, Box<dyn Writer>> {
        Box::pin(async { Ok(Box::new(Session(self.clone(), self.1.lock().round, None)) as _) })
    }
}

/// The table, its round when it was opened or last written, and the index of a refused row.
struct Session(MemoryTable, Option<u64>, Option<usize>);

impl Writer for Session {
    fn delivered(&self) -> Option<u64> {
        self.1
    }

    fn refused_item(&self) -> Option<usize> {
        self.2
    }

    fn write<'a>(&'a mut self, round: u64, items: &'a [Item]) -> Outcome<'a, ()> {
        Box::pin(async move {
            let mut rows = self.0.1.lock();
            if rows.refuses_writes || rows.round != self.1 {
                return Err(Fault::new("it refuses this writer"));
            }
            self.2 = rows
                .refuses
                .and_then(|text| items.iter().position(|it| it.value == format!("{text:?}")));
            if self.2.is_some() {
                return Err(Fault::permanent("it refuses a row"));
            }
            rows.items.extend_from_slice(items);
            (rows.round, self.1) = (Some(round), Some(round));
            if rows.loses_answers { Err(Fault::new("no answer")) } else { Ok(()) }
        })
    }
}
