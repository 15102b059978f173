//! A table in PostgreSQL as a sink. One transaction holds the rows and the number of their round.

mod session;
mod source;
mod table;
mod values;

use std::fmt;
use std::time::Duration;

use futures::TryStreamExt;
use futures::stream::FuturesOrdered;
use mobula_actors::Fault;

use self::session::{Session, Verdict};
pub use self::source::PostgresInput;
use self::table::{COLUMNS, Change, Key, PostgresTable};
use self::values::TextInBytea;
use crate::{Item, Outcome, Output, Standing, Writer, flag, unknown_option};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);
/// So many statements are sent without waiting for an answer.
const PIPELINED_MAX: usize = 16;

/// The update waits for the open transaction of an earlier writer.
const CLAIM: &str = "INSERT INTO mobula_output AS old (stream, sink, round) VALUES ($1, $2, -1)
    ON CONFLICT (stream, sink) DO UPDATE SET round = old.round RETURNING round";
const ADVANCE: &str = "UPDATE mobula_output SET round = $4::bigint
    WHERE stream = $1 AND sink = $2 AND round = $3::bigint RETURNING round";

/// A table whose columns have the names of the fields of the items.
#[derive(Clone)]
pub struct PostgresOutput {
    url: String,
    table: String,
    /// The columns by which rows are upserted. Without any, they are inserted.
    key: Option<Key>,
    /// What the option `bytea` says.
    bytea: TextInBytea,
    timeout: Duration,
}

struct PostgresWriter {
    session: Session,
    table: PostgresTable,
    stream: String,
    sink: String,
    delivered: Option<u64>,
    /// What `mobula_output` has, unless there is another writer.
    round: i64,
    refused_item: Option<usize>,
    null_key: Option<String>,
    warnings: Vec<String>,
}

/// When constraints are checked in the search for a refused row.
enum Checks {
    AsDeclared,
    /// This finds the row for which a commit has failed.
    Immediate,
}

impl PostgresOutput {
    /// Describes the sink. The table is spelled as in SQL.
    pub fn new(url: &str, table: &str) -> Self {
        Self {
            url: url.into(),
            table: table.into(),
            key: None,
            bytea: TextInBytea::Text,
            timeout: TIMEOUT_DEFAULT,
        }
    }
}

impl Output for PostgresOutput {
    fn name(&self) -> String {
        connector_name(&self.table)
    }

    fn set(&mut self, option: &str, value: &str) -> Result<(), String> {
        match option {
            "upsert" if value.is_empty() => return Err("`upsert` needs a column".into()),
            "upsert" => {
                self.key =
                    Some(Key::Columns(value.split(',').map(|it| it.trim().to_owned()).collect()))
            }
            "primary_key" => self.key = flag(option, value)?.then_some(Key::Primary),
            "bytea" => {
                self.bytea = match value {
                    "text" => TextInBytea::Text,
                    "base64" => TextInBytea::Base64,
                    _ => {
                        return Err(format!(
                            "the option `bytea` is `text` or `base64`, not {value:?}"
                        ));
                    }
                };
            }
            "timeout" => self.timeout = seconds(option, value)?,
            _ => return Err(unknown_option(&self.name(), option)),
        }
        Ok(())
    }

    fn replaces_items(&self) -> bool {
        self.key.is_some()
    }

    fn open<'a>(&'a self, stream: &'a str) -> Outcome<'a, Box<dyn Writer>> {
        Box::pin(async move {
            let session = Session::connect(&self.url, self.timeout).await?;
            session.begin().await?;
            let columns = session.query(COLUMNS, &[&self.table]).await?;
            let table = PostgresTable::new(&columns, self.key.as_ref(), self.bytea)?;
            session.create_progress().await?;
            let claimed = session.query(CLAIM, &[stream, &self.table]).await?;
            let round: i64 = claimed.first().map_or(Ok(-1), |row| row.try_get(0))?;
            session.query("COMMIT", &[]).await?;
            let (stream, sink) = (stream.to_owned(), self.table.clone());
            let (delivered, refused_item) = (round.try_into().ok(), None);
            Ok(Box::new(PostgresWriter {
                session,
                table,
                stream,
                sink,
                delivered,
                round,
                refused_item,
                null_key: None,
                warnings: Vec::new(),
            }) as _)
        })
    }
}

impl fmt::Debug for PostgresOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())
    }
}

impl Writer for PostgresWriter {
    fn delivered(&self) -> Option<u64> {
        self.delivered
    }

