//! The rows of one durable actor, for other crates that keep their own format in the journal.
//!
//! Internals: no promise of stability. Streams are built on this.

use std::fmt;
use std::ops::Range;

use mobula_node::{Member, WeakNode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{Name, Slot};
use crate::run::{Halt, Run};
use crate::service::{Durable, JOURNAL_LABEL};
use crate::store::sql;

/// Exclusive access to a sequence of records, and to numbered parts that are stored with them.
///
/// Every method waits while the database is down. After a cancelled commit, the log must not be used again.
pub struct Log(Run);

/// Why a log cannot be used.
#[derive(Debug)]
pub enum LogError {
    /// Another node has taken it over, or the journal has lost commits.
    Fenced,
    /// Its data is damaged.
    Unreadable(String),
}

impl Log {
    /// Takes the log over. Returns `None` if another living node holds it, or if this one has no journal.
    pub async fn claim(node: &WeakNode, kind: &str, name: &str) -> Option<Self> {
        let runtime = node.upgrade()?.extension::<Durable>()?.runtime()?;
        Run::try_begin(&runtime, &Name::new(kind, name)).await.map(Self)
    }

    /// Whether a node has a journal.
    pub fn is_on(member: &Member) -> bool {
        member.labels.iter().any(|label| label.starts_with(JOURNAL_LABEL))
    }

    /// Returns the error that holds up the journal of a node.
    pub fn problem(node: &WeakNode) -> Option<String> {
        node.upgrade()?.extension::<Durable>()?.problem()
    }

    /// Reads all records.
    pub async fn records<R: DeserializeOwned>(&self) -> Result<Vec<R>, LogError> {
        let mut records = Vec::new();
        let collect = |record| {
            records.push(record);
            Ok(())
        };
        let replayed = self.0.records().replay(self.0.first - 1, collect).await;
        self.0.unless_fenced(replayed).await?;
        Ok(records)
    }

    /// Reads a part.
    pub async fn part(&self, number: i64) -> Result<Vec<u8>, LogError> {
        let Run { runtime, name, id, .. } = &self.0;
        let select = "SELECT body FROM mobula_snapshot WHERE actor = $1 AND sequence = $2";
        let Some(row) = runtime.committer.read(sql!(select, *id, number)).await.pop() else {
            self.0.check().await?;
            return Err(LogError::Unreadable(format!("part {number} is missing")));
        };
        let unseal = |body| runtime.journal.sealer.unseal(name, Slot::Snapshot(number), body);
        match row.bytes(0).and_then(unseal) {
            Ok(content) => Ok(content.into_owned()),
            Err(error) => Err(LogError::Unreadable(format!("part {number} is damaged: {error}"))),
        }
    }

    /// Adds a part with the next commit.
    pub fn add_part(&mut self, number: i64, content: &[u8]) {
        let run = &mut self.0;
        let body = run.runtime.journal.sealer.seal(&run.name, Slot::Snapshot(number), content);
        run.stage(sql!("INSERT INTO mobula_snapshot VALUES ($1, $2, $3)", run.id, number, body));
    }

    /// Deletes parts with the next commit.
    pub fn delete_parts(&mut self, numbers: Range<i64>) {
        let delete =
            "DELETE FROM mobula_snapshot WHERE actor = $1 AND sequence >= $2 AND sequence < $3";
        self.0.stage(sql!(delete, self.0.id, numbers.start, numbers.end));
    }

    /// Commits a further record.
    pub async fn append(&mut self, record: &(impl Serialize + Sync)) -> Result<(), LogError> {
        Ok(self.0.commit(record).await?)
    }

    /// Commits a record in place of all others.
    pub async fn replace(&mut self, record: &(impl Serialize + Sync)) -> Result<(), LogError> {
        self.0.forget_records();
        self.0.commit(record).await?;
        self.0.first = self.0.sequence;
        Ok(())
    }

    /// Lets another node claim the log.
    pub async fn release(self) {
        self.0.end(Ok(())).await;
    }
}

impl From<Halt> for LogError {
    fn from(halt: Halt) -> Self {
        match halt {
            Halt::Fenced => Self::Fenced,
            // The second line is a remedy, which is up to the owner of the log.
            Halt::Stuck(why) => Self::Unreadable(why.lines().next().unwrap_or_default().into()),
        }
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Log").field(&self.0.name).finish()
    }
}
