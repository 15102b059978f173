//! The rows of a table in PostgreSQL, for a lookup. They are read whole, and have no positions.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::Fault;

use super::session::Session;
use super::table::COLUMNS;
use super::{TIMEOUT_DEFAULT, connector_name, seconds};
use crate::{
    Fetched, Input, Locator, Outcome, Position, Reader, Record, Rest, periods_of, unknown_option,
};

const REFRESH_DEFAULT: Duration = Duration::from_secs(60);

/// A table or a view, each of whose rows is a record in JSON.
pub struct PostgresInput {
    url: String,
    table: String,
    refresh: Duration,
    timeout: Duration,
}

struct Column {
    name: String,
    /// The expression that reads it.
    value: String,
}

struct Rows(VecDeque<Record>);

impl PostgresInput {
    /// Describes the source. The table is spelled as in SQL.
    pub fn new(url: &str, table: &str) -> Self {
        Self {
            url: url.into(),
            table: table.into(),
            refresh: REFRESH_DEFAULT,
            timeout: TIMEOUT_DEFAULT,
        }
    }
}

impl Input for PostgresInput {
    fn name(&self) -> String {
        connector_name(&self.table)
    }

    fn set(&mut self, option: &str, value: &str) -> Result<(), String> {
        match option {
            "refresh" => self.refresh = seconds(option, value)?,
            "timeout" => self.timeout = seconds(option, value)?,
            _ => return Err(unknown_option(&self.name(), option)),
        }
        Ok(())
    }

    fn ends(&self) -> bool {
        true
    }

    fn has_positions(&self) -> bool {
        false
    }

    fn version(&self) -> Option<u64> {
        Some(periods_of(self.refresh))
    }

    fn columns(&self) -> Outcome<'_, Vec<String>> {
        Box::pin(async {
            let (.., columns) = self.describe().await?;
            Ok(columns.into_iter().map(|column| column.name).collect())
        })
    }

    fn open<'a>(
        &'a self,
        _: &'a str,
        _: &'a [(u32, Option<Position>)],
    ) -> Outcome<'a, Box<dyn Reader>> {
        Box::pin(async {
            let (session, table, columns) = self.describe().await?;
            let values =
                columns.into_iter().map(|column| column.value).collect::<Vec<_>>().join(", ");
            let select = format!(
                "SELECT to_json(mobula_row)::text FROM (SELECT {values} FROM {table}) AS mobula_row"
            );
            let mut records = VecDeque::new();
            for (offset, row) in (1..).zip(session.query(&select, &[]).await?) {
                let json: String = row.try_get(0)?;
                records.push_back(Record { offset, time: None, value: Ok(json.into()) });
            }
            Ok(Box::new(Rows(records)) as _)
        })
    }
}

impl PostgresInput {
    /// Begins a transaction, and returns it with the quoted name of the table and its columns.
    async fn describe(&self) -> Result<(Session, String, Vec<Column>), Fault> {
        let session = Session::connect(&self.url, self.timeout).await?;
        session.begin().await?;
        let (mut table, mut columns) = (String::new(), Vec::new());
        for row in session.query(COLUMNS, &[&self.table]).await? {
            table = row.try_get(0)?;
            let (quoted, base): (String, &str) = (row.try_get(2)?, row.try_get(4)?);
            // As text, a `char(n)` loses the spaces with which it is padded.
            let is_padded = base == "bpchar" && !row.try_get::<_, bool>(5)?;
            let value = if is_padded { format!("{quoted}::text") } else { quoted };
            columns.push(Column { name: row.try_get(1)?, value });
        }
        Ok((session, table, columns))
    }
}

impl fmt::Debug for PostgresInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())
    }
}

impl Reader for Rows {
    fn fetch(&mut self, _: u32, limit: usize) -> Outcome<'_, Fetched> {
        let records = self.0.drain(..limit.min(self.0.len())).collect();
        let (lag, position) = (self.0.len() as u64, Position::new());
        let rest = if lag == 0 { Rest::Finished } else { Rest::More };
        Box::pin(async move { Ok(Fetched { records, position, rest, lag }) })
    }

    fn locator(&self) -> Locator {
        Arc::new(|_, offset| format!("row {offset}"))
    }
}
