//! How a cell begins a run, and reports the result of its start.
//!
//! Most actors have started before their spawner asks, so the first run has no channel until then.

use tokio::sync::oneshot;

use crate::cell::{Cell, Phase};
use crate::exit::Exit;
use crate::id::Epoch;
use crate::mailbox::sync::Ordering;

/// Reports that a run has started, or how it ended before.
pub(crate) type StartSender = oneshot::Sender<Result<(), Exit>>;
pub(crate) type StartReceiver = oneshot::Receiver<Result<(), Exit>>;

impl<M: Send + 'static> Cell<M> {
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

    /// Returns the result of the first start, which is cancelled if the receiver is dropped before.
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
}
