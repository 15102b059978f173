//! Tells when the journal is worth another look, so that an idle node sends no queries.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mobula_keyed::limits::VIEW_INTERVAL;
use mobula_keyed::sharding::{Directory, View};
use tokio::time::{Instant, sleep};

use crate::runtime::Runtime;
use crate::time::Millis;

pub(crate) struct Changes {
    runtime: Arc<Runtime>,
    views: Vec<(Arc<Directory>, Arc<View>)>,
    /// The version of the store and the commits of this node at the last look. `None` forces another.
    seen: Option<(u64, u64)>,
}

impl Changes {
    pub(crate) fn new(runtime: Arc<Runtime>, directories: &[Arc<Directory>]) -> Self {
        let views = directories.iter().map(|directory| (directory.clone(), directory.view()));
        Self { runtime, views: views.collect(), seen: None }
    }

    /// Returns when the hosts change, and at the next interval if the journal has changed or `due` is
    /// near. The result says whether the hosts have changed. Cancel safe.
    pub(crate) async fn next(&mut self, due: Option<Millis>) -> bool {
        while !self.hosts_change_within_interval().await {
            let commits = self.runtime.committer.health.commits.load(Ordering::Relaxed);
            let now = self.runtime.journal.store.version().await.map(|version| (version, commits));
            let has_changed = std::mem::replace(&mut self.seen, now) != now || now.is_none();
            if has_changed || due.is_some_and(|due| due <= self.runtime.clock.horizon()) {
                return false;
            }
        }
        // The last commit of a dead node is never announced, and may still be under way.
        self.seen = None;
        self.runtime.doubts.fetch_add(1, Ordering::Relaxed);
        true
    }

    async fn hosts_change_within_interval(&mut self) -> bool {
        let (end, mut has_changed) = (Instant::now() + self.runtime.scan_interval, false);
        while !has_changed && Instant::now() < end {
            sleep(4 * VIEW_INTERVAL).await;
            for (directory, seen) in &mut self.views {
                has_changed |= !Arc::ptr_eq(&std::mem::replace(seen, directory.view()), seen);
            }
        }
        has_changed
    }
}
