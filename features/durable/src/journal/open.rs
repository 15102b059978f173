//! Opens and creates journals.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mobula_actors::carrier::BoxFuture;

use super::Journal;
use crate::codec::{Sealer, unique_id};
use crate::error::{JournalError, Result};
use crate::store::sqlite::Sqlite;
use crate::store::{FORMAT, MIGRATIONS, Store, sql};

/// Options for opening a [`Journal`].
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct JournalOptions {
    key_file: Option<PathBuf>,
    root_certificates: Option<PathBuf>,
    must_exist: bool,
    may_be_away: bool,
}

impl Journal {
    /// Opens a journal, and creates it if necessary. `location` is the path of an SQLite file, or a
    /// PostgreSQL database as `postgres://user@host/name` or `host=… dbname=…`.
    ///
    /// # Errors
    /// Fails if the database cannot be used, is encrypted, or has a later format.
    pub async fn open(location: impl AsRef<OsStr>) -> Result<Self> {
        Self::options().open(location).await
    }

    /// Returns the default options.
    pub fn options() -> JournalOptions {
        JournalOptions::default()
    }

    /// Creates a journal that lasts as long as its clones, for tests.
    ///
    /// # Errors
    /// Fails if there is not enough memory.
    pub async fn memory() -> Result<Self> {
        Self::create_in(Arc::new(Sqlite::memory()?)).await
    }

    pub(crate) async fn create_in(store: Arc<dyn Store>) -> Result<Self> {
        Self::options().attach(store, Sealer::default(), None).await
    }

    /// Brings the journal to the format of this version, and returns the format that it had. A node
    /// does this when it starts. Earlier versions of Mobula cannot open the journal afterwards.
    ///
    /// # Errors
    /// Fails if the tables cannot be changed. Each step from one format to the next is a transaction.
    pub async fn migrate(&self) -> Result<u32> {
        let found = self.format().await?;
        for script in &MIGRATIONS[found as usize..] {
            self.store.migrate(script).await?;
        }
        Ok(found)
    }

    pub(crate) async fn meta(&self, name: &str) -> Result<Option<String>> {
        let rows =
            self.store.read(sql!("SELECT value FROM mobula_meta WHERE name = $1", name)).await?;
        rows.first().map(|row| row.text(0).map(str::to_owned)).transpose()
    }

    /// Checks the database, creates the journal unless it `must_exist`, and learns its id.
    pub(crate) async fn identify(&self, must_exist: bool) -> Result<()> {
        self.store.check().await?;
        if !self.store.has_tables().await? || self.meta("format").await?.is_none() {
            if must_exist {
                return Err(JournalError::Invalid("the database contains no journal".into()));
            }
            self.create().await?;
        }
        self.check().await?;
        let mut id = self.meta("id").await?.unwrap_or_default();
        // Two copies of a file have the same id, but are different journals.
        let created = self.file.as_ref().and_then(|file| {
            file.metadata().ok()?.created().ok()?.duration_since(std::time::UNIX_EPOCH).ok()
        });
        id.extend(created.map(|time| format!("-{:x}", time.as_nanos())));
        self.id.get_or_init(|| id);
        Ok(())
    }

    async fn create(&self) -> Result<()> {
        self.store.migrate(MIGRATIONS[0]).await?;
        let meta = sql!(
            "INSERT INTO mobula_meta VALUES ('format', $1), ('id', $2), ('key', $3) ON CONFLICT DO NOTHING",
            "1",
            unique_id(),
            self.sealer.fingerprint(),
        );
        self.execute(vec![meta]).await?;
        self.migrate().await.map(drop)
    }

    pub(crate) async fn format(&self) -> Result<u32> {
        match self.meta("format").await?.and_then(|format| format.parse().ok()) {
            Some(known @ 1..=FORMAT) => Ok(known),
            Some(found @ 1..) => Err(JournalError::Format { found, supported: FORMAT }),
            _ => Err(JournalError::Unreadable("the journal has no valid format number".into())),
        }
    }

    async fn check(&self) -> Result<()> {
        self.format().await?;
        let problem = match (self.meta("key").await?.unwrap_or_default(), self.sealer.fingerprint())
        {
            _ if self.meta("incomplete").await?.is_some() => {
                "the journal is an unfinished copy: delete it and copy again"
            }
            (stored, given) if stored == given => return Ok(()),
            (stored, _) if stored.is_empty() => {
                "the journal was created without encryption: open it without a key"
            }
            (_, given) if given.is_empty() => "the journal is encrypted: name its key file",
            _ => "the journal is encrypted with another key",
        };
        Err(JournalError::Invalid(problem.into()))
    }
}

