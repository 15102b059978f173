//! How reports about children reach their supervisor: without blocking, without loss, and bounded
//! by the number of runs that the supervisor has ordered.
//!
//! Invariants:
//! - **LN-1** Reporting never waits: reports go into a queue, and the supervisor is woken unless it
//!   already has been.
//! - **LN-2** A start is reported exactly once, even if its task is aborted or panics.
//! - **LN-3** Checkpoints are not queued: the watch of a child stores the last two and then
//!   confirms them to the child.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use mobula_actors::id::{ActorId, Epoch};
use mobula_actors::spawner::{Notice, Started, Watch};
use mobula_actors::{ActorRef, Exit, SpawnError};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use crate::checkpoint::{Checkpoints, Refused, checksum};
use crate::strategy::Key;
use crate::supervisor::Msg;

/// A report to a supervisor.
#[derive(Debug)]
pub(crate) enum Report {
    /// About the run `epoch` of a child.
    Child { child: Key, epoch: Epoch, what: ChildReport },
    /// The shutdown timeout of children that stop together has expired.
    AllOverdue,
    /// The time to drain children that stop together is up.
    AllUndrained,
    /// The grace period of killed children has expired.
    AllStillThere,
    /// The pause of a supervisor that has given up is over.
    PauseOver,
}

#[derive(Debug)]
pub(crate) enum ChildReport {
    /// The ordered start has finished; `None` if it was cancelled.
    Start(Option<Result<Started, SpawnError>>),
    /// The run has ended.
    Ended(Exit),
    /// This many messages that were waiting for the run have been dropped.
    Dropped(u64),
    /// The ordered start is waiting, for this reason.
    Waits(String),
    /// The time to drain it is up.
    Undrained,
    /// Its start has not finished in time for a pause.
    StillStarting,
    /// The shutdown timeout has expired.
    Overdue,
    /// The grace period after a kill has expired.
    StillThere,
}

/// Sends reports to the current run of a supervisor.
pub(crate) struct ReportSender {
    sender: UnboundedSender<Report>,
    supervisor: ActorRef<Msg>,
    woken: AtomicBool,
}

impl ReportSender {
    pub(crate) fn new(supervisor: ActorRef<Msg>) -> (Arc<Self>, UnboundedReceiver<Report>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Arc::new(Self { sender, supervisor, woken: AtomicBool::new(false) }), receiver)
    }

    pub(crate) fn supervisor(&self) -> ActorId {
        self.supervisor.id()
    }

    /// Sends a report about a child; does nothing once the run of the supervisor has ended.
    pub(crate) fn report(&self, child: Key, epoch: Epoch, what: ChildReport) {
        self.send(Report::Child { child, epoch, what });
    }

    pub(crate) fn send(&self, report: Report) {
        let told = self.sender.send(report).is_ok();
        if told {
            self.wake();
        }
    }

    /// Wakes the supervisor to process its reports.
    pub(crate) fn wake(&self) {
        if !self.woken.swap(true, Ordering::SeqCst) {
            self.supervisor.notify(Msg::Reports);
        }
    }

    /// Allows the next report to wake the supervisor again. Called before the reports are
    /// processed.
    pub(crate) fn clear_wake(&self) {
        self.woken.store(false, Ordering::SeqCst);
    }
}

/// Reports the result of a start when it is sent or dropped (LN-2).
pub(crate) struct StartReport {
    pub(crate) reports: Arc<ReportSender>,
    pub(crate) child: Key,
    pub(crate) epoch: Epoch,
    pub(crate) start: Option<Result<Started, SpawnError>>,
}

impl StartReport {
    pub(crate) fn send(mut self, start: Result<Started, SpawnError>) {
        self.start = Some(start);
    }
}

impl Drop for StartReport {
    fn drop(&mut self) {
        self.reports.report(self.child, self.epoch, ChildReport::Start(self.start.take()));
    }
}

/// Observes one child over all its runs.
pub(crate) struct ChildWatch {
    reports: Arc<ReportSender>,
    pub(crate) child: Key,
    /// Whether checkpoints are stored for later runs.
    keeps: bool,
    /// Most children take no checkpoints and start without one.
    checkpoints: Mutex<Option<Box<Checkpoints>>>,
}

impl ChildWatch {
    pub(crate) fn new(reports: Arc<ReportSender>, child: Key, keeps: bool) -> Self {
        Self { reports, child, keeps, checkpoints: Mutex::default() }
    }

    /// Announces a run: checkpoints of earlier runs are refused from now on. Returns the newest
    /// stored checkpoint.
    pub(crate) fn begin(&self, epoch: Epoch) -> Option<Bytes> {
        let mut checkpoints = self.checkpoints();
        if checkpoints.is_none() && epoch <= Epoch(1) {
            return None;
        }
        let checkpoints = checkpoints.get_or_insert_default();
        checkpoints.begin(epoch);
        checkpoints.newest()
    }

    pub(crate) fn newest(&self) -> Option<Bytes> {
        self.checkpoints().as_ref()?.newest()
    }

    /// Stores a checkpoint from the previous incarnation of the tree.
    pub(crate) fn inherit(&self, state: Bytes) {
        if let Err(why) = self.hold(Epoch::default(), 0, state) {
            tracing::warn!(%why, "a child starts without its last checkpoint: keep its state smaller");
        }
    }

    fn hold(&self, epoch: Epoch, sequence: u64, state: Bytes) -> Result<(), Refused> {
        if !self.keeps {
            return Ok(());
        }
        let sum = checksum(&state);
        self.checkpoints().get_or_insert_default().hold(epoch, sequence, sum, state)
    }

    fn checkpoints(&self) -> MutexGuard<'_, Option<Box<Checkpoints>>> {
        self.checkpoints.lock()
    }
}

impl Watch for ChildWatch {
    fn notice(&self, notice: Notice) {
        match notice {
            Notice::Ended { epoch, exit, .. } => {
                self.reports.report(self.child, epoch, ChildReport::Ended(exit));
            }
            Notice::Checkpoint { actor, epoch, sequence, state, stored } => {
                match self.hold(epoch, sequence, state) {
                    Ok(()) => stored(),
                    Err(why) => {
                        tracing::debug!(%actor, %epoch, sequence, %why, "checkpoint refused")
                    }
                }
            }
            Notice::Dropped { epoch, messages, .. } => {
                self.reports.report(self.child, epoch, ChildReport::Dropped(messages));
            }
            Notice::Waits { epoch, why, .. } => {
                self.reports.report(self.child, epoch, ChildReport::Waits(why));
            }
            other => tracing::debug!(?other, "unknown notice ignored"),
        }
    }
}
