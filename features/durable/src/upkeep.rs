//! The periodic duties of a node. None of them touches the database while nothing happens.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mobula_keyed::journal::Journals;
use mobula_keyed::sharding::Directory;
use tokio::time::{Instant, sleep};

use crate::changes::Changes;
use crate::entity::answers;
use crate::host::Host;
use crate::journal::queries;
use crate::runtime::Runtime;
use crate::time::duration;
use crate::witness::Witness;

/// How far the clock may go back without an incident.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(10);
/// How often the clock and the number of losses are compared.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Announces the commits of each interval together: PostgreSQL serialises transactions that notify.
pub(crate) async fn announce_commits(runtime: Arc<Runtime>, witness: Arc<Witness>) {
    let mut announced = 0;
    loop {
        sleep(runtime.scan_interval).await;
        let commits = runtime.committer.health.commits.load(Ordering::Relaxed);
        if std::mem::replace(&mut announced, commits) != commits {
            announce(&runtime, &witness).await;
        }
    }
}

/// Deletes old answers while new commits are made.
pub(crate) async fn expire_answers(runtime: Arc<Runtime>) {
    let mut seen = 0;
    loop {
        sleep(runtime.scan_interval).await;
        let commits = runtime.committer.health.commits.load(Ordering::Relaxed);
        if std::mem::replace(&mut seen, commits) != commits {
            answers::delete_expired(&runtime).await;
        }
    }
}

pub(crate) async fn announce(runtime: &Runtime, witness: &Witness) {
    if let Err(error) = witness.update().await {
        tracing::warn!(target: "mobula::durable", %error, "cannot record how far the journal has got");
    }
    runtime.committer.execute(Vec::from_iter(runtime.journal.store.announcement())).await;
}

/// Keeps `stuck` at the number of stuck actors in the journal. Of its `nodes`, only one counts them.
pub(crate) async fn count_stuck(
    runtime: Arc<Runtime>,
    nodes: Arc<Directory>,
    stuck: Arc<AtomicU64>,
) {
    let mut changes = Changes::new(runtime.clone(), std::slice::from_ref(&nodes));
    let mut retry_at = None;
    loop {
        changes.next(retry_at).await;
        let counted = if nodes.owns(0) { runtime.journal.count_stuck().await } else { Ok(0) };
        retry_at = counted.is_err().then(|| runtime.clock.now());
        if let Ok(count) = counted {
            stuck.store(count, Ordering::Relaxed);
        }
    }
}

/// Keeps an entity that an operator has erased from answering with its state in memory (DE-5).
pub(crate) async fn watch_erasures(runtime: Arc<Runtime>, keyed: Arc<Journals>) {
    let (mut changes, mut seen) = (Changes::new(runtime.clone(), &[]), None);
    loop {
        changes.next(None).await;
        let rows = runtime.committer.read(queries::erasures()).await;
        let erasures = rows.first().and_then(|row| row.optional(0));
        if std::mem::replace(&mut seen, erasures) != erasures {
            runtime.doubts.fetch_add(1, Ordering::Relaxed);
            crate::keyed::doubt_erased(&keyed).await;
        }
    }
}

/// Reloads all actors when the database has lost commits, so that none answers from lost state.
pub(crate) async fn watch_losses(
    runtime: Arc<Runtime>,
    hosts: Vec<Arc<dyn Host>>,
    keyed: Arc<Journals>,
) {
    let mut reported = runtime.journal.store.losses();
    loop {
        sleep(CHECK_INTERVAL).await;
        let losses = runtime.journal.store.losses();
        if std::mem::replace(&mut reported, losses) != losses {
            hosts.iter().for_each(|host| host.reload());
            keyed.hosts().values().for_each(|host| host.doubt(&|_| false));
            let distrust =
                queries::after_loss().into_iter().chain(runtime.journal.store.announcement());
            runtime.committer.execute(distrust.collect()).await;
            let what = "the database came back without them; replicate it synchronously";
            runtime.report("lost commits", format!("node {}: {what}", runtime.me)).await;
        }
    }
}

pub(crate) fn watch_clock(runtime: Arc<Runtime>) -> impl Future<Output = ()> {
    let (mut before, mut at) = (runtime.clock.now(), Instant::now());
    async move {
        loop {
            sleep(CHECK_INTERVAL).await;
            let (expected, now) = (duration(before) + at.elapsed(), runtime.clock.now());
            (before, at) = (now, Instant::now());
            let behind = expected.saturating_sub(duration(now));
            if behind > CLOCK_TOLERANCE {
                let (node, seconds) = (&runtime.me, behind.as_secs_f64().round());
                let detail = format!("node {node}: its timers fire up to {seconds} s later");
                runtime.report("clock set back", detail).await;
            }
        }
    }
}
