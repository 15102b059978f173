//! How a cell begins a run, and reports the result of its start.
//!
//! Most actors have started before their spawner asks, so the first run has no channel until then.

use tokio::sync::oneshot;

use crate::cell::{CellState, Phase};
use crate::exit::Exit;
use crate::id::Epoch;
use crate::mailbox::sync::Ordering;

/// Reports that a run has started, or how it ended before.
pub(crate) type StartSender = oneshot::Sender<Result<(), Exit>>;
pub(crate) type StartReceiver = oneshot::Receiver<Result<(), Exit>>;

impl CellState {
    /// Begins the run `epoch`. The first run has no `start_sender`; see [`Cell::watch_start`].
    pub(crate) fn begin_run(&self, epoch: Epoch, start_sender: Option<StartSender>) {
        let mut inner = self.inner();
        self.epoch.store(epoch.0, Ordering::Release);
        inner.phase = Phase::Running;
        inner.alive = false;
        if start_sender.is_some() {
            inner.cold().start_sender = start_sender;
        }
        drop(inner);
        if let Some(probe) = &self.kind_info.probe {
            probe.run_began(self.id, epoch);
        }
        if let Some(meter) = &self.kind_info.meter {
            meter.run_began(epoch == Epoch(1));
        }
    }

    /// Whether the latest run has started, even if it has ended since.
    pub(crate) fn has_started(&self) -> bool {
        self.inner().alive
    }

    /// Returns the result of the first start. Dropping the receiver cancels the start. Call it at
    /// most once.
    pub(crate) fn watch_start(&self) -> StartReceiver {
        let (sender, receiver) = oneshot::channel();
        let mut inner = self.inner();
        match inner.take(|cold| &mut cold.start_failure) {
            Some(exit) => drop(sender.send(Err(*exit))),
            None if inner.alive => drop(sender.send(Ok(()))),
            None => inner.cold().start_sender = Some(sender),
        }
        receiver
    }

    /// Reports that the run has started; returns `false` if the spawner has given up.
    pub(crate) fn report_started(&self) -> bool {
        let mut inner = self.inner();
        let Some(start_sender) = inner.take(|cold| &mut cold.start_sender) else {
            inner.alive = true;
            return true;
        };
        drop(inner);
        let alive = start_sender.send(Ok(())).is_ok();
        let mut inner = self.inner();
        inner.alive = alive;
        inner.cold.take_if(|cold| cold.is_empty());
        alive
    }

    /// Reports that the run has ended before it had started. Call it after everything else was
    /// cleaned up, since the spawner may try again at once.
    pub(super) fn report_failed_start(&self, exit: &Exit) {
        let mut inner = self.inner();
        let Some(start_sender) = inner.take(|cold| &mut cold.start_sender) else {
            inner.cold().start_failure = Some(Box::new(exit.clone()));
            return;
        };
        drop(inner);
        // If this fails, the spawner is gone; the end has been reported anyway.
        let _ = start_sender.send(Err(exit.clone()));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use tokio::runtime::Handle;

    use super::*;
    use crate::cell::Cell;
    use crate::engine::Engine;
    use crate::monitor::Monitor;
    use crate::observe::KindInfo;

    #[tokio::test]
    async fn a_failed_start_is_reported_after_the_monitors_were_notified() {
        let engine = Engine::new(1, Handle::current());
        let kind = KindInfo::silent("test", engine.clone());
        let cell = Arc::new(Cell::<()>::new(kind, engine.next_id(), 1, None, None));
        cell.begin_run(Epoch(1), None);
        // The spawner asks in the middle of the end, as it may on another thread.
        let ((sender, asked), spawned) = (mpsc::channel(), cell.clone());
        cell.watch(Monitor::new(move |_| {
            let mut start = spawned.watch_start();
            sender.send((start.try_recv().is_ok(), start)).unwrap();
        }));
        cell.end_run(&Exit::Killed);
        let (was_early, start) = asked.recv().unwrap();
        assert_eq!((was_early, start.await.unwrap()), (false, Err(Exit::Killed)));
    }
}
