//! A journal in an SQLite file, or in memory.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use mobula_platform::files::{self, Location};
use parking_lot::Mutex;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, TransactionBehavior, params_from_iter};

use super::{Batch, Commit, Embedded, Row, Statement, Store, Value, Written, schema, sql};
use crate::error::{JournalError, Result};

/// How long a write waits for another process, such as the command `mobula`.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

const SETTINGS: &str =
    "PRAGMA synchronous = FULL; PRAGMA fullfsync = ON; PRAGMA secure_delete = ON;
    PRAGMA cache_size = -16384; PRAGMA wal_autocheckpoint = 4096;";

const IS_CURRENT: &str = "SELECT 1 FROM mobula_actor WHERE id = ?1 AND run = ?2
    AND (?3 = 1 OR EXISTS (SELECT 1 FROM mobula_record WHERE actor = ?1 AND sequence >= ?3 - 1))";

const APPEND: &str = "INSERT INTO mobula_record VALUES (?1, ?2, ?3) ON CONFLICT DO NOTHING";

pub(crate) struct Sqlite {
    name: String,
    writer: Arc<SharedConnection>,
    /// A connection of its own, so that reads do not wait for a commit.
    reader: Arc<SharedConnection>,
    risk: Option<&'static str>,
    /// Off for a journal that simulated nodes share, since a paused one would keep its turn.
    pub(crate) takes_turns: bool,
}

struct SharedConnection {
    /// Only a thread that is running takes this, so no thread waits for work that is still queued.
    connection: Mutex<Connection>,
    /// Tasks wait here, so that they do not each occupy a thread.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Sqlite {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let name = path.display().to_string();
        // An absolute path is never taken for a URI or for the name of a temporary database.
        let path = std::path::absolute(path).map_err(|error| failed(&name, error))?;
        let location = files::location(&path);
        if location == Location::Network {
            return Err(failed(
                &name,
                "SQLite is not safe on a network file system: use a local disk or PostgreSQL",
            ));
        }
        let connect =
            || Connection::open(&path).and_then(configure).map_err(|error| refused(&name, &error));
        let risk = (location == Location::MaybeNetwork).then_some(
            "the journal is on FUSE or 9p, where SQLite may lose or damage data: use a local disk",
        );
        risk.inspect(|risk| tracing::warn!(target: "mobula::durable", "{risk}"));
        Ok(Self { writer: connect()?, reader: connect()?, name, risk, takes_turns: true })
    }

    pub(crate) fn memory() -> Result<Self> {
        let name = "in memory".to_owned();
        let writer = Connection::open_in_memory()
            .and_then(configure)
            .map_err(|error| failed(&name, error))?;
        Ok(Self { name, reader: writer.clone(), writer, risk: None, takes_turns: true })
    }

    async fn on<T: Send + 'static>(
        &self,
        shared: &Arc<SharedConnection>,
        work: impl FnOnce(&mut Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T> {
        let shared = shared.clone();
        let turn =
            if self.takes_turns { Some(shared.turn.clone().lock_owned().await) } else { None };
        let done = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            work(&mut shared.connection.lock())
        });
        let done = done.await;
        done.map_err(|error| failed(&self.name, error))?
            .map_err(|error| refused(&self.name, &error))
    }
}

impl Store for Sqlite {
    fn has_tables(&self) -> BoxFuture<'_, Result<bool>> {
        let query = sql!("SELECT 1 FROM sqlite_schema WHERE name = 'mobula_meta'");
        Box::pin(async { Ok(!self.read(query).await?.is_empty()) })
    }

    fn migrate(&self, script: &'static str) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.on(&self.writer, move |connection| {
            let transaction =
                connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
            let script = script.split("-- PostgreSQL only:").next().unwrap_or_default();
            transaction.execute_batch(&schema(
                script,
                "INTEGER PRIMARY KEY AUTOINCREMENT",
                "BLOB",
            ))?;
            transaction.commit()
        }))
    }

    fn read(&self, query: Statement) -> BoxFuture<'_, Result<Vec<Row>>> {
        Box::pin(self.on(&self.reader, move |connection| run(connection, &query)))
    }

    fn write(&self, batch: Arc<Batch>) -> BoxFuture<'_, Result<Written>> {
        Box::pin(self.on(&self.writer, move |connection| write(connection, &batch)))
    }

    fn embedded(&self) -> Option<&dyn Embedded> {
        Some(self)
    }

    fn version(&self) -> BoxFuture<'_, Option<u64>> {
        // The pragma reads a counter in shared memory, which leaves out the connection's own writes.
        let version = self.on(&self.reader, |connection| {
            let others: i64 = connection.query_row("PRAGMA data_version", (), |row| row.get(0))?;
            Ok(connection.total_changes().wrapping_add_signed(others))
        });
        Box::pin(async { version.await.ok() })
    }

    fn risk(&self) -> Option<&'static str> {
        self.risk
    }
}

