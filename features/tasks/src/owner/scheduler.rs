//! Drives the schedule with the clock and with placement.
//!
//! The [`Schedule`] decides, and this module carries its decisions out: it requests leases, hands
//! them to waiting tasks, and reports what becomes of them. The schedule gets ticks only while it
//! is not empty.
//!
//! Invariants:
//! - **TL-1** Dropping a [`ScheduleSlot`] takes its task out of the schedule, whether it waits or
//!   runs.
//! - **TL-2** After `stop`, no task waits for a lease: the waiting ones and all later ones fail.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use foldhash::fast::RandomState;
use mobula_actors::SpawnBoxed;
use mobula_actors::id::{ActorId, NodeId};
use mobula_decisions::machine::Time;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::placing::{Class, Held, Placer, Plan, Unplaceable};
use crate::error::TaskError;
use crate::protocol::{LeaseRef, exit_of};
use crate::schedule::{Answer, Input, LeaseId, Output, Schedule, Ticket};

const TICK: Duration = Duration::from_millis(50);

pub(super) struct Scheduler {
    placer: Placer,
    runtime: Handle,
    began: Instant,
    state: Mutex<SchedulerState>,
}

struct SchedulerState {
    schedule: Schedule<Arc<Class>>,
    waiters: HashMap<Ticket, Waiter, RandomState>,
    /// Removing a lease from here gives it back.
    leases: HashMap<LeaseId, Held, RandomState>,
    /// Whether a task runs `keep_time`.
    is_ticking: bool,
    is_stopped: bool,
}

/// A task that has no lease yet.
struct Waiter {
    plan: Arc<Plan>,
    /// Gets the lease, or the reason for which the schedule has refused the task.
    assigned: oneshot::Sender<Result<Arc<LeaseRef>, String>>,
}

/// A task's place in the queue or in a lease, until this is dropped.
pub(super) struct ScheduleSlot {
    scheduler: Arc<Scheduler>,
    class: Arc<Class>,
    task: Ticket,
    /// How long the task has run, once it has finished.
    pub(super) took: OnceLock<Duration>,
}

impl Scheduler {
    pub(super) fn new(placer: Placer) -> Arc<Self> {
        let state = Mutex::new(SchedulerState {
            schedule: Schedule::new(),
            waiters: HashMap::default(),
            leases: HashMap::default(),
            is_ticking: false,
            is_stopped: false,
        });
        Arc::new(Self { placer, runtime: Handle::current(), began: Instant::now(), state })
    }

    /// Waits for a lease that can take the task. Cancel safe.
    pub(super) async fn acquire(
        self: &Arc<Self>,
        plan: &Arc<Plan>,
        task: Ticket,
        holders: Vec<NodeId>,
    ) -> Result<(Arc<ScheduleSlot>, Arc<LeaseRef>), TaskError> {
        let (assigned, lease) = oneshot::channel();
        // The slot exists before the wait, so that a cancellation leaves the queue (TL-1).
        let slot = ScheduleSlot {
            scheduler: self.clone(),
            class: plan.class.clone(),
            task,
            took: OnceLock::new(),
        };
        self.handle(&plan.class, Input::Queue { task, holders }, |state| {
            state.waiters.insert(task, Waiter { plan: plan.clone(), assigned });
        });
        // The sender is dropped if the scheduler stops, or has stopped already (TL-2).
        let lease = lease.await.map_err(|_| TaskError::Stopped)?;
        Ok((Arc::new(slot), lease.map_err(|why| TaskError::rejected(&plan.name, why))?))
    }

    /// Takes a lease out of use, because it has ended or cannot be reached.
    pub(super) fn discard(self: &Arc<Self>, class: &Arc<Class>, lease: &LeaseRef) {
        if self.state.lock().leases.contains_key(&id_of(lease)) {
            self.ended(class, id_of(lease));
        }
    }

    pub(super) fn has_tasks_on(&self, lease: ActorId) -> bool {
        self.state.lock().schedule.has_tasks_on(lease.number)
    }

