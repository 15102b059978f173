//! Adds the row of a table to each event. Each node holds the table in memory, and reloads it when it changes.
//!
//! An event gets the row that its node has when it is handled, so a repeated round may get a newer one.

use std::collections::HashMap;
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use mobula_actors::Wire;
use mobula_connectors::{Fetched, Rest};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch::Sender;

use crate::batch::{Batch, Event, Events, PartitionId, Place, Stamp, typed};
use crate::error::{Halt, Work, catch_panic};
use crate::graph::{Graph, SourceSpec};
use crate::limits::{ROUND_RECORDS, TABLE_CHECK_INTERVAL};
use crate::steps::scope::text_if_unrecorded;
use crate::steps::{Doubt, Remark, Scope, Step};
use crate::time::pause;

/// The stamps of rows must not be mistaken for those of events.
const TABLE: PartitionId = PartitionId { source: u16::MAX, number: 0 };

pub(crate) struct Lookup<T, R, U> {
    /// These two return the spellings of a key, the closest first. Without any, nothing matches.
    pub(crate) event_key: Box<dyn Fn(&T) -> Result<Vec<String>, String> + Send + Sync>,
    pub(crate) row_key: Box<dyn Fn(&R) -> Result<Vec<String>, String> + Send + Sync>,
    /// Returns the names of the fields of a row, unless its type says them.
    pub(crate) columns_of: Option<fn(&R) -> Vec<String>>,
    /// It also gets the names of all columns of the table.
    pub(crate) combine:
        Box<dyn Fn(T, Option<&R>, &[String], &mut Scope) -> Result<U, String> + Send + Sync>,
}

struct LookupStep<T, R, U> {
    lookup: Lookup<T, R, U>,
    sources: Vec<SourceSpec>,
    table: Mutex<Option<Arc<Table<R>>>>,
    /// What warnings call it.
    name: String,
    /// A thread reloads the table for as long as this has a receiver.
    reloader: tokio::sync::Mutex<Sender<()>>,
    /// It keeps the thread of an earlier attempt from putting older rows in place of newer ones.
    loading: tokio::sync::Mutex<()>,
}

struct Table<R> {
    rows: Vec<R>,
    columns: Vec<String>,
    /// The rows by their keys as they are written, and by the other spellings of the keys.
    index: HashMap<String, usize>,
    aliases: HashMap<String, usize>,
    /// A key that has a spelling in common with another.
    ambiguous: Option<String>,
    /// What each source has said of its content before it was read.
    versions: Vec<Option<u64>>,
}

impl<T: Wire, R: Wire + Sync, U: Wire> Lookup<T, R, U> {
    /// `table` has only sources.
    pub(crate) fn add_to(self, graph: &mut Graph, table: Graph) {
        let name = format!("the `lookup` in {}", table.source_names().join(" and "));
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
        let (sources, (table, reloader, loading)) = (table.sources, Default::default());
        graph.add_step(Box::new(Arc::new(LookupStep {
            lookup: self,
            sources,
            table,
            name,
            reloader,
            loading,
        })));
    }
}

impl<T: Wire, R: Wire + Sync, U: Wire> Step for Arc<LookupStep<T, R, U>> {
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
                match catch_panic(|| self.look_up(value, &table, scope)).flatten() {
                    Ok(value) => results.push_back(Event { stamp, value }),
                    Err(why) => scope.set_aside(&stamp, text, format!("in `lookup`, {why}")),
                }
            }
            Ok(Box::new(results))
        })
    }
}

impl<T: Wire, R: Wire + Sync, U: Wire> LookupStep<T, R, U> {
    fn look_up(&self, event: T, table: &Table<R>, scope: &mut Scope) -> Result<U, String> {
        let spellings = (self.lookup.event_key)(&event)?;
        let row = spellings.iter().find_map(|key| table.row(key));
        if row.is_none() && !spellings.is_empty() {
            scope.doubt(&self.name, Doubt::MissingRow, 1);
        }
        (self.lookup.combine)(event, row, &table.columns, scope)
    }

