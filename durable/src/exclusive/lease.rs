//! The lease under which all exclusive actors of a node run.
//!
//! The holder counts from the moment at which it sent its last renewal, and another node from the
//! moment at which it first saw that renewal. Both use their own monotonic clock, and the holder
//! stops a second early.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::SetOnce;
use tokio::time::{sleep, sleep_until};

use crate::codec::unique_id;
use crate::limits::LEASE_DURATION;
use crate::runtime::Runtime;
use crate::store::{Statement, sql};

const VALIDITY: Duration = LEASE_DURATION.saturating_sub(Duration::from_secs(1));
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

/// Why a lease has ended.
#[derive(Clone, Copy)]
pub(super) enum Loss {
    Expired,
    Revoked,
}

pub(super) struct Lease {
    pub(super) id: String,
    runtime: Arc<Runtime>,
    /// The end of the validity, and the number of renewals that the journal has confirmed.
    renewed: Mutex<(Instant, i64)>,
    loss: SetOnce<Loss>,
}

impl Lease {
    pub(super) async fn take(runtime: Arc<Runtime>) -> Self {
        let (id, sent) = (unique_id(), Instant::now());
        let insert = "INSERT INTO mobula_lease VALUES ($1, $2, 0, 0) ON CONFLICT DO NOTHING";
        runtime.committer.execute(vec![sql!(insert, &*id, &*runtime.me)]).await;
        Self { id, runtime, renewed: Mutex::new((sent + VALIDITY, 0)), loss: SetOnce::new() }
    }

    /// Returns `None` while the lease is valid. A lost lease never becomes valid again.
    pub(super) fn loss(&self) -> Option<Loss> {
        if self.renewed.lock().0 <= Instant::now() {
            self.lose(Loss::Expired);
        }
        self.loss.get().copied()
    }

    pub(super) async fn lost(&self) {
        while self.loss().is_none() {
            let end = self.renewed.lock().0;
            tokio::select! {
                _ = self.loss.wait() => {}
                () = sleep_until(end.into()) => {}
            }
        }
    }

    /// Renews the lease until it is lost or `unused` completes, and deletes it once it is unused.
    pub(super) async fn keep(self: Arc<Self>, unused: impl Future) {
        let renewals = async {
            while self.loss().is_none() {
                sleep(RENEWAL_INTERVAL).await;
                self.renew(Vec::new()).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            () = renewals => {}
            _ = unused => {}
        }
        if let Some(loss) = self.loss() {
            self.report(loss).await;
        }
        let delete = sql!("DELETE FROM mobula_lease WHERE id = $1", &*self.id);
        self.runtime.committer.execute(vec![delete]).await;
    }

    /// Renews the lease in one transaction with `statements`. If a failover loses that transaction,
    /// the next renewal fails.
    pub(super) async fn renew(&self, mut statements: Vec<Statement>) {
        let (sent, beats) = (Instant::now(), self.renewed.lock().1);
        statements.push(sql!(
            "UPDATE mobula_lease SET beats = beats + 1 - revoked WHERE id = $1 AND beats >= $2
             RETURNING beats, revoked",
            &*self.id,
            beats,
        ));
        let rows = self.runtime.committer.execute(statements).await;
        match rows.first().and_then(|row| row.optional(0).zip(row.optional(1))) {
            Some((beats, 0)) => {
                let mut renewed = self.renewed.lock();
                *renewed = (renewed.0.max(sent + VALIDITY), renewed.1.max(beats));
            }
            Some(_) => self.lose(Loss::Revoked),
            None => self.lose(Loss::Expired),
        }
    }

    fn lose(&self, loss: Loss) {
        // The first reason counts.
        let _ = self.loss.set(loss);
    }

    async fn report(&self, loss: Loss) {
        let why = match loss {
            Loss::Expired => "it was paused, or the journal did not renew its lease in time",
            Loss::Revoked => "a majority of the nodes has declared it dead; restart it",
        };
        let detail = format!("node {} has ended its exclusive actors: {why}", self.runtime.me);
        self.runtime.report("lease lost", detail).await;
    }
}
