//! A store whose process dies before or after one of its transactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures::future::BoxFuture;

use crate::error::{JournalError, Result};
use crate::store::{Batch, Row, Statement, Store, Written};

pub(crate) struct Crashing {
    store: Arc<dyn Store>,
    crash_at: Option<usize>,
    passed: AtomicUsize,
    crashed: AtomicBool,
}

impl Crashing {
    pub(super) fn new(store: Arc<dyn Store>, crash_at: Option<usize>) -> Arc<Self> {
        Arc::new(Self {
            store,
            crash_at,
            passed: AtomicUsize::new(0),
            crashed: AtomicBool::new(false),
        })
    }

    pub(super) fn has_crashed(&self) -> bool {
        self.crashed.load(Ordering::SeqCst)
    }

    /// Fails if the process crashes at this point, or has crashed before.
    pub(crate) fn pass_point(&self) -> Result<()> {
        if Some(self.passed.fetch_add(1, Ordering::SeqCst)) == self.crash_at {
            self.crashed.store(true, Ordering::SeqCst);
        }
        if self.has_crashed() { Err(JournalError::Store("simulated crash".into())) } else { Ok(()) }
    }
}

impl Store for Crashing {
    fn has_tables(&self) -> BoxFuture<'_, Result<bool>> {
        self.store.has_tables()
    }

    fn migrate(&self, script: &'static str) -> BoxFuture<'_, Result<()>> {
        self.store.migrate(script)
    }

    fn version(&self) -> BoxFuture<'_, Option<u64>> {
        self.store.version()
    }

    fn read(&self, query: Statement) -> BoxFuture<'_, Result<Vec<Row>>> {
        self.store.read(query)
    }

    fn write(&self, batch: Arc<Batch>) -> BoxFuture<'_, Result<Written>> {
        Box::pin(async move {
            // A sink has no records, and only deletes the effects that it has delivered.
            let consumes =
                batch.statements.iter().any(|it| it.sql.starts_with("DELETE FROM mobula_message"));
            if batch.commits.is_empty() && !consumes && !self.has_crashed() {
                return self.store.write(batch).await;
            }
            self.pass_point()?;
            let written = self.store.write(batch).await?;
            self.pass_point().map(|()| written)
        })
    }
}
