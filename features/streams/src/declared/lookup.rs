//! Adds the row of a table to each event. Each node holds the table in memory, and reloads it when it changes.
//!
//! An event gets the row that its node has when it is handled, so a repeated round may get a newer one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use mobula_actors::Wire;
use mobula_connectors::{Fetched, Rest};
use parking_lot::Mutex;

use crate::batch::{Batch, Event, Events, PartitionId, Place, Stamp, typed};
use crate::error::{Halt, Work, catch_panic};
use crate::graph::{Graph, SourceSpec};
use crate::limits::{ROUND_RECORDS, TABLE_CHECK_INTERVAL};
use crate::steps::scope::text_if_unrecorded;
use crate::steps::{Remark, Scope, Step};

/// The stamps of rows must not be mistaken for those of events.
const TABLE: PartitionId = PartitionId { source: u16::MAX, number: 0 };

pub(crate) struct Lookup<T, R, U> {
    /// An event without a key matches no row.
    pub(crate) event_key: Box<dyn Fn(&T) -> Result<Option<String>, String> + Send + Sync>,
    pub(crate) row_key: Box<dyn Fn(&R) -> Result<Option<String>, String> + Send + Sync>,
    /// Returns the names of the fields of a row, unless its type says them.
    pub(crate) columns_of: Option<fn(&R) -> Vec<String>>,
    /// It also gets the names of all columns of the table.
    pub(crate) combine: Box<dyn Fn(T, Option<&R>, &[String]) -> Result<U, String> + Send + Sync>,
}

struct LookupStep<T, R, U> {
    lookup: Lookup<T, R, U>,
    sources: Vec<SourceSpec>,
    table: Mutex<Option<Arc<Table<R>>>>,
    /// When the sources were last asked for their versions. Whoever holds it loads the table.
    checked_at: tokio::sync::Mutex<Option<Instant>>,
}

struct Table<R> {
    rows: Vec<R>,
    columns: Vec<String>,
    index: HashMap<String, usize>,
    /// What each source has said of its content before it was read.
    versions: Vec<Option<u64>>,
}

impl<T: Wire, R: Wire + Sync, U: Wire> Lookup<T, R, U> {
    /// `table` has only sources.
    pub(crate) fn add_to(self, graph: &mut Graph, table: Graph) {
        graph.mistakes.extend(table.mistakes);
        for source in table.sources.iter().filter(|source| !source.input.ends()) {
            graph.mistakes.push(format!(
                "{} never ends, so it is no table for `lookup`",
                source.input.name()
            ));
        }
        graph
            .mistakes
            .extend(table.archive.map(|_| "the table of `lookup` has no `archive`".to_owned()));
        // The table may have changed by the time of a retraction, which would then go astray.
        graph.retractions.end_at("`lookup`");
        let (sources, (table, checked_at)) = (table.sources, Default::default());
        graph.add_step(Box::new(LookupStep { lookup: self, sources, table, checked_at }));
    }
}

impl<T: Wire, R: Wire + Sync, U: Wire> Step for LookupStep<T, R, U> {
    fn run<'a>(&'a self, batch: Batch, scope: &'a mut Scope) -> Work<'a, Batch> {
        Box::pin(async {
            let (events, mut results) = (typed::<T>(batch), Events::<U>::new());
            if events.is_empty() {
                return Ok(Box::new(results) as Batch);
            }
            let (table, watch) = (self.current_table(scope).await?, scope.watch.clone());
            let _watched = watch.begin("`lookup`", Place::Step);
            for event in events {
                if scope.skips(&event, Place::Step) {
                    continue;
                }
                watch.enter(&event.stamp);
                let (text, Event { stamp, value }) = (text_if_unrecorded(&event), event);
                match catch_panic(|| self.look_up(value, &table)).flatten() {
                    Ok(value) => results.push_back(Event { stamp, value }),
                    Err(why) => scope.set_aside(&stamp, text, format!("in `lookup`, {why}")),
                }
            }
            Ok(Box::new(results))
        })
    }
}

impl<T: Wire, R: Wire + Sync, U: Wire> LookupStep<T, R, U> {
    fn look_up(&self, event: T, table: &Table<R>) -> Result<U, String> {
        let index = (self.lookup.event_key)(&event)?.and_then(|key| table.index.get(&key));
        (self.lookup.combine)(event, index.map(|index| &table.rows[*index]), &table.columns)
    }