    fn write<'a>(&'a mut self, round: u64, items: &'a [Item]) -> Outcome<'a, ()> {
        Box::pin(async move {
            self.write_changes(round, items, &vec![Standing::Final; items.len()]).await
        })
    }

    fn write_changes<'a>(
        &'a mut self,
        round: u64,
        items: &'a [Item],
        standings: &'a [Standing],
    ) -> Outcome<'a, ()> {
        Box::pin(async move {
            let changes: &[Change<'_>] =
                &Vec::from_iter(items.iter().zip(standings.iter().copied()));
            self.table.check_windows(changes)?;
            let (from, to) = (self.round.to_string(), round.to_string());
            let session = &self.session;
            session.begin().await?;
            if session.query(ADVANCE, &[&self.stream, &self.sink, &from, &to]).await?.is_empty() {
                return Err(Fault::new("another writer has taken it over"));
            }
            if let Err(refusal) = self.insert(changes).await? {
                return Err(self.blame(changes, refusal, Checks::AsDeclared).await);
            }
            if let Err(refusal) = session.change("COMMIT", &[]).await? {
                return Err(self.blame(changes, refusal, Checks::Immediate).await);
            }
            self.round = round.try_into()?;
            if standings.contains(&Standing::Retraction) && self.table.has_window_beside_key() {
                self.warnings.push(format!(
                    "a late event has revised a window in {}, whose key has no `window_start`: unless another column of the key tells the windows apart, it has replaced the row of a later window",
                    self.sink
                ));
            }
            Ok(())
        })
    }

    fn refused_item(&self) -> Option<usize> {
        self.refused_item
    }

    fn null_key(&self) -> Option<String> {
        self.null_key.clone()
    }

    fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }
}

impl PostgresWriter {
    async fn insert(&self, items: &[Change<'_>]) -> Result<Verdict, Fault> {
        let statements = match self.table.statements(items) {
            Ok(statements) => statements,
            Err(refusal) => return Ok(Err(refusal)),
        };
        for statements in statements.chunks(PIPELINED_MAX) {
            let mut answers = FuturesOrdered::new();
            for statement in statements {
                answers.push_back(async {
                    self.session.change(&statement.sql, &[&statement.rows]).await
                });
            }
            // The statements after a failed one fail too, so the answers must be taken in order.
            while let Some(verdict) = answers.try_next().await? {
                if verdict.is_err() {
                    return Ok(verdict);
                }
            }
        }
        Ok(Ok(()))
    }

    /// Notes which item is refused, and returns the reason for that one.
    async fn blame(&mut self, items: &[Change<'_>], refusal: Fault, checks: Checks) -> Fault {
        // If the search fails, the refusal of the whole load is still true.
        let Ok(Some((index, refusal))) = self.first_refused(items, checks).await else {
            return refusal;
        };
        self.refused_item = Some(index);
        self.null_key = self.table.null_key_of(items[index].0);
        refusal
    }

    /// Halves the items in a transaction that is never committed. A half that is accepted stays in it,
    /// because a later row may collide with one of its rows.
    async fn first_refused(
        &self,
        items: &[Change<'_>],
        checks: Checks,
    ) -> Result<Option<(usize, Fault)>, Fault> {
        let session = &self.session;
        session.query("ROLLBACK", &[]).await?;
        session.begin().await?;
        if let Checks::Immediate = checks {
            session.query("SET CONSTRAINTS ALL IMMEDIATE", &[]).await?;
        }
        let (mut suspects, mut found) = (0..items.len(), None);
        while found.is_none() && !suspects.is_empty() {
            let half = suspects.start..suspects.start + suspects.len().div_ceil(2);
            session.query("SAVEPOINT half", &[]).await?;
            match self.insert(&items[half.clone()]).await? {
                Ok(()) => suspects.start = half.end,
                Err(refusal) if half.len() == 1 => found = Some((half.start, refusal)),
                Err(_) => {
                    session.query("ROLLBACK TO half", &[]).await?;
                    suspects = half;
                }
            }
        }
        session.query("ROLLBACK", &[]).await?;
        Ok(found)
    }
}

fn connector_name(table: &str) -> String {
    // With swapped arguments, this is the URL and may have a password.
    let is_url = table.contains("://") || table.contains("password=");
    format!("postgres:{}", if is_url { "?" } else { table })
}

fn seconds(option: &str, value: &str) -> Result<Duration, String> {
    let seconds = value.parse().ok().filter(|it| (0.1..=86_400.0).contains(it));
    seconds
        .map(Duration::from_secs_f64)
        .ok_or_else(|| format!("the option `{option}` is from 0.1 to 86400 seconds, not {value:?}"))
}
