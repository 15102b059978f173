//! Sends the calls of one handle to a Python actor, in order and across restarts.
//!
//! Calls are numbered, and a task for each handle sends them to the present run of the actor
//! without waiting for their results. A call *comes back* if that run did not take it, or if it is
//! to be retried.
//!
//! Invariants:
//! - **TO-1** Calls are sent one at a time and in the order of their numbers, so a call that waits
//!   for an argument holds up the later ones. An unordered call joins the queue only when it has its arguments.
//! - **TO-2** Once a call has come back, no further one is begun until all calls in flight have
//!   finished or come back too. The calls that came back are then sent before any new call. If the first
//!   of them only lacked an input, the calls before it have begun. In a concurrent actor they may
//!   wait for it, so it does not wait for them.
//! - **TO-3** A call that may have run is sent again only if it has retries left.
//! - **TO-4** The offer of a channel stays in flight until its channel has ended on both sides. A call
//!   that is handed over takes its place there, so TO-2 and TO-3 hold for that call too.
//! - **TO-5** Calls keep their actor alive only while somebody has the [`Caller`], or waits for one of them.
//!   The calls of a process that has ended in order still count as awaited, unless an actor has sent them to
//!   one of `mobula.ray`. The driver is told if they alone keep their actor alive for long, and if calls end with
//!   their actor when nobody is left to get that error.
//! - **TO-6** A call whose result is lost keeps its number, so it runs before the calls that wait for that result.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use mobula_actors::carrier::BoxFuture;
use mobula_actors::demand::Mark;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::Owner;
use super::attempt::Attempt;
use super::call::{Call, Next};
use super::cell::{Source, Waiter};
use super::handle::{Handle, Input};
use super::placing::Plan;
use super::recipes::Cost;
use crate::error::TaskError;
use crate::limits::{ACTOR_CALLS_MAX, KEPT_ALIVE_NOTICE_AFTER};
use crate::line::Line;
use crate::protocol::{JobMsg, LAST_HANDLE, LeaseRef, REJOIN_PAUSE};
use crate::stats::Stats;
use crate::value::Value;

/// The queue of calls to one actor. Calls in it are still sent after this is dropped.
#[derive(Clone)]
pub(crate) struct Caller {
    queue: mpsc::UnboundedSender<Box<Call>>,
    waiter: Waiter,
}

/// The offer of a channel. Dropping it says that no call on the channel is unanswered.
pub(crate) struct Offer {
    successor: oneshot::Sender<Option<Box<Call>>>,
    waiter: Waiter,
}

/// How the process of a [`Caller`] has ended, unless it has died (TO-5).
pub(crate) enum Farewell {
    /// It has run tasks, and was no longer needed.
    Retired,
    /// It was an actor that has moved or has ended itself.
    Orderly,
    /// It was an actor that was stopped between its calls. Only its creator knows why, which this weak handle asks.
    Stopped(Handle),
}

/// The receiving side of a [`Caller`].
struct CallQueue<'a> {
    owner: Arc<Owner>,
    actor: &'a Mutex<Handle>,
    new: mpsc::UnboundedReceiver<Box<Call>>,
    /// The calls that have come back, or that are next, by their numbers.
    unsent: BTreeMap<u64, Box<Call>>,
    /// Each yields a finished call once its result is lost.
    finished: FuturesUnordered<BoxFuture<'static, Option<Box<Call>>>>,
    dropped: Vec<Arc<Plan>>,
}

impl Caller {
    /// `plan` is that of any call to the actor.
    pub(crate) fn new(
        owner: Arc<Owner>,
        actor: Handle,
        plan: Arc<Plan>,
        farewell: Arc<OnceLock<Farewell>>,
    ) -> Self {
        let ((queue, new), (waiter, abandoned)) = (mpsc::unbounded_channel(), oneshot::channel());
        tokio::spawn(async move {
            let (actor, (unsent, finished, dropped)) = (Mutex::new(actor), Default::default());
            let mut calls =
                CallQueue { owner: owner.clone(), actor: &actor, new, unsent, finished, dropped };
            tokio::select! {
                biased;
                () = calls.serve() => {}
                () = Box::pin(let_go(&owner, &actor, &plan, abandoned, &farewell)) => {}
            }
            Box::pin(report_dropped(&calls.dropped)).await;
        });
        Self { queue, waiter: Arc::new(waiter) }
    }

    pub(crate) fn call(
        &self,
        owner: &Arc<Owner>,
        plan: Arc<Plan>,
        inputs: Vec<Input>,
    ) -> Arc<Source> {
        let waiter = self.waiter.clone();
        // The first input is the pickle of the call itself.
        if !plan.is_unordered || inputs.len() <= 1 {
            return Call::start(owner, waiter, plan, inputs, |call| drop(self.queue.send(call)));
        }
        Call::start(owner, waiter, plan, inputs, |call| {
            let mut queueing = Box::pin(queue_when_ready(self.queue.clone(), owner.clone(), call));
            // If the arguments are there, the call keeps its place.
            if queueing.as_mut().now_or_never().is_none() {
                tokio::spawn(queueing);
            }
        })
    }

