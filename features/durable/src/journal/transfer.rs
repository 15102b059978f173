//! Backups, and copies from one database to another.

use std::path::Path;

use super::Journal;
use crate::error::{JournalError, Result};
use crate::store::{Statement, Value, sql};

/// How a table is copied. The query starts with the columns by which it is paged, which are not
/// inserted: the target numbers its actors and messages itself.
struct TableCopy {
    /// The first format that has it.
    since: u32,
    keys: usize,
    select: &'static str,
    insert: &'static str,
}

const TABLES: [TableCopy; 8] = [
    // Without these notes, a node that lacks the option would start the keys of a kind empty.
    TableCopy {
        since: 1,
        keys: 0,
        select: "SELECT name, value FROM mobula_meta WHERE name LIKE 'keyed:%'",
        insert: "INSERT INTO mobula_meta VALUES ($1, $2) ON CONFLICT DO NOTHING",
    },
    TableCopy {
        since: 1,
        keys: 1,
        select: "SELECT id, kind, name, status, reason, changed_at, wake_at FROM mobula_actor
                 WHERE id > $1 ORDER BY id LIMIT 1000",
        insert: "INSERT INTO mobula_actor (kind, name, status, reason, changed_at, wake_at)
                 VALUES ($1, $2, $3, $4, $5, $6)",
    },
    TableCopy {
        since: 1,
        keys: 2,
        select: "SELECT actor, sequence, kind, name, sequence, body FROM mobula_record JOIN mobula_actor ON id = actor
                 WHERE (actor, sequence) > ($1, $2) ORDER BY 1, 2 LIMIT 1000",
        insert: "INSERT INTO mobula_record SELECT id, $3, $4 FROM mobula_actor WHERE kind = $1 AND name = $2",
    },
    TableCopy {
        since: 1,
        keys: 2,
        select: "SELECT actor, sequence, kind, name, sequence, body FROM mobula_snapshot JOIN mobula_actor ON id = actor
                 WHERE (actor, sequence) > ($1, $2) ORDER BY 1, 2 LIMIT 16",
        insert: "INSERT INTO mobula_snapshot SELECT id, $3, $4 FROM mobula_actor WHERE kind = $1 AND name = $2",
    },
    TableCopy {
        since: 1,
        keys: 1,
        select: "SELECT id, kind, name, timer, due_at, error, body FROM mobula_message
                 WHERE id > $1 ORDER BY id LIMIT 1000",
        insert: "INSERT INTO mobula_message (kind, name, timer, due_at, error, body)
                 VALUES ($1, $2, $3, $4, $5, $6)",
    },
    TableCopy {
        since: 1,
        keys: 0,
        select: "SELECT kind, name, next_offset FROM mobula_feed",
        insert: "INSERT INTO mobula_feed VALUES ($1, $2, $3)",
    },
    TableCopy {
        since: 3,
        keys: 1,
        select: "SELECT id, kind, name, request, expires_at, body FROM mobula_answer
                 WHERE id > $1 ORDER BY id LIMIT 1000",
        insert: "INSERT INTO mobula_answer (kind, name, request, expires_at, body)
                 VALUES ($1, $2, $3, $4, $5)",
    },
    // An erasure reaches only the projections that have a row here.
    TableCopy {
        since: 3,
        keys: 1,
        select: "SELECT id, kind, name, projection, sequence FROM mobula_projected JOIN (
                     SELECT DISTINCT id, kind, name FROM mobula_actor JOIN mobula_projected USING (kind, name)
                     WHERE id > $1 ORDER BY id LIMIT 1000
                 ) AS page USING (kind, name) ORDER BY id",
        insert: "INSERT INTO mobula_projected VALUES ($1, $2, $3, 'copied', $4, 0)",
    },
];

impl Journal {
    /// Writes a consistent copy of an SQLite journal to a new file, even while a node uses it.
    ///
    /// # Errors
    /// Fails if the file exists or cannot be written, or if the journal is not an SQLite file.
    pub async fn backup(&self, file: impl AsRef<Path>) -> Result<()> {
        let file = file.as_ref();
        let invalid = |why: &str| {
            JournalError::Invalid(format!("cannot back up to {}: {why}", file.display()))
        };
        if self.file.is_none() {
            return Err(invalid("the journal is not an SQLite file; for PostgreSQL, use pg_dump"));
        }
        if file.exists() {
            return Err(invalid("the file exists; choose a new name"));
        }
        let path = std::path::absolute(file).map_err(|error| invalid(&error.to_string()))?;
        let path = path.to_str().ok_or_else(|| invalid("the path is not UTF-8"))?;
        self.store.read(sql!("VACUUM INTO $1", path)).await.map(drop)
    }

    /// Copies everything into an empty journal with the same key, and returns the number of rows. No
    /// node may use either journal in the meantime. Projections are then built again.
    ///
    /// # Errors
    /// Fails if the target is not empty or has another key, or if a node uses an SQLite file.
    ///
    /// # Cancel safety
    /// An unfinished copy cannot be opened and has to be deleted.
    pub async fn copy_to(&self, target: &Self) -> Result<u64> {
        let used =
            sql!("SELECT id FROM mobula_actor UNION ALL SELECT id FROM mobula_message LIMIT 1");
        if self.sealer.fingerprint() != target.sealer.fingerprint()
            || !target.store.read(used).await?.is_empty()
        {
            return Err(JournalError::Invalid(
                "the target must be an empty journal with the same key".into(),
            ));
        }
        let _locks = (self.lock().await?, target.lock().await?);
        target.execute(vec![sql!("INSERT INTO mobula_meta VALUES ('incomplete', '')")]).await?;
        target.migrate().await?;
        let (format, mut rows) = (self.format().await?, 0);
        for table in TABLES.iter().filter(|table| table.since <= format) {
            rows += self.copy_table(table, target).await?;
        }
        target.execute(vec![sql!("DELETE FROM mobula_meta WHERE name = 'incomplete'")]).await?;
        Ok(rows)
    }

    async fn copy_table(&self, table: &TableCopy, target: &Self) -> Result<u64> {
        let (mut after, mut count) = (vec![Value::from(0); table.keys], 0);
        loop {
            let mut inserts = Vec::new();
            for row in
                self.store.read(Statement { sql: table.select, values: after.clone() }).await?
            {
                after = row.0;
                inserts.push(Statement { sql: table.insert, values: after.split_off(table.keys) });
            }
            let copied = target.execute(inserts).await?.len() as u64;
            count += copied;
            if copied == 0 || table.keys == 0 {
                return Ok(count);
            }
        }
    }
}