impl JournalOptions {
    /// Encrypts events, snapshots, messages and results with the key in this file: 64 hexadecimal
    /// digits. A journal has the same key, or none, from its creation on.
    pub fn key_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.key_file = Some(file.into());
        self
    }

    /// Connects to PostgreSQL with TLS, and verifies the server with the certificates in this PEM
    /// file, unless the location has `sslrootcert`. The default is the file named by the environment
    /// variable `PGSSLROOTCERT`, or else the certificates of the operating system.
    pub fn root_certificates(mut self, file: impl Into<PathBuf>) -> Self {
        self.root_certificates = Some(file.into());
        self
    }

    /// Fails instead of creating a new journal.
    pub fn must_exist(mut self) -> Self {
        self.must_exist = true;
        self
    }

    /// Also succeeds if PostgreSQL cannot be reached, but not if it refuses. A node with such a journal starts, and runs
    /// its entities and workflows once the database is back.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    pub fn may_be_away(mut self) -> Self {
        self.may_be_away = true;
        self
    }

    /// Opens the journal at `location`, which is described at [`Journal::open`].
    ///
    /// # Errors
    /// Fails if the database cannot be used, has another key, or has a later format.
    pub async fn open(&self, location: impl AsRef<OsStr>) -> Result<Journal> {
        let sealer =
            self.key_file.as_deref().map(Sealer::from_key_file).transpose()?.unwrap_or_default();
        if let Some(url) = location.as_ref().to_str()
            && is_postgres(url)?
        {
            return self.attach(self.postgres(url)?, sealer, None).await;
        }
        let path = Path::new(location.as_ref());
        if self.must_exist && !path.exists() {
            return Err(JournalError::Invalid(format!("journal {}: no such file", path.display())));
        }
        let store = Arc::new(Sqlite::open(path)?);
        self.attach(store, sealer, Some(path.canonicalize().unwrap_or_else(|_| path.to_owned())))
            .await
    }

    // Boxed, so that it is compiled only in this crate.
    #[inline(never)]
    fn attach(
        &self,
        store: Arc<dyn Store>,
        sealer: Sealer,
        file: Option<PathBuf>,
    ) -> BoxFuture<'_, Result<Journal>> {
        Box::pin(async move {
            let journal = Journal { store, sealer: Arc::new(sealer), id: Arc::default(), file };
            match journal.identify(self.must_exist).await {
                Err(error) if !(self.may_be_away && error.is_outage()) => Err(error),
                _ => Ok(journal),
            }
        })
    }

    #[cfg(feature = "postgres")]
    fn postgres(&self, url: &str) -> Result<Arc<dyn Store>> {
        let roots = self.root_certificates.clone().or_else(|| {
            std::env::var_os("PGSSLROOTCERT").filter(|it| !it.is_empty()).map(PathBuf::from)
        });
        Ok(Arc::new(crate::store::postgres::Postgres::new(url, roots.as_deref())?))
    }

    #[cfg(not(feature = "postgres"))]
    fn postgres(&self, _: &str) -> Result<Arc<dyn Store>> {
        Err(JournalError::Invalid("a journal in PostgreSQL needs the feature `postgres`".into()))
    }
}

/// Whether a location is a connection string. One for another database is refused, because it would
/// become the name of a file.
pub(super) fn is_postgres(location: &str) -> Result<bool> {
    const OPTIONS: &str = "application_name connect_timeout dbname host hostaddr options password port \
                           service sslmode sslrootcert user";
    let text = location.trim_start();
    let has_option = |(before, _): (&str, &str)| {
        before.split_whitespace().last().is_some_and(|name| OPTIONS.split(' ').any(|it| it == name))
    };
    let has_options = text.match_indices('=').any(|(at, _)| has_option(text.split_at(at)));
    match text.split_once("://").map(|(scheme, _)| scheme).filter(|it| !it.contains(['/', '='])) {
        Some("postgres" | "postgresql") => Ok(true),
        Some(scheme) if !Path::new(location).exists() => Err(JournalError::Invalid(format!(
            "a journal cannot be at {scheme}://: give the path of an SQLite file, or a URL that \
             begins with postgres://"
        ))),
        _ => Ok(has_options && !Path::new(location).exists()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_connection_string_becomes_a_file() {
        for location in
            ["postgres://db", " postgresql:///a", "service=shop", "host = db", "user=a dbname=b"]
        {
            assert_eq!(is_postgres(location), Ok(true), "{location}");
        }
        for location in ["shop.db", "data/host=a/shop.db", "year=2026.db"] {
            assert_eq!(is_postgres(location), Ok(false), "{location}");
        }
        for location in ["mysql://db", "jdbc:postgresql://db", "sqlite://shop.db"] {
            assert!(is_postgres(location).is_err(), "{location}");
        }
    }
}
