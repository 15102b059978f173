//! Runs the blocking work of a machine, such as `spawn_blocking`, between its turns.
//!
//! That work needs a real thread. The thread waits at its start until the machine is idle, and the simulation then
//! waits for its end.
//!
//! Invariant **BW-1**: blocking work never runs beside a task, so it ends at the same point in each run of a seed.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::runtime::Builder;

#[derive(Default)]
pub(super) struct BlockingWork {
    threads: Mutex<Threads>,
    changed: Condvar,
}

/// How many threads have reached each stage.
#[derive(Default)]
struct Threads {
    spawned: u64,
    released: u64,
    ended: u64,
}

impl BlockingWork {
    /// Gives a runtime one blocking thread at a time, which ends when it has no more work.
    pub(super) fn of(runtime: &mut Builder) -> Arc<Self> {
        let work = Arc::<Self>::default();
        let (spawned, started, ended) = (work.clone(), work.clone(), work.clone());
        runtime
            .max_blocking_threads(1)
            .thread_keep_alive(Duration::ZERO)
            // This is the only hook that runs on the thread which spawns the other.
            .thread_name_fn(move || {
                spawned.threads.lock().spawned += 1;
                "mobula-blocking".into()
            })
            .on_thread_start(move || {
                let mut threads = started.threads.lock();
                started.changed.wait_while(&mut threads, |it| it.released <= it.ended);
            })
            .on_thread_stop(move || {
                ended.threads.lock().ended += 1;
                ended.changed.notify_all();
            });
        work
    }

    /// Returns when the work that has been spawned is done.
    pub(super) fn finish(&self) {
        let mut threads = self.threads.lock();
        threads.released = threads.spawned;
        self.changed.notify_all();
        self.changed.wait_while(&mut threads, |it| it.ended < it.released);
    }

    /// Lets all further work run at once, since a runtime waits for it when it is dropped.
    pub(super) fn release_all(&self) {
        self.threads.lock().released = u64::MAX;
        self.changed.notify_all();
    }
}