    pub(super) fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        state.schedule = Schedule::new();
        state.waiters.clear();
        state.leases.clear();
    }

    fn ended(self: &Arc<Self>, class: &Arc<Class>, id: LeaseId) {
        self.handle(class, Input::Ended(id), |state| drop(state.leases.remove(&id)));
    }

    /// Gives the schedule an input and carries out its outputs. `prepare` runs first, under the
    /// same lock, so that the outputs find the waiter or the lease that the input is about.
    fn handle(
        self: &Arc<Self>,
        class: &Arc<Class>,
        input: Input,
        prepare: impl FnOnce(&mut SchedulerState),
    ) {
        let now = self.now();
        let mut out = Vec::new();
        let mut state = self.state.lock();
        if state.is_stopped {
            return;
        }
        prepare(&mut state);
        state.schedule.handle(now, class, input, &mut out);
        out.into_iter().for_each(|output| self.apply(&mut state, output));
        if !state.is_ticking {
            state.is_ticking = true;
            self.runtime.spawn_boxed(self.clone().keep_time());
        }
    }

    fn apply(self: &Arc<Self>, state: &mut SchedulerState, output: Output) {
        let (task, answer) = match output {
            Output::Assign(task, id) => {
                (task, state.leases.get(&id).map(|held| Ok(held.lease.clone())))
            }
            Output::Refuse(task, why) => (task, Some(Err(why))),
            Output::Release(id) => {
                state.leases.remove(&id);
                return;
            }
            Output::Request { task, on } => {
                if let Some(waiter) = state.waiters.get(&task) {
                    self.runtime.spawn_boxed(self.clone().hold_lease(waiter.plan.clone(), on));
                }
                return;
            }
        };
        if let Some((waiter, answer)) = state.waiters.remove(&task).zip(answer) {
            // A task that was cancelled meanwhile leaves through its slot.
            let _ = waiter.assigned.send(answer);
        }
    }

    /// Requests a lease, and tells the schedule the answer and later the end of the lease.
    async fn hold_lease(self: Arc<Self>, plan: Arc<Plan>, on: Option<NodeId>) {
        let refuse = |answer| self.handle(&plan.class, Input::Answer { on, answer }, |_| ());
        let held = match self.placer.lease(&plan, on).await {
            Ok(Some(held)) => held,
            Ok(None) => return refuse(Answer::Busy),
            // A reservation does not grow, whereas a cluster may get a node that fits.
            Err(Unplaceable(why)) if plan.class.demand.reservation().is_some() => {
                return refuse(Answer::Hopeless(why));
            }
            Err(Unplaceable(why)) => return refuse(Answer::Impossible(why)),
        };
        let id = id_of(&held.lease);
        let lease = held.lease.clone();
        let granted = Input::Answer { on, answer: Answer::Granted(id, lease.node) };
        self.handle(&plan.class, granted, |state| drop(state.leases.insert(id, held)));
        exit_of(&lease.actor).await;
        self.ended(&plan.class, id);
    }

    /// Ticks until the schedule is empty. The next input starts this again.
    async fn keep_time(self: Arc<Self>) {
        loop {
            sleep(TICK).await;
            let mut state = self.state.lock();
            let mut out = Vec::new();
            state.schedule.tick(self.now(), &mut out);
            out.into_iter().for_each(|output| self.apply(&mut state, output));
            if state.schedule.is_empty() {
                state.waiters.shrink_to_fit();
                state.is_ticking = false;
                return;
            }
        }
    }

    fn now(&self) -> Time {
        Time::default().after(self.began.elapsed())
    }
}

impl Drop for ScheduleSlot {
    fn drop(&mut self) {
        let (task, took) = (self.task, self.took.take());
        self.scheduler.handle(&self.class, Input::Leave { task, took }, |state| {
            state.waiters.remove(&task);
        });
    }
}

/// The number of the actor is enough to identify a lease, because this node has assigned all of them.
fn id_of(lease: &LeaseRef) -> LeaseId {
    lease.actor.id().number
}
