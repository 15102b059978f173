//! The rows of a table in PostgreSQL, for a lookup. They are read whole, and have no positions.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::Fault;

use super::session::Session;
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

    fn open<'a>(
        &'a self,
        _: &'a str,
        _: &'a [(u32, Option<Position>)],
    ) -> Outcome<'a, Box<dyn Reader>> {
        Box::pin(async {
            let session = Session::connect(&self.url, self.timeout).await?;
            session.begin().await?;
            // The server quotes the name, so that none of the user's text becomes SQL.
            let named = session.query("SELECT $1::regclass::text", &[&self.table]).await?;
            let table: String =
                named.first().ok_or_else(|| Fault::new("it has no name"))?.try_get(0)?;
            let select = format!("SELECT to_json(mobula_row)::text FROM {table} AS mobula_row");
            let mut records = VecDeque::new();
            for (offset, row) in (1..).zip(session.query(&select, &[]).await?) {
                let json: String = row.try_get(0)?;
                records.push_back(Record { offset, time: None, value: Ok(json.into()) });
            }
            Ok(Box::new(Rows(records)) as _)
        })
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
