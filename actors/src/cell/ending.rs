//! How a cell reports the end of a run, and how it closes (K-2, K-3, K-6).

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use tokio::task::JoinHandle;

use crate::carrier::BoxFuture;
use crate::cell::{
    CLOSED, Cell, CellState, Control, Envelope, Held, KILLED, LEAVING, Phase, RETIRED, SIGNALLED,
    STAYS, STOPPING,
};
use crate::error::Why;
use crate::exit::{Down, Exit};
use crate::mailbox::sync::Ordering;
use crate::mailbox::{Consumer, Pop};
use crate::monitor::Monitor;
use crate::spawner::Notice;
use crate::wire::discarding_by;

impl<M: Send + 'static> Cell<M> {
    /// Reports that the run has ended, after its state was dropped (K-2). If the start had failed,
    /// the spawner is notified instead of the supervisor.
    pub(crate) fn end_run(&self, exit: &Exit) {
        if self.queue.is_closed() {
            self.flags.fetch_or(RETIRED, Ordering::SeqCst);
        }
        self.state.end_run(exit, self.backlog(), &|| self.close());
    }

    /// Closes the cell for good (K-3). Idempotent.
    #[inline(never)]
    pub(crate) fn close(&self) {
        // The task that closes the queue is its consumer, so there is nothing to wake.
        let _ = self.queue.close();
        self.mark_ended();
        if let Some(mut consumer) = self.queue.consumer() {
            self.drain(&mut consumer, usize::MAX, || Why::Stopped);
        }
        self.engine().unexport(self.id, std::ptr::from_ref(self).cast());
        self.engine().core().actors.remove(self.id, std::ptr::from_ref(self).cast());
    }

    /// Closes the cell between two runs and returns the waiting messages with their deadlines. From
    /// now on, the actor is not found on this node.
    pub(crate) fn vacate(&self) -> Vec<(Box<dyn Any + Send>, u32)> {
        let is_between = matches!(self.inner().phase, Phase::Between { .. });
        let Some(mut consumer) = self.queue.consumer().filter(|_| is_between) else {
            return Vec::new();
        };
        self.engine().unexport(self.id, std::ptr::from_ref(self).cast());
        // The task is woken below.
        let _ = self.queue.close();
        self.flags.fetch_or(CLOSED, Ordering::SeqCst);
        let (mut waiting, next) = (Vec::<(Box<dyn Any + Send>, _)>::new(), self.epoch().next());
        self.take_waiting(&mut consumer, usize::MAX, &mut |envelope| match envelope
            .refusal(next, self.engine())
        {
            None => waiting.push((Box::new(envelope.message), envelope.deadline_ms)),
            Some(why) => self.refuse(envelope, why),
        });
        drop(consumer);
        self.retire();
        waiting
    }

    /// Drops the messages that are waiting for the next run, and counts them. Messages that arrive
    /// in the meantime are kept for it.
    pub(crate) fn drop_waiting(&self) -> u64 {
        let waiting = self.backlog();
        let consumer = self.queue.consumer();
        consumer.map_or(0, |mut consumer| self.drain(&mut consumer, waiting, || Why::Restarted))
    }

    #[inline(never)]
    fn drain(
        &self,
        consumer: &mut Consumer<'_, Envelope<M>>,
        messages_max: usize,
        why: fn() -> Why,
    ) -> u64 {
        let mut dead = 0;
        let count = self.take_waiting(consumer, messages_max, &mut |envelope| {
            dead += u64::from(!envelope.is_tick());
            self.discard(envelope, why);
        });
        self.report_dead_letters(why(), dead);
        count
    }

    /// Drops a message that must not be handled.
    #[cold]
    pub(crate) fn refuse(&self, envelope: Envelope<M>, why: fn() -> Why) {
        self.report_dead_letters(why(), u64::from(!envelope.is_tick()));
        self.discard(envelope, why);
    }

    #[inline(never)]
    fn take_waiting(
        &self,
        consumer: &mut Consumer<'_, Envelope<M>>,
        messages_max: usize,
        taken: &mut dyn FnMut(Envelope<M>),
    ) -> u64 {
        let mut count = 0;
        while count < messages_max as u64 {
            match self.take_held().and_then(Held::typed).map_or_else(|| consumer.pop(), Pop::Value)
            {
                Pop::Value(mut envelope) => {
                    envelope.return_credit(self.engine());
                    taken(envelope);
                    count += 1;
                }
                Pop::Busy => std::thread::yield_now(),
                Pop::Empty => break,
            }
        }
        count
    }
}

