//! Alarms wake an actor whose handler waits past a deadline.
//!
//! Nearly every call is answered long before its deadline, so a timer per call would be wasted.
//! Instead, an actor has one alarm, which stays set after the call that needed it. Later calls find
//! an alarm that fires early enough and do nothing. When it fires, a handler that is still waiting
//! sets it again for its own deadline.
//!
//! Invariants:
//! - **AL-1** An alarm fires no later than the earliest deadline it was set for. At worst the actor
//!   is polled once without need.
//! - **AL-2** An actor has at most one alarm in the list, and none after it has ended.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::ptr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context as TaskContext, Waker};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::cell::CellState;
use crate::mailbox::sync::{AtomicU64, Ordering};
use crate::runtime::clock::{LAG_MAX, Moment};

/// The alarm of one actor.
pub(crate) struct Alarm {
    waker: Waker,
    list: Arc<Alarms>,
    /// The due time in milliseconds since the list was created; 0 while the alarm is not listed.
    listed_ms: AtomicU64,
}

impl Alarm {
    #[cold]
    fn new(waker: &Waker, list: &Arc<Alarms>) -> Arc<Self> {
        let (waker, list) = (waker.clone(), list.clone());
        Arc::new(Self { waker, list, listed_ms: AtomicU64::new(0) })
    }

    /// Sets the alarm, unless it already fires early enough.
    #[inline]
    fn set(self: &Arc<Self>, at: Moment) {
        let listed_ms = self.listed_ms.load(Ordering::Acquire);
        if listed_ms == 0 || listed_ms > self.list.ms(at) {
            self.list.insert(self, at);
        }
    }
}

impl fmt::Debug for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Alarm").field("listed_ms", &self.listed_ms).finish_non_exhaustive()
    }
}

/// The active alarms of all actors of one engine that run on one runtime.
pub(crate) struct Alarms {
    runtime: Handle,
    created: Moment,
    due: Mutex<Due>,
    /// Notified when an alarm was set that fires before all others.
    sooner: Notify,
}

#[derive(Default)]
struct Due {
    /// Ordered by time; the address distinguishes alarms of the same millisecond.
    alarms: BTreeMap<(u64, usize), Arc<Alarm>>,
    is_running: bool,
}

impl Alarms {
    pub(crate) fn new(runtime: Handle) -> Self {
        let (due, sooner) = (Mutex::default(), Notify::new());
        Self { runtime, created: Moment::now(), due, sooner }
    }

    /// Converts a time into milliseconds. Never 0, which stands for "not listed".
    #[inline]
    fn ms(&self, at: Moment) -> u64 {
        at.millis_since(self.created) + 1
    }

    fn insert(self: &Arc<Self>, alarm: &Arc<Alarm>, at: Moment) {
        let ms = self.ms(at);
        let mut due = self.due();
        // Read under the lock, since the alarm may have fired in the meantime.
        let before_ms = alarm.listed_ms.swap(ms, Ordering::AcqRel);
        let address = Arc::as_ptr(alarm).addr();
        let before = due.alarms.remove(&(before_ms, address));
        let is_first = due.alarms.first_key_value().is_none_or(|((first_ms, _), _)| ms < *first_ms);
        due.alarms.insert((ms, address), alarm.clone());
        let silent = !std::mem::replace(&mut due.is_running, true);
        drop((due, before));
        if silent {
            self.runtime.spawn(run_alarms(ClearOnDrop(Some(self.clone()))));
        } else if is_first {
            self.sooner.notify_one();
        }
    }

    fn remove(&self, alarm: &Arc<Alarm>) {
        let mut due = self.due();
        let ms = alarm.listed_ms.swap(0, Ordering::AcqRel);
        let entry = due.alarms.remove(&(ms, Arc::as_ptr(alarm).addr()));
        drop((due, entry));
    }

