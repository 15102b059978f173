//! Runs statements and group commits on one connection to PostgreSQL.

use std::collections::HashMap;

use futures::TryStreamExt;
use futures::future::try_join;
use futures::stream::FuturesOrdered;
use tokio::task::JoinSet;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error};

use crate::store::{Batch, Commit, Row, Statement, Value, Written, sql};

/// Appends a group of records. The row lock orders each commit before or after a takeover. A repeat that
/// overlaps with its original fails on the primary key, and the next one finds the record.
const APPEND: &str = "
    WITH owned AS (
        SELECT c.*, coalesce((
            SELECT r.sequence FROM mobula_record r
            WHERE r.actor = c.actor AND r.sequence >= c.sequence - 1 ORDER BY 1 DESC LIMIT 1
        ), 0) AS latest
        FROM unnest($1::bigint[], $2::bigint[], $3::bigint[], $4::bytea[]) AS c(actor, run, sequence, body),
        LATERAL (SELECT 1 FROM mobula_actor a WHERE a.id = c.actor AND a.run = c.run FOR SHARE) AS locked
    ), added AS (
        INSERT INTO mobula_record SELECT actor, sequence, body FROM owned WHERE latest = sequence - 1
    ), counted AS (
        INSERT INTO mobula_progress AS p VALUES ($5::text, $6::bigint)
        ON CONFLICT (name) DO UPDATE SET reached = greatest(p.reached, $6)
    )
    SELECT run, latest = sequence - 1 FROM owned WHERE latest >= sequence - 1";

/// The name of this process in `mobula_progress`, and the number of its transaction.
type Progress<'a> = (&'a str, i64);

pub(super) struct Session {
    pub(super) client: Client,
    prepared: parking_lot::Mutex<HashMap<&'static str, tokio_postgres::Statement>>,
    _task: JoinSet<()>,
}

impl Session {
    pub(super) fn new((client, task): (Client, JoinSet<()>)) -> Self {
        Self { client, prepared: parking_lot::Mutex::default(), _task: task }
    }

    pub(super) async fn write(
        &self,
        batch: &Batch,
        progress: Progress<'_>,
    ) -> Result<Written, Error> {
        let is_plain = batch.statements.len() + usize::from(!batch.commits.is_empty()) <= 1
            && batch.commits.iter().all(|commit| commit.effects.is_empty());
        // A single statement is a transaction of its own and needs only one round trip.
        let control = |sql: &'static str| async move {
            if is_plain { Ok(()) } else { self.client.batch_execute(sql).await }
        };
        let ((), added) = try_join(control("BEGIN"), self.append(&batch.commits, progress)).await?;
        let mut statements = Vec::new();
        for commit in &batch.commits {
            if added.get(&commit.run) == Some(&true) {
                statements.extend(&commit.effects);
            }
        }
        let effects = statements.len();
        statements.extend(&batch.statements);
        let rows = self.pipeline(&statements).await?.split_off(effects);
        control("COMMIT").await?;
        let stored = batch.commits.iter().map(|commit| added.contains_key(&commit.run)).collect();
        Ok(Written { stored, rows })
    }

    /// Returns the runs whose commits are stored, and for each whether its record is new.
    async fn append(
        &self,
        commits: &[Commit],
        (process, number): Progress<'_>,
    ) -> Result<HashMap<i64, bool>, Error> {
        if commits.is_empty() {
            return Ok(HashMap::new());
        }
        let column = |of: fn(&Commit) -> i64| commits.iter().map(of).collect::<Vec<_>>();
        let (actors, runs, sequences) =
            (column(|c| c.actor), column(|c| c.run), column(|c| c.sequence));
        let bodies: Vec<&[u8]> = commits.iter().map(|commit| commit.body.as_slice()).collect();
        let append = self.prepare(&sql!(APPEND)).await?;
        let rows = self
            .client
            .query(&append, &[&actors, &runs, &sequences, &bodies, &process, &number])
            .await?;
        rows.iter().map(|row| Ok((row.try_get(0)?, row.try_get(1)?))).collect()
    }

    /// Sends all statements in order, without waiting for each answer.
    async fn pipeline(&self, statements: &[&Statement]) -> Result<Vec<Vec<Row>>, Error> {
        let mut answers = FuturesOrdered::new();
        for statement in statements {
            // A statement is sent by its first poll only if it is already prepared.
            self.prepare(statement).await?;
            answers.push_back(self.run(statement));
        }
        answers.try_collect().await
    }

    pub(super) async fn run(&self, statement: &Statement) -> Result<Vec<Row>, Error> {
        let values: Vec<_> = statement.values.iter().map(|value| typed(value).0).collect();
        let rows = self.client.query(&self.prepare(statement).await?, &values).await?;
        rows.iter().map(owned).collect()
    }

    async fn prepare(&self, statement: &Statement) -> Result<tokio_postgres::Statement, Error> {
        if let Some(prepared) = self.prepared.lock().get(statement.sql) {
            return Ok(prepared.clone());
        }
        let types: Vec<_> = statement.values.iter().map(|value| typed(value).1).collect();
        let prepared = self.client.prepare_typed(statement.sql, &types).await?;
        self.prepared.lock().insert(statement.sql, prepared.clone());
        Ok(prepared)
    }
}

fn typed(value: &Value) -> (&(dyn ToSql + Sync), Type) {
    match value {
        Value::Integer(number) => (number, Type::INT8),
        Value::Text(text) => (text, Type::TEXT),
        Value::Bytes(bytes) => (bytes, Type::BYTEA),
    }
}

fn owned(row: &tokio_postgres::Row) -> Result<Row, Error> {
    let values = row.columns().iter().enumerate().map(|(at, column)| match *column.type_() {
        Type::TEXT => row.try_get(at).map(Value::Text),
        Type::BYTEA => row.try_get(at).map(Value::Bytes),
        _ => row.try_get(at).map(Value::Integer),
    });
    values.collect::<Result<_, _>>().map(Row)
}
