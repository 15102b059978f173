//! Children whose supervisor was killed or panicked. They are killed as well, but take their own
//! time to end.
//!
//! Invariant **OR-1**: the next run of a supervisor starts nothing until these children have ended
//! on this node, so that no child competes with its predecessor for a name or a device. It waits at
//! most [`KILL_GRACE`].

use std::collections::VecDeque;
use std::sync::Arc;

use mobula_actors::Control;
use mobula_actors::carrier::Monitor;
use mobula_actors::spawner::Child;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use crate::child_entry::KILL_GRACE;

#[derive(Default)]
pub(crate) struct Orphans(Mutex<VecDeque<Arc<dyn Control>>>);

impl Orphans {
    /// Adds a child that was killed because its supervisor is gone.
    pub(crate) fn add(&self, child: &Arc<dyn Child>) {
        if let Some(control) = child.control().filter(|control| !control.has_ended()) {
            self.all().push_back(control);
        }
    }

    /// Waits until all of them have ended, including the orphans that they leave.
    pub(crate) async fn wait_until_ended(&self) {
        let gone = async {
            while let Some(orphan) = self.first() {
                let (told, ended) = oneshot::channel();
                orphan.monitor(Monitor::new(move |_| drop(told)));
                // Nothing is sent: the sender is dropped with the run.
                let _: Result<(), _> = ended.await;
                self.has_ended(&orphan);
            }
        };
        if tokio::time::timeout(KILL_GRACE, gone).await.is_err() {
            tracing::warn!(
                "children of a killed supervisor have not ended in time: look for handlers that block"
            );
            self.all().clear();
        }
    }

    fn first(&self) -> Option<Arc<dyn Control>> {
        self.all().front().cloned()
    }

    /// Removes the first orphan, unless another waiter has removed it.
    fn has_ended(&self, orphan: &Arc<dyn Control>) {
        let mut all = self.all();
        if all.front().is_some_and(|first| first.id() == orphan.id()) {
            all.pop_front();
        }
    }

    fn all(&self) -> MutexGuard<'_, VecDeque<Arc<dyn Control>>> {
        self.0.lock()
    }
}