    /// Fires all due alarms. Returns when the next one is due, or `None` if there is none: then the
    /// next alarm to be set restarts the task.
    fn fire_due(&self) -> Option<Moment> {
        let now_ms = self.ms(Moment::now());
        let mut due = self.due();
        let later = due.alarms.split_off(&(now_ms, 0));
        let ripe = std::mem::replace(&mut due.alarms, later);
        for alarm in ripe.values() {
            alarm.listed_ms.store(0, Ordering::Release);
        }
        let next = due.alarms.first_key_value().map(|((ms, _), _)| *ms);
        due.is_running = next.is_some();
        drop(due);
        for alarm in ripe.into_values() {
            alarm.waker.wake_by_ref();
        }
        Some(self.created + Duration::from_millis(next?))
    }

    fn due(&self) -> MutexGuard<'_, Due> {
        // No user code runs under this lock, so the data is consistent even if it is poisoned.
        self.due.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Fires alarms until none is left.
async fn run_alarms(mut guard: ClearOnDrop) {
    while let Some(list) = &guard.0 {
        let Some(next) = list.fire_due() else {
            // From here on, another task may serve the list.
            guard.0 = None;
            return;
        };
        // The clock advances in steps of this size, so checking more often is useless.
        let wait = next.since(Moment::now()).max(LAG_MAX);
        // The list is checked again in either case.
        let _ = tokio::time::timeout(wait, list.sooner.notified()).await;
    }
}

/// Clears the list if the runtime shuts down, since alarms and list own each other. No actor is
/// waiting for them then: all of them ran on that runtime.
struct ClearOnDrop(Option<Arc<Alarms>>);

impl Drop for ClearOnDrop {
    fn drop(&mut self) {
        let Some(list) = self.0.take() else { return };
        let mut due = list.due();
        let alarms = std::mem::take(&mut due.alarms);
        for alarm in alarms.values() {
            alarm.listed_ms.store(0, Ordering::Release);
        }
        due.is_running = false;
        drop((due, alarms));
    }
}

/// The alarm of an actor, created when it is first needed.
#[derive(Default)]
pub(crate) struct OwnAlarm(Option<Arc<Alarm>>);

impl Drop for OwnAlarm {
    fn drop(&mut self) {
        if let Some(alarm) = self.0.take() {
            alarm.list.remove(&alarm);
        }
    }
}

/// The turn of the actor that the current thread is polling.
#[derive(Clone, Copy)]
struct Turn {
    /// The address of the waker with which the actor is polled; 0 outside of turns.
    waker: usize,
    /// The address of its cell; 0 outside of turns.
    cell: usize,
    /// The earliest time at which the actor has to be woken.
    wake_by: Option<Moment>,
}

thread_local! {
    static TURN: Cell<Turn> = const { Cell::new(Turn { waker: 0, cell: 0, wake_by: None }) };
}

/// Polls an actor, and then sets its alarm for the earliest deadline of the turn. `poll` must not
/// unwind.
#[inline(always)]
pub(crate) fn in_turn<R>(
    own: &mut OwnAlarm,
    cell: &CellState,
    cx: &mut TaskContext<'_>,
    poll: impl FnOnce(&mut TaskContext<'_>) -> R,
) -> R {
    // Turns can be nested: a new actor is first polled inside the turn of its spawner.
    let waker = ptr::from_ref(cx.waker()).addr();
    let outer = TURN.replace(Turn { waker, cell: ptr::from_ref(cell).addr(), wake_by: None });
    let polled = poll(cx);
    if let Some(at) = TURN.replace(outer).wake_by {
        own.0.get_or_insert_with(|| Alarm::new(cx.waker(), cell.engine().alarms())).set(at);
    }
    polled
}

/// Returns the address of the cell of the actor that this thread is polling.
pub(crate) fn current_cell() -> Option<usize> {
    Some(TURN.get().cell).filter(|address| *address != 0)
}

/// Wakes the current actor at `at` at the latest.
#[inline]
pub(crate) fn wake_by(at: Moment) {
    let turn = TURN.get();
    if turn.wake_by.is_none_or(|earlier| at < earlier) {
        TURN.set(Turn { wake_by: Some(at), ..turn });
    }
}

/// Wakes the current actor at `at` at the latest if it is polled with `waker`, and returns whether
/// it is.
#[inline]
pub(crate) fn wakes_by(waker: &Waker, at: Moment) -> bool {
    let is_own = TURN.get().waker == ptr::from_ref(waker).addr();
    if is_own {
        wake_by(at);
    }
    is_own
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use crate::actor::Actor;
    use crate::context::Context;
    use crate::engine::Engine;
    use crate::exit::Fault;
    use crate::messages::reply::Reply;
    use crate::reference::ActorRef;

    use super::*;

    /// Keeps replies without an answer, or waits for another actor that does.
    enum Msg {
        Keep(Reply<()>),
        Wait(Duration, Reply<Duration>),
    }

    struct Waiter {
        silent: Option<ActorRef<Msg>>,
        kept: Vec<Reply<()>>,
    }

    impl Actor for Waiter {
        type Args = Option<ActorRef<Msg>>;
        type Msg = Msg;

        async fn start(silent: Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
            Ok(Self { silent, kept: Vec::new() })
        }

        async fn handle(&mut self, msg: Msg, _: &mut Context<Self>) -> Result<(), Fault> {
            match (msg, &self.silent) {
                (Msg::Wait(timeout, reply), Some(silent)) => {
                    let begun = Instant::now();
                    assert!(silent.call(Msg::Keep).timeout(timeout).await.is_err());
                    reply.send(begun.elapsed());
                }
                (Msg::Keep(reply), _) => self.kept.push(reply),
                (Msg::Wait(..), None) => {}
            }
            Ok(())
        }
    }

    async fn waiter(engine: &Engine) -> ActorRef<Msg> {
        let silent = engine.spawn(Waiter::spec(None)).await.unwrap();
        engine.spawn(Waiter::spec(Some(silent))).await.unwrap()
    }

    fn listed(engine: &Engine) -> usize {
        engine.alarms().due().alarms.len()
    }

    // AL-1
    #[tokio::test(start_paused = true)]
    async fn every_wait_ends_by_its_own_deadline_whatever_was_set_before() {
        let engine = Engine::new(1, Handle::current());
        let waiter = waiter(&engine).await;
        for seconds in [3, 5, 1, 4, 1, 60] {
            let timeout = Duration::from_secs(seconds);
            let wait = waiter.call(|reply| Msg::Wait(timeout, reply));
            let took = wait.timeout(timeout * 2).await.unwrap();
            assert!((timeout..timeout + Duration::from_millis(2)).contains(&took), "{took:?}");
        }
    }

    // AL-2
    #[tokio::test(start_paused = true)]
    async fn an_actor_has_one_alarm_and_takes_it_along_when_it_ends() {
        let engine = Engine::new(1, Handle::current());
        let waiter = waiter(&engine).await;
        for milliseconds in [200, 300, 200, 400] {
            let timeout = Duration::from_millis(milliseconds);
            waiter.call(|reply| Msg::Wait(timeout, reply)).await.unwrap();
            assert!(listed(&engine) <= 1);
        }
        let waiting = waiter.call(|reply| Msg::Wait(Duration::from_secs(9), reply));
        let given_up = tokio::time::timeout(Duration::from_secs(1), waiting).await;
        assert!(given_up.is_err());
        assert_eq!(listed(&engine), 1);
        let (told, ended) = tokio::sync::oneshot::channel();
        waiter.on_down(Box::new(|_| told.send(()).unwrap()));
        waiter.kill();
        ended.await.unwrap();
        // The alarm is dropped with the task, which has work left after it has reported the end.
        tokio::task::yield_now().await;
        assert_eq!(listed(&engine), 0);
    }
}
