//! The order in which a node ends its actors.

use mobula_actors::carrier::BoxFuture;
use tokio::time::{Instant, timeout_at};

use crate::{Node, STOP_TIMEOUT};

/// It is longer than the 10 s that a job has to save its work.
#[cfg(feature = "net")]
const EXTENSION_STOP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(12);

impl Node {
    /// Stops the node. Until `deadline`, its actors may handle the messages that they have accepted.
    // Boxed, so that it is compiled only in this crate.
    #[inline(never)]
    pub(crate) fn stop_in_order(&self, deadline: Option<Instant>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let engine = &self.0.engine;
            // The actors may need the extensions and each other, so nothing has been stopped yet.
            #[cfg(feature = "net")]
            finish_by(deadline, self.0.topics.delivered()).await;
            finish_by(deadline, engine.flush()).await;
            #[cfg(feature = "net")]
            if let Some(clustered) = &self.0.cluster {
                self.drain(mobula_actors::limits::SHUTDOWN_DEFAULT).await;
                let extensions = &clustered.cluster.extensions;
                extensions.stop(EXTENSION_STOP_TIMEOUT).await;
                finish_by(deadline, clustered.placer.mailboxes_arrived()).await;
                clustered.cluster.trees.leave_councils(deadline).await;
                clustered.cluster.trees.step_down_all();
            }
            for tree in self.0.trees.take().iter().rev() {
                match deadline {
                    Some(deadline) => {
                        tree.drain(deadline.saturating_duration_since(Instant::now())).await
                    }
                    None => tree.stop(STOP_TIMEOUT).await,
                }
            }
            #[cfg(feature = "net")]
            if let Some(clustered) = &self.0.cluster {
                clustered.cluster.hosting.dismiss_hosted(deadline).await;
            }
            if !finish_by(deadline, engine.drain()).await {
                tracing::warn!(
                    target: "mobula::node",
                    "the time of a shutdown is up before all actors have finished: give it more time"
                );
            }
            #[cfg(feature = "net")]
            self.0.topics.flush().await;
            engine.stop();
            #[cfg(feature = "net")]
            if let Some(clustered) = &self.0.cluster {
                clustered.cluster.peers.changed.notify_waiters();
                clustered.leave().await;
            }
            self.0.end();
        })
    }
}

/// Runs `work` if there is time for it. Returns `false` if the time has run out meanwhile.
async fn finish_by(deadline: Option<Instant>, work: impl Future<Output = ()>) -> bool {
    match deadline.filter(|deadline| *deadline > Instant::now()) {
        Some(deadline) => timeout_at(deadline, work).await.is_ok(),
        None => true,
    }
}
