//! A connection to PostgreSQL, whose statements have a deadline and whose errors have a remedy.

use std::time::Duration;

use mobula_actors::Fault;
use mobula_durable::PostgresConnector;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error, Row};

const CREATE: &str = "CREATE TABLE IF NOT EXISTS mobula_output (stream text, sink text, round bigint NOT NULL, PRIMARY KEY (stream, sink))";
/// The classes of errors that a single row can cause: a value, a constraint, the check of a view, a size, and
/// the exception of a trigger.
const ROW_ERRORS: [&str; 5] = ["22", "23", "44", "54", "P0"];

/// Whether some rows are accepted. Other failures are no verdict.
pub(super) type Verdict = Result<(), Fault>;

pub(super) struct Session {
    client: Client,
    timeout: Duration,
    _connection: JoinSet<()>,
}

impl Session {
    pub(super) async fn connect(url: &str, timeout: Duration) -> Result<Self, Fault> {
        let connector = PostgresConnector::new(url, None)
            .map_err(|error| Fault::permanent(error.to_string()))?;
        let (client, _connection) =
            connector.connect(&watch::Sender::new(0)).await.map_err(|error| {
                let cause = error.to_string();
                match cause.contains("authentication failed") || cause.contains("does not exist") {
                    true => Fault::permanent(format!("{cause}: correct the URL")),
                    false => Fault::new(cause),
                }
            })?;
        Ok(Self { client, timeout, _connection })
    }

    /// If this process hangs, the server ends the transaction before the next writer has given up on it.
    pub(super) async fn begin(&self) -> Result<(), Fault> {
        let limit_ms = self.timeout.as_millis();
        let begin = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL TimeZone = 'UTC';
            SET LOCAL statement_timeout = {limit_ms}; SET LOCAL lock_timeout = {};
            SET LOCAL idle_in_transaction_session_timeout = {};
            SELECT set_config('synchronous_commit', 'on', true)
                WHERE current_setting('synchronous_commit') = 'off'",
            limit_ms * 3 / 4,
            limit_ms / 2
        );
        self.in_time(self.client.batch_execute(&begin)).await?.map_err(failed)
    }

    /// A role that may not create tables can use one that exists.
    pub(super) async fn create_progress(&self) -> Result<(), Fault> {
        if self
            .query("SELECT WHERE to_regclass('mobula_output') IS NOT NULL", &[])
            .await?
            .is_empty()
        {
            // Two sinks that create it at once would collide.
            self.query("SELECT FROM pg_advisory_xact_lock(hashtext('mobula_output'))", &[]).await?;
            self.query(CREATE, &[]).await.map_err(|fault| match fault.is_permanent() {
                true => Fault::permanent(format!("{fault}, or run: {CREATE}")),
                false => fault,
            })?;
        }
        Ok(())
    }

    pub(super) async fn query(&self, sql: &str, texts: &[&str]) -> Result<Vec<Row>, Fault> {
        self.send(sql, texts).await?.map_err(failed)
    }

    /// Runs a statement that adds or commits rows.
    pub(super) async fn change(&self, sql: &str, texts: &[&str]) -> Result<Verdict, Fault> {
        let Err(error) = self.send(sql, texts).await? else { return Ok(Ok(())) };
        let class = error.code().and_then(|code| code.code().get(..2)).unwrap_or_default();
        if ROW_ERRORS.contains(&class) { Ok(Err(failed(error))) } else { Err(failed(error)) }
    }

    async fn send(&self, sql: &str, texts: &[&str]) -> Result<Result<Vec<Row>, Error>, Fault> {
        let values: Vec<(&(dyn ToSql + Sync), _)> =
            texts.iter().map(|text| (text as _, Type::TEXT)).collect();
        self.in_time(self.client.query_typed(sql, &values)).await
    }

    async fn in_time<T>(&self, request: impl Future<Output = T>) -> Result<T, Fault> {
        let silent =
            |_| Fault::new(format!("no answer within the `timeout` of {:?}", self.timeout));
        timeout(self.timeout, request).await.map_err(silent)
    }
}

fn failed(error: Error) -> Fault {
    let Some(refusal) = error.as_db_error() else { return error.into() };
    let detail = refusal.detail().map_or_default(|it| format!(" ({it:.500})"));
    let (cause, code) = (format!("{:.500}{detail}", refusal.message()), refusal.code().code());
    let remedy = match (code, code.get(..2).unwrap_or_default()) {
        // These are about the connection, other transactions, or the state of the server.
        ("55P03", _) | (_, "08" | "25" | "40" | "53" | "57" | "58") => return Fault::new(cause),
        ("23505", _) => "use `upsert` with the columns of that key, or remove the row",
        ("42P10", _) => "create a unique index on the columns of `upsert`",
        ("42501", _) => "grant that right to the user in the URL",
        ("42P01" | "42602", _) => "create the table, or spell it as in SQL",
        _ => "change the table, or the events with `map` or `filter`",
    };
    Fault::permanent(format!("{cause}: {remedy}"))
}