    /// One thread reloads the table, while the others go on with the old one.
    async fn current_table(&self, scope: &mut Scope) -> Result<Arc<Table<R>>, Halt> {
        let known = self.table.lock().clone();
        let mut checked_at = match (known, self.checked_at.try_lock()) {
            (_, Ok(checked_at)) => checked_at,
            (Some(table), Err(_)) => return Ok(table),
            (None, Err(_)) => self.checked_at.lock().await,
        };
        let known = self.table.lock().clone();
        if let Some(table) = &known
            && checked_at.is_some_and(|at| at.elapsed() < TABLE_CHECK_INTERVAL)
        {
            return Ok(table.clone());
        }
        let versions: Vec<_> = self.sources.iter().map(|source| source.input.version()).collect();
        let table = match known {
            Some(table) if table.versions == versions || versions.contains(&None) => table,
            Some(table) => self.load(versions, scope).await.unwrap_or_else(|halt| {
                let warning =
                    format!("{}; `lookup` goes on with the rows that it has", halt.reason());
                (scope.tell)(Remark::Warns(warning));
                table
            }),
            None => self.load(versions, scope).await?,
        };
        *checked_at = Some(Instant::now());
        Ok(self.table.lock().insert(table).clone())
    }

    async fn load(
        &self,
        versions: Vec<Option<u64>>,
        scope: &mut Scope,
    ) -> Result<Arc<Table<R>>, Halt> {
        let mut table =
            Table { rows: Vec::new(), columns: Vec::new(), index: HashMap::new(), versions };
        for source in &self.sources {
            let (name, start) = (source.input.name(), [(0, None)]);
            let halt = |fault| Halt::of(&name, &fault);
            let mut reader = source.input.open("", &start).await.map_err(halt)?;
            let (mut rest, mut problems) = (Rest::More, Vec::new());
            while rest != Rest::Finished {
                let fetched = reader.fetch(0, ROUND_RECORDS as usize).await.map_err(halt)?;
                rest = fetched.rest;
                for (offset, row) in decode(source, fetched, scope).await? {
                    problems.extend(
                        row.and_then(|row| self.insert(row, &mut table))
                            .err()
                            .map(|why| (offset, why)),
                    );
                }
            }
            let first = problems.first().map(|(offset, why)| (reader.locate(0, *offset), why));
            if let Some((place, why)) = first {
                let count = problems.len();
                if table.rows.is_empty() {
                    return Err(Halt::stuck(format!(
                        "{name} has no row for `lookup`; at {place}, {why}"
                    )));
                }
                (scope.tell)(Remark::Warns(format!(
                    "`lookup` leaves {count} rows of {name} out; at {place}, {why}"
                )));
            }
            reader.take_warnings().into_iter().for_each(|text| (scope.tell)(Remark::Warns(text)));
            if table.rows.is_empty() && self.lookup.columns_of.is_some() {
                table.columns = self.columns_without_rows(source, scope).await?;
            }
        }
        Ok(Arc::new(table))
    }

    /// The rows that it last had say most, since they are decoded.
    async fn columns_without_rows(
        &self,
        source: &SourceSpec,
        scope: &mut Scope,
    ) -> Result<Vec<String>, Halt> {
        let earlier = self.table.lock().as_ref().map(|table| table.columns.clone());
        let name = source.input.name();
        let columns = match earlier.filter(|columns| !columns.is_empty()) {
            Some(columns) => columns,
            None => source.input.columns().await.map_err(|fault| Halt::of(&name, &fault))?,
        };
        if columns.is_empty() {
            (scope.tell)(Remark::Warns(format!(
                "{name} has no rows, so `lookup` knows no columns and adds none: give it a row, or use a file with a header"
            )));
        }
        Ok(columns)
    }

    fn insert(&self, row: R, table: &mut Table<R>) -> Result<(), String> {
        let Some(key) = catch_panic(|| (self.lookup.row_key)(&row)).flatten()? else {
            return Ok(());
        };
        if table.index.contains_key(&key) {
            return Err(format!("an earlier row has the key {key:?} too"));
        }
        for name in self.lookup.columns_of.into_iter().flat_map(|columns_of| columns_of(&row)) {
            if !table.columns.contains(&name) {
                table.columns.push(name);
            }
        }
        table.index.insert(key, table.rows.len());
        table.rows.push(row);
        Ok(())
    }
}

/// Returns the offset of each record, with its row or why it has none.
async fn decode<R: Wire>(
    source: &SourceSpec,
    fetched: Fetched,
    scope: &mut Scope,
) -> Result<Vec<(u64, Result<R, String>)>, Halt> {
    let (mut rows, mut records, earlier) = (Vec::new(), Events::<Bytes>::new(), scope.bad.len());
    for record in fetched.records {
        match record.value {
            Ok(value) => {
                records.push_back(Event { stamp: Stamp::of_record(0, TABLE, record.offset), value })
            }
            Err(why) => rows.push((record.offset, Err(why))),
        }
    }
    let decoded = source.decode.run(Box::new(records), scope).await?;
    rows.extend(scope.bad.drain(earlier..).map(|it| (it.stamp.offset, Err(it.reason))));
    if let Some((_, why)) = scope.undecided.take() {
        return Err(Halt::Transient(format!(
            "{} cannot be decoded now: {why}",
            source.input.name()
        )));
    }
    rows.extend(typed::<R>(decoded).into_iter().map(|row| (row.stamp.offset, Ok(row.value))));
    Ok(rows)
}
