//! The metrics of one kind of actor.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use metrics::{Counter, Gauge, Histogram, IntoF64, counter, gauge, histogram};

use crate::exit::Exit;

/// Metric handles, looked up once. They only exist if a recorder is installed.
pub(crate) struct Meter {
    kind: &'static str,
    actors: Gauge,
    started: Counter,
    restarts: Counter,
    handled: Counter,
    turn_seconds: Histogram,
    mailbox_messages: Histogram,
}

impl Meter {
    /// Returns `None` if no recorder is installed.
    pub(crate) fn of(kind: &'static str) -> Option<Self> {
        let labels = [("kind", kind)];
        let actors = gauge!("mobula_actors", &labels);
        is_recorded(&actors).then(|| Self {
            kind,
            actors,
            started: counter!("mobula_actors_started_total", &labels),
            restarts: counter!("mobula_restarts_total", &labels),
            handled: counter!("mobula_messages_handled_total", &labels),
            turn_seconds: histogram!("mobula_turn_seconds", &labels),
            mailbox_messages: histogram!("mobula_mailbox_messages", &labels),
        })
    }

    pub(crate) fn run_began(&self, is_first: bool) {
        catch_recorder_panic(|| {
            self.actors.increment(1.0);
            self.started.increment(1);
            if !is_first {
                self.restarts.increment(1);
            }
        });
    }

    pub(crate) fn run_ended(&self, exit: &Exit) {
        let labels = [("kind", self.kind), ("exit", exit_label(exit))];
        catch_recorder_panic(|| {
            self.actors.decrement(1.0);
            counter!("mobula_actors_ended_total", &labels).increment(1);
        });
    }

    pub(crate) fn turn_begins(&self, waiting: usize) {
        self.mailbox_messages.record(waiting as f64);
    }

    pub(crate) fn turn_ends(&self, time: Duration, messages: u64) {
        self.turn_seconds.record(time.as_secs_f64());
        if messages > 0 {
            self.handled.increment(messages);
        }
    }
}

/// Logs a panic of the recorder, which must not prevent a run from starting or ending.
fn catch_recorder_panic(tell: impl FnOnce()) {
    if catch_unwind(AssertUnwindSafe(tell)).is_err() {
        tracing::warn!("the metrics recorder panicked");
    }
}

fn exit_label(exit: &Exit) -> &'static str {
    match exit {
        Exit::Normal => "normal",
        Exit::Shutdown | Exit::ShutdownWith(_) => "shutdown",
        Exit::Panicked(_) => "panicked",
        Exit::Failed(_) => "failed",
        Exit::Killed => "killed",
        Exit::InitFailed(_) => "init_failed",
        Exit::MaxIntensity => "max_intensity",
        Exit::NodeDead(_) => "node_dead",
        Exit::Fenced(_) => "fenced",
        Exit::NoCapacity(_) => "no_capacity",
        Exit::NoProc => "no_proc",
        Exit::Ignored => "ignored",
        Exit::Denied(_) => "denied",
        Exit::Signalled(_) | Exit::Exited(_) => "crashed",
        Exit::OutOfMemory => "out_of_memory",
        Exit::Hung(_) => "hung",
        Exit::Drained => "drained",
        Exit::DeviceLost(_) => "device_lost",
    }
}

/// Whether a recorder keeps the gauge. The crate tells that only by converting a value.
fn is_recorded(gauge: &Gauge) -> bool {
    struct Zero<'a>(&'a Cell<bool>);

    impl IntoF64 for Zero<'_> {
        fn into_f64(self) -> f64 {
            self.0.set(true);
            0.0
        }
    }

    let is_converted = Cell::new(false);
    gauge.increment(Zero(&is_converted));
    is_converted.get()
}