impl Embedded for Sqlite {
    fn write_here(&self, batch: &Batch) -> Result<Written> {
        write(&mut self.writer.connection.lock(), batch)
            .map_err(|error| refused(&self.name, &error))
    }
}

fn write(connection: &mut Connection, batch: &Batch) -> rusqlite::Result<Written> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let stored = append(&transaction, &batch.commits)?;
    let rows = batch.statements.iter().map(|statement| run(&transaction, statement));
    let rows = rows.collect::<rusqlite::Result<_>>()?;
    transaction.commit()?;
    Ok(Written { stored, rows })
}

fn configure(connection: Connection) -> rusqlite::Result<Arc<SharedConnection>> {
    connection.busy_timeout(BUSY_TIMEOUT)?;
    connection.set_prepared_statement_cache_capacity(64);
    for setting in SETTINGS.split_terminator(';').chain(["PRAGMA journal_mode = WAL"]) {
        run(&connection, &sql!(setting))?;
    }
    Ok(Arc::new(SharedConnection { connection: Mutex::new(connection), turn: Arc::default() }))
}

fn append(connection: &Connection, commits: &[Commit]) -> rusqlite::Result<Vec<bool>> {
    let mut is_current = connection.prepare_cached(IS_CURRENT)?;
    let mut append = connection.prepare_cached(APPEND)?;
    let mut stored = Vec::with_capacity(commits.len());
    for commit in commits {
        let accepted = is_current.exists((commit.actor, commit.run, commit.sequence))?;
        if accepted && append.execute((commit.actor, commit.sequence, commit.body.as_slice()))? == 1
        {
            commit.effects.iter().try_for_each(|effect| run(connection, effect).map(drop))?;
        }
        stored.push(accepted);
    }
    Ok(stored)
}

fn run(connection: &Connection, statement: &Statement) -> rusqlite::Result<Vec<Row>> {
    let mut prepared = connection.prepare_cached(&statement.sql.replace('$', "?"))?;
    let columns = prepared.column_count();
    let values = statement.values.iter().map(|value| match value {
        Value::Integer(number) => number.map_or(ValueRef::Null, ValueRef::Integer),
        Value::Text(text) => ValueRef::Text(text.as_bytes()),
        Value::Bytes(bytes) => ValueRef::Blob(bytes),
    });
    let rows = prepared.query_map(params_from_iter(values), |row| {
        (0..columns).map(|column| row.get_ref(column).map(owned)).collect::<Result<_, _>>().map(Row)
    })?;
    rows.collect()
}

fn owned(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Integer(number) => number.into(),
        ValueRef::Text(text) => String::from_utf8_lossy(text).into_owned().into(),
        ValueRef::Blob(bytes) => bytes.to_vec().into(),
        ValueRef::Null | ValueRef::Real(_) => Value::Integer(None),
    }
}

fn refused(name: &str, error: &rusqlite::Error) -> JournalError {
    let remedy = match error.sqlite_error_code() {
        Some(ErrorCode::DiskFull) => "free some space, and writing continues",
        Some(ErrorCode::ReadOnly | ErrorCode::CannotOpen) => {
            "this user must be able to write to the file and its folder"
        }
        Some(ErrorCode::DatabaseCorrupt) => "stop the node, and use `mobula journal restore`",
        _ => return failed(name, error),
    };
    failed(name, format_args!("{error}: {remedy}"))
}

fn failed(name: &str, error: impl Display) -> JournalError {
    JournalError::Store(format!("journal {name}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::committer::Committer;

    /// Injects a fault with one pragma, and removes it with another once the problem is reported.
    async fn a_write_outlasts(fault: &'static str, repair: &'static str, remedy: &str) {
        let store = Arc::new(Sqlite::memory().unwrap());
        store.migrate(crate::store::MIGRATIONS[0]).await.unwrap();
        store.migrate("CREATE TABLE note (body {bytes})").await.unwrap();
        store.read(sql!(fault)).await.unwrap();
        let committer = Committer::start(store.clone(), "");
        let insert = sql!("INSERT INTO note VALUES ($1) RETURNING rowid", vec![0; 100_000]);
        let operate = async {
            while !committer.health.problem().is_some_and(|problem| problem.contains(remedy)) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            store.read(sql!(repair)).await.unwrap();
        };
        let both = futures::future::join(committer.execute(vec![insert]), operate);
        let (rows, ()) = tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
        assert_eq!((rows[0].optional(0), committer.health.problem()), (Some(1), None));
    }

    #[tokio::test]
    async fn a_write_waits_while_the_database_is_full() {
        a_write_outlasts(
            "PRAGMA max_page_count = 4",
            "PRAGMA max_page_count = 999",
            "free some space",
        )
        .await;
    }

    #[tokio::test]
    async fn a_write_waits_while_the_database_is_read_only() {
        a_write_outlasts("PRAGMA query_only = ON", "PRAGMA query_only = OFF", "able to write")
            .await;
    }
}
