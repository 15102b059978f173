//! The handle of a journal.

mod open;
pub(crate) mod queries;
mod restore;
mod transfer;

use std::fmt;
use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

pub use open::JournalOptions;

use crate::codec::{Name, Sealer, Slot};
use crate::error::{JournalError, Result};
use crate::store::{Batch, Row, Statement, Store, sql};
use crate::time::Millis;

/// How long a starting node waits for its predecessor to release an SQLite file.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// The `due_at` of a message that was set aside, and that gets one more attempt because a node has
/// started. It comes before all others.
pub(crate) const ONE_MORE_ATTEMPT: Millis = -1;

/// The database in which entities and workflows are stored. Cloning is cheap.
///
/// A node uses it through [`Durable`](crate::Durable). Its own methods are those of operators and
/// work whether or not nodes are running.
#[derive(Clone)]
pub struct Journal {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) sealer: Arc<Sealer>,
    /// Unknown until the database has answered for the first time.
    pub(crate) id: Arc<OnceLock<String>>,
    /// The SQLite file, if there is one.
    pub(crate) file: Option<PathBuf>,
}

/// A message, timer or effect that has yet to be stored.
pub(crate) struct Outgoing {
    pub(crate) to: Name,
    /// The name of the timer; empty for other messages.
    pub(crate) timer: String,
    pub(crate) due_at: Millis,
    pub(crate) content: Vec<u8>,
}

impl Outgoing {
    pub(crate) fn now(to: Name, content: Vec<u8>) -> Self {
        Self { to, timer: String::new(), due_at: 0, content }
    }
}

impl Journal {
    /// Runs statements in one transaction, without retries.
    pub(crate) async fn execute(&self, statements: Vec<Statement>) -> Result<Vec<Vec<Row>>> {
        Ok(self.store.write(Arc::new(Batch { statements, ..Batch::default() })).await?.rows)
    }

    /// Like `execute`, for a change that running nodes have to notice.
    pub(crate) async fn intervene(&self, mut statements: Vec<Statement>) -> Result<Vec<Vec<Row>>> {
        statements.extend(self.store.announcement());
        self.execute(statements).await
    }

    pub(crate) fn insert(&self, message: &Outgoing) -> Statement {
        let Outgoing { to, timer, due_at, content } = message;
        sql!(
            "INSERT INTO mobula_message (kind, name, timer, due_at, body) VALUES ($1, $2, $3, $4, $5)",
            &*to.kind,
            &*to.name,
            &**timer,
            *due_at,
            self.sealer.seal(to, Slot::Message, content),
        )
    }

    /// Keeps other nodes from using the SQLite file while the result exists.
    pub(crate) async fn lock(&self) -> Result<Option<File>> {
        let Some(path) = &self.file else { return Ok(None) };
        lock_file(path).await.map(Some)
    }
}

async fn lock_file(journal: &Path) -> Result<File> {
    let failed = |error| JournalError::Store(format!("journal {}: {error}", journal.display()));
    lock(&journal.with_added_extension("lock")).await.map_err(failed)
}

async fn lock(path: &Path) -> io::Result<File> {
    let (mut file, began) =
        (File::options().write(true).create(true).truncate(false).open(path)?, Instant::now());
    while let Err(error) = file.try_lock() {
        if let TryLockError::Error(error) = error {
            return Err(error);
        }
        if began.elapsed() > LOCK_TIMEOUT {
            let process = std::fs::read_to_string(path).unwrap_or_default();
            return Err(io::Error::other(format!(
                "a running node uses it (process {process}): stop that node, or use PostgreSQL to share a journal"
            )));
        }
        tokio::time::sleep(LOCK_TIMEOUT / 100).await;
    }
    file.set_len(0)?;
    write!(file, "{}", std::process::id())?;
    Ok(file)
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Journal({})", self.id.get().map_or("", String::as_str))
    }
}