    /// Queues the offer of a channel. Its source is settled when the worker no longer serves the channel.
    pub(crate) fn offer(
        &self,
        owner: &Owner,
        plan: &Plan,
        inputs: Vec<Input>,
    ) -> (Arc<Source>, Offer) {
        let (offer, successor) = oneshot::channel();
        let uncounted = Arc::new(Plan { stats: Arc::new(Stats::new()), ..plan.clone() });
        let source = Call::start(owner, self.waiter.clone(), uncounted, inputs, |mut call| {
            call.successor = Some(successor);
            drop(self.queue.send(call));
        });
        (source, Offer { successor: offer, waiter: self.waiter.clone() })
    }
}

impl Offer {
    /// Makes the outcome of the offer that of a call that was sent on its channel (TO-4).
    pub(crate) fn hand_over(
        self,
        owner: &Owner,
        plan: Arc<Plan>,
        inputs: Vec<Input>,
    ) -> Arc<Source> {
        Call::start(owner, self.waiter, plan, inputs, |call| drop(self.successor.send(Some(call))))
    }

    /// Says that the process has ended without closing the channel, so a call on it may be unanswered.
    pub(crate) fn abandon(self) {
        drop(self.successor.send(None));
    }
}

impl CallQueue<'_> {
    /// Runs until the [`Caller`] has been dropped and all its calls have ended.
    async fn serve(&mut self) {
        while !self.is_done() {
            let actor = self.actor.lock().clone();
            let joined = self.owner.join(&actor).await;
            drop(actor);
            match joined {
                Ok(lease) => self.send_until_broken(&lease).await,
                Err(error) => return self.fail_all(error).await,
            }
            // The run that has returned a call may still be the one that `join` finds.
            if !self.is_done() {
                tokio::time::sleep(REJOIN_PAUSE).await;
            }
        }
    }

    fn is_done(&self) -> bool {
        self.unsent.is_empty() && self.new.is_closed() && self.new.is_empty()
    }

    /// Returns when a call has come back and no other is in flight (TO-2), or when all work is done.
    async fn send_until_broken(&mut self, lease: &Arc<LeaseRef>) {
        let actor = self.actor;
        let mut in_flight = FuturesUnordered::new();
        let mut line = Line::new(self.owner.next_id());
        let mut calls_max = ACTOR_CALLS_MAX;
        // The one call that is being handed to the actor. The next waits for it (TO-1).
        let mut sending: Option<(u64, Box<Call>, Attempt)> = None;
        loop {
            line.try_resume(|| self.owner.next_id());
            let is_sending = sending.is_some();
            let may_send = !line.is_broken() && !is_sending && in_flight.len() < calls_max;
            tokio::select! {
                biased;
                Some((position, next)) = in_flight.next() => {
                    line.note_end(position);
                    match next {
                        Next::Nothing => {}
                        Next::Dropped(plan) => self.dropped.push(plan),
                        Next::Back { call, may_resume } => {
                            line.note_return(position, may_resume);
                            self.unsent.insert(call.recipe.number, call);
                        }
                        Next::Keep(recipe) => self.finished.push(recipe.until_lost(self.owner.clone()).boxed()),
                    }
                }
                _ = OptionFuture::from(sending.as_mut().map(|(.., attempt)| attempt.sent())), if is_sending => {
                    in_flight.extend(sending.take().map(|(position, call, attempt)| {
                        call.await_outcome(attempt, actor).map(move |next| (position, next))
                    }));
                }
                Some((call, values)) = self.next_ready(lease), if may_send => {
                    // Calls that wait for each other must all reach an actor that can run them.
                    calls_max = calls_max.max(call.recipe.plan.concurrency);
                    let (position, id) = line.extend();
                    sending = Some((position, call, Attempt::with_id(id, &self.owner, lease, values)));
                }
                // Nothing is in flight, and nothing more can or may be sent.
                else => return,
            }
        }
    }

    /// Waits for the arguments of the first unsent call. If they fail, so does the call, and the next
    /// one takes its place. Cancel safe, because a call stays in `unsent` while it waits.
    async fn next_ready(&mut self, lease: &LeaseRef) -> Option<(Box<Call>, Vec<Value>)> {
        let Self { owner, new, unsent, finished, .. } = self;
        loop {
            let Some(mut first) = unsent.first_entry() else {
                let call = tokio::select! {
                    biased;
                    Some(call) = next_lost(finished) => call,
                    call = new.recv() => call?,
                };
                unsent.insert(call.recipe.number, call);
                continue;
            };
            let recipe = &mut first.get_mut().recipe;
            let values = tokio::select! {
                biased;
                () = recipe.result.cancelled() => Err(TaskError::Cancelled),
                values = async { owner.fit(lease, owner.values(&mut recipe.inputs).await?).await } => values,
                Some(call) = next_lost(finished) => {
                    unsent.insert(call.recipe.number, call);
                    continue;
                }
            };
            match values {
                Ok(values) => {
                    recipe.cost = Cost::of(&values);
                    return Some((first.remove(), values));
                }
                Err(error) => drop(first.remove().fail(error)),
            }
        }
    }

    /// Fails the waiting calls and all later ones, because the actor has ended for good.
    async fn fail_all(&mut self, error: TaskError) {
        self.finished.clear();
        let mut fail = |call: Box<Call>| {
            if let Next::Dropped(plan) = call.fail(error.clone()) {
                self.dropped.push(plan);
            }
        };
        std::mem::take(&mut self.unsent).into_values().for_each(&mut fail);
        while let Some(call) = self.new.recv().await {
            fail(call);
        }
    }
}