impl CellState {
    /// Takes over the pipes of an ending run.
    pub(crate) fn leave_pipes(&self, pipes: Vec<JoinHandle<()>>) {
        self.inner().cold().pipes = pipes;
    }

    /// Returns `exit` once the pipes of the ended run have been dropped (K-2). They have been aborted,
    /// so each ends at its next await point.
    pub(crate) fn pipes_gone(&self, exit: Box<Exit>) -> BoxFuture<'static, Box<Exit>> {
        let pipes = self.inner().take(|cold| &mut cold.pipes);
        Box::pin(async move {
            for pipe in pipes {
                // An error means that the pipe was aborted.
                let _ = pipe.await;
            }
            exit
        })
    }

    fn end_run(&self, exit: &Exit, waiting: usize, close: &dyn Fn()) {
        let epoch = self.epoch();
        let (signals, monitors, names, supervision, restarting, alive, began) = {
            let mut inner = self.inner();
            if !matches!(inner.phase, Phase::Running | Phase::Starting) {
                return;
            }
            let supervision = inner.supervision().cloned();
            let restarting = supervision.as_ref().is_some_and(|s| s.restart.after(exit));
            let began = inner.phase == Phase::Running;
            inner.phase = Phase::Between { restarting };
            inner.take(|cold| &mut cold.kill);
            if exit.is_abnormal() {
                inner.cold().last_exit = Some(Box::new(exit.clone()));
            }
            self.flags
                .fetch_and(!(KILLED | STOPPING | SIGNALLED | LEAVING | STAYS), Ordering::SeqCst);
            let signals = inner.take(|cold| &mut cold.signals);
            let monitors = inner.take(|cold| &mut cold.monitors);
            let names = inner.take(|cold| &mut cold.names);
            (signals, monitors, names, supervision, restarting, inner.alive, began)
        };
        self.report_end(exit, alive, waiting);
        self.discard(signals, || Why::Stopped);
        if let (Some(meter), true) = (&self.kind_info.meter, began) {
            meter.run_ended(exit);
        }
        if let (Some(probe), true) = (&self.kind_info.probe, began) {
            probe.run_ended(self.id, &names, exit);
        }
        self.engine().forget_names(self.id, names);
        if supervision.is_none() || self.flags.load(Ordering::Acquire) & RETIRED != 0 {
            close();
        }
        for monitor in monitors {
            monitor.tell(Down { actor: self.id, epoch, exit: exit.clone(), restarting });
        }
        if let (Some(supervision), true) = (supervision, alive) {
            supervision.watch.notice(Notice::Ended { actor: self.id, epoch, exit: exit.clone() });
        }
        if !alive {
            self.report_failed_start(exit);
        }
    }

    fn mark_ended(&self) {
        let signals = {
            let mut inner = self.inner();
            inner.phase = Phase::Ended;
            self.flags.fetch_or(CLOSED, Ordering::SeqCst);
            self.flags.fetch_and(!SIGNALLED, Ordering::SeqCst);
            inner.take(|cold| &mut cold.signals)
        };
        self.discard(signals, || Why::Stopped);
    }

    /// Drops unhandled messages. A panicking destructor does not affect the runtime (K-6).
    #[cold]
    pub(crate) fn discard<T>(&self, dropped: T, why: fn() -> Why) {
        let mut dropped = Some(dropped);
        self.discard_with(&mut || drop(dropped.take()), why);
    }

    pub(crate) fn discard_with(&self, drop_messages: &mut dyn FnMut(), why: fn() -> Why) {
        let drop_them = || discarding_by(Some(self.id), why, drop_messages);
        if catch_unwind(AssertUnwindSafe(drop_them)).is_err() {
            tracing::warn!(actor = %self.id, "a message panicked while it was dropped");
        }
    }

    /// Notifies `monitor` when the current run ends, or immediately if there is none.
    pub(crate) fn watch(&self, monitor: Monitor) {
        let mut inner = self.inner();
        let restarting = match inner.phase {
            Phase::Starting | Phase::Running => {
                let cold = inner.cold();
                let forgotten = monitor.join(&mut cold.monitors);
                drop(inner);
                drop(forgotten);
                return;
            }
            Phase::Between { restarting } => restarting,
            Phase::Ended => false,
        };
        drop(inner);
        let exit = Exit::NoProc;
        monitor.tell(Down { actor: self.id, epoch: self.epoch(), exit, restarting });
    }
}
