//! Tells the end of a hosted actor from the end of the runtime on which it ran.

use std::sync::Weak;
use std::sync::atomic::Ordering;

use futures::FutureExt;

use crate::hosting::Hosting;

impl Hosting {
    /// Marks the node as leaving if the runtime of its actors is shutting down. The runtime drops its
    /// tasks in any order, and the first actors must not count as failures for their supervisors.
    pub(super) fn leave_if_runtime_ends(&self) {
        // Such a runtime cancels a new task at once.
        let probe = self.peers.engine.runtime().spawn(async {});
        if matches!(tokio::task::unconstrained(probe).now_or_never(), Some(Err(_)))
            && !self.leaving.swap(true, Ordering::SeqCst)
            && let Some(trees) = self.trees.get().and_then(Weak::upgrade)
        {
            trees.step_down_all();
        }
    }
}
