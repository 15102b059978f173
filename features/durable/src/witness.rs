//! Notices that a journal was replaced by an older copy while this node was down.
//!
//! The journal has the time of its latest activity, and the witness file of a node has the value that
//! the node last saw there. The journal is written first, so it is never behind unless it was restored.
//! A node without a file cannot tell that, so it only counts its activity, and leaves the journal behind for the others.

use std::fs;
use std::path::PathBuf;

use crate::error::{JournalError, Result};
use crate::journal::{Journal, queries};
use crate::store::sql;
use crate::time::{Clock, Millis, duration};

impl Journal {
    /// Lets nodes start on a journal that was restored from a backup. Everything since the backup is
    /// lost, steps that ran since then run again, and projections are built anew.
    ///
    /// # Errors
    /// Fails if the database cannot be written.
    pub async fn accept(&self) -> Result<()> {
        self.migrate().await?;
        self.intervene(queries::after_loss()).await?;
        self.advance(Clock::System.now()).await.map(drop)
    }

    /// Raises the time of the latest activity to `time`, or else by one. All nodes write this row, so it
    /// is kept out of group commits.
    async fn advance(&self, time: Millis) -> Result<Millis> {
        let advance = sql!(
            "INSERT INTO mobula_progress AS p VALUES ('journal', $1) ON CONFLICT (name)
             DO UPDATE SET reached = CASE WHEN p.reached < $2 THEN $2 ELSE p.reached + 1 END
             RETURNING reached",
            Clock::System.now(),
            time,
        );
        self.execute(vec![advance])
            .await?
            .iter()
            .flatten()
            .next()
            .map_or(Ok(0), |row| row.integer(0))
    }
}

pub(crate) struct Witness {
    journal: Journal,
    journal_id: String,
    file: Option<PathBuf>,
}

impl Witness {
    /// Refuses a journal that is outdated or read-only. The default file is beside that of SQLite.
    pub(crate) async fn check(journal: &Journal, file: Option<PathBuf>) -> Result<Self> {
        let file = file.or_else(|| Some(journal.file.as_ref()?.with_added_extension("witness")));
        let journal_id = journal.meta("id").await?.unwrap_or_default();
        let witness = Self { journal: journal.clone(), journal_id, file };
        let stored = sql!("SELECT reached FROM mobula_progress WHERE name = 'journal'");
        let stored = journal.store.read(stored).await?.first().and_then(|row| row.optional(0));
        if let Some((seen, file)) = witness.seen().zip(witness.file.as_ref())
            && stored < Some(seen)
        {
            let age = stored.map(|stored| format!("{:?} ", duration(seen.saturating_sub(stored))));
            return Err(JournalError::Invalid(format!(
                "the journal is {}older than this node last saw it ({}), as after a restore: use a \
                 newer copy, or give up the difference with `mobula journal accept`; replace an SQLite \
                 file only with `mobula journal restore`",
                age.unwrap_or_default(),
                file.display()
            )));
        }
        witness.update().await.map(|()| witness)
    }

    /// The file is not synced: a version that a power failure leaves behind is merely less strict.
    pub(crate) async fn update(&self) -> Result<()> {
        let Some(file) = &self.file else { return self.journal.advance(0).await.map(drop) };
        let reached = self.journal.advance(Clock::System.now()).await?;
        let text = format!("{} {reached}\n", self.journal_id);
        let new = file.with_added_extension("new");
        let written = fs::write(&new, text).and_then(|()| fs::rename(&new, file));
        written.map_err(|error| JournalError::Store(format!("{}: {error}", file.display())))
    }

    fn seen(&self) -> Option<Millis> {
        let text = fs::read_to_string(self.file.as_ref()?).ok()?;
        text.strip_prefix(&self.journal_id)?.trim().parse().ok()
    }
}