    /// The first events after a start wait until the table is up to date, since they may belong to a repeated round
    /// that another node has given newer rows. From then on, a thread reloads it beside the rounds.
    async fn current_table(self: &Arc<Self>, scope: &mut Scope) -> Result<Arc<Table<R>>, Halt> {
        let mut reloader = self.reloader.lock().await;
        if let Some(table) = self.table.lock().clone().filter(|_| !reloader.is_closed()) {
            return Ok(table);
        }
        let table = self.refresh(scope).await?;
        *reloader = Sender::new(());
        let receiver = reloader.subscribe();
        let (work, runtime) =
            (self.clone().reload(reloader.clone(), (scope.another)()), Handle::current());
        let started =
            thread::Builder::new().name("lookup".into()).spawn(move || runtime.block_on(work));
        started.map_err(|why| Halt::Transient(format!("{} gets no thread: {why}", self.name)))?;
        scope.threads.push(receiver);
        Ok(table)
    }

    async fn reload(self: Arc<Self>, reloader: Sender<()>, mut scope: Scope) {
        let reloads = async {
            loop {
                pause(TABLE_CHECK_INTERVAL).await;
                // Only the first load can fail.
                let _ = self.refresh(&mut scope).await;
                // The next reload may be far off, and a process that has failed is of no use for it.
                scope.process = None;
            }
        };
        tokio::select! {
            biased;
            () = reloader.closed() => {}
            () = reloads => {}
        }
    }

    /// Loads the table if it has changed.
    async fn refresh(&self, scope: &mut Scope) -> Result<Arc<Table<R>>, Halt> {
        let _loading = self.loading.lock().await;
        let known = self.table.lock().clone();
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
        // The old table is freed after the lock has been released.
        let _old = self.table.lock().replace(table.clone());
        Ok(table)
    }

    async fn load(
        &self,
        versions: Vec<Option<u64>>,
        scope: &mut Scope,
    ) -> Result<Arc<Table<R>>, Halt> {
        let (rows, columns, index, aliases, ambiguous) = Default::default();
        let mut table = Table { rows, columns, index, aliases, ambiguous, versions };
        for source in &self.sources {
            let (name, start) = (source.input.name(), [(0, None)]);
            let halt = |fault| Halt::of(&name, &fault);
            let guessing = scope.guessing(&*source.input);
            let input = guessing.as_ref().unwrap_or(&source.input);
            let mut reader = input.open("", &start).await.map_err(halt)?;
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
        if let Some(key) = &table.ambiguous {
            (scope.tell)(Remark::Warns(format!(
                "{} has the key {key:?} and another with the same value, so an event finds the right row only if its key is text that is spelled as in the table",
                self.name
            )));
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
        let guessing = scope.guessing(&*source.input);
        let input = guessing.as_ref().unwrap_or(&source.input);
        let columns = match earlier.filter(|columns| !columns.is_empty()) {
            Some(columns) => columns,
            None => input.columns().await.map_err(|fault| Halt::of(&name, &fault))?,
        };
        if columns.is_empty() {
            (scope.tell)(Remark::Warns(format!(
                "{name} has no rows, so `lookup` knows no columns and adds none: give it a row, or use a file with a header"
            )));
        }
        Ok(columns)
    }

    fn insert(&self, row: R, table: &mut Table<R>) -> Result<(), String> {
        let mut spellings = catch_panic(|| (self.lookup.row_key)(&row)).flatten()?.into_iter();
        let Some(key) = spellings.next() else { return Ok(()) };
        if table.index.contains_key(&key) {
            return Err(format!("an earlier row has the key {key:?} too"));
        }
        if spellings.as_slice().iter().chain([&key]).any(|it| table.row(it).is_some()) {
            table.ambiguous.get_or_insert_with(|| key.clone());
        }
        for alias in spellings {
            table.aliases.entry(alias).or_insert(table.rows.len());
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

impl<R> Table<R> {
    fn row(&self, key: &str) -> Option<&R> {
        self.index.get(key).or_else(|| self.aliases.get(key)).map(|index| &self.rows[*index])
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