/// Replaces the handle of a queue with a weak one, once nobody waits for its calls (TO-5). Never returns, since
/// that would cancel the calls which the actor already has.
async fn let_go(
    owner: &Owner,
    actor: &Mutex<Handle>,
    plan: &Plan,
    abandoned: oneshot::Receiver<()>,
    farewell: &OnceLock<Farewell>,
) {
    let _ = abandoned.await;
    let is_orderly = match farewell.get() {
        Some(Farewell::Retired) => true,
        // Only `mobula.ray` sets this mark on calls. In Ray, an actor ends with its owner.
        _ if plan.class.demand.is_marked(Mark::Lenient) => false,
        Some(Farewell::Stopped(itself)) => {
            matches!(owner.resolve(itself, 0).await, Err(TaskError::ActorDied(why)) if why == LAST_HANDLE)
        }
        farewell => farewell.is_some(),
    };
    if is_orderly {
        let mut stop = owner.workers.subscribe();
        tokio::select! {
            _ = stop.wait_for(|should_end| *should_end) => {}
            () = report_kept_alive(owner, actor, plan) => {}
        }
        tracing::warn!(
            target: "mobula::tasks",
            "the node stops, so calls that an actor or a task has sent before its end may be dropped"
        );
    } else {
        let strong = actor.lock().clone();
        if let Some(weak) = owner.weak_handle(strong).await {
            *actor.lock() = weak;
        }
    }
    std::future::pending().await
}

/// Tells the driver once that a queue has the last handle of its actor. Never returns.
async fn report_kept_alive(owner: &Owner, actor: &Mutex<Handle>, plan: &Plan) {
    // Only the node that has created an actor knows whether there are other handles.
    let is_last = || matches!(&*actor.lock(), Handle::Local(it) if Arc::strong_count(it) == 1);
    loop {
        tokio::time::sleep(KEPT_ALIVE_NOTICE_AFTER).await;
        if is_last() {
            break;
        }
    }
    let strong = actor.lock().clone();
    if owner.weak_handle(strong).await.is_some() {
        let name = plan.name.rsplit_once('.').map_or(&*plan.name, |(class, _method)| class);
        let text = format!(
            "an actor {name} stays alive, with all that it has reserved, only for the calls of a sender that has ended: if they never return, end it with `mobula.kill` before its sender ends"
        );
        tell_driver(plan, &text).await;
    }
    std::future::pending().await
}

async fn report_dropped(calls: &[Arc<Plan>]) {
    let Some(plan @ Plan { name, .. }) = calls.first().map(Arc::as_ref) else { return };
    let calls = match calls.len() {
        1 => format!("a call of {name} was"),
        count => format!("{count} calls, the first of {name}, were"),
    };
    let text =
        format!("{calls} dropped or cut short, because both the sender and the actor have ended");
    tell_driver(plan, &text).await;
}

/// The log has no warning, because it is usual for calls to end with their driver.
async fn tell_driver(plan: &Plan, text: &str) {
    tracing::info!(target: "mobula::tasks", "{text}");
    if let Some(job) = &plan.job {
        // The first byte stands for standard error. A driver that has ended needs no report.
        let _ = job.call(|shown| JobMsg::Output(format!("2mobula: {text}\n").into(), shown)).await;
    }
}

/// The queue deals with an argument that has failed, and with a call that was cancelled.
async fn queue_when_ready(
    queue: mpsc::UnboundedSender<Box<Call>>,
    owner: Arc<Owner>,
    mut call: Box<Call>,
) {
    let recipe = &mut call.recipe;
    tokio::select! {
        _ = owner.values(&mut recipe.inputs) => {}
        () = recipe.result.cancelled() => {}
    }
    drop(queue.send(call));
}

async fn next_lost(
    finished: &mut FuturesUnordered<BoxFuture<'static, Option<Box<Call>>>>,
) -> Option<Box<Call>> {
    loop {
        if let Some(call) = finished.next().await? {
            return Some(call);
        }
    }
}
