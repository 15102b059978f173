//! Runs the actor of one key: starts it from its checkpoint, restarts it, and lets it depart when
//! it is idle or has to move.
//!
//! Messages wait in the inbox of the key, which feeds them to the mailbox of the actor a few at a
//! time. To *depart* is to end with a checkpoint.
//!
//! Invariants:
//! - **KU-1** Each run starts from the latest checkpoint of its key.
//! - **KU-2** The messages that an actor has not handled when it ends keep their order, and go
//!   before those in the inbox.
//! - **KU-3** An actor that is a member of a group does not depart for being idle.
//! - **KU-4** A key that is not new and cannot be served, or that only another host can serve, keeps its casts.
//!   Its callers get the reason.
//! - **KU-5** A deletion is the checkpoint of the message that has called `ctx.stop()`.
//! - **KU-6** An actor that calls `ctx.stop()` while it starts for a new key has refused that key and its messages.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once, Weak};

use mobula_actors::carrier::BoxFuture;
use mobula_actors::spawner::{IntoSeed, Local, Order, Request, Site, start_here};
use mobula_actors::{Activity, ActorRef, Control, Departure, Engine, Exit, Kind, SpawnError, Why};
use mobula_node::keys;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::agenda::sleep_until;
use crate::keeper::{KeyCheckpoints, Running};
use crate::limits::{HANDOVER_TIMEOUT, RETRY_PAUSE, VIEW_INTERVAL};
use crate::options::KeyedOptions;
use crate::protocol::{Entry, now};
use crate::service::Key;
use crate::sharding::{Activate, Inbox, Shard};
use crate::shards::{HANDOVER_POLL, Replicas, Shards};
use crate::subscriptions::Subscribers;

/// How many times an actor is probed within its idle timeout.
const IDLE_PROBES: u32 = 4;

pub(crate) struct Runner<A: Kind> {
    pub(crate) engine: Engine,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) options: KeyedOptions,
    pub(crate) shards: Weak<Shards<A>>,
    /// The warning that a member of a group has moved.
    pub(crate) group_gap: Once,
}

/// One run of the actor of a key.
pub(crate) struct KeyRun<'a, A: Kind> {
    pub(crate) runner: &'a Runner<A>,
    pub(crate) shards: &'a Shards<A>,
    pub(crate) keeper: &'a Arc<KeyCheckpoints>,
    pub(crate) inbox: &'a Inbox<A::Msg>,
    pub(crate) control: Arc<dyn Control>,
    pub(crate) actor: ActorRef<A::Msg>,
}

struct FailedStart {
    error: SpawnError,
    /// Whether the key has run before, and has neither been deleted nor forgotten since.
    is_known: bool,
}

/// How long an actor that has to move may take.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Urgency {
    /// It can go on serving here, until its pipes have ended and it has a checkpoint.
    MayStay,
    /// The same, but its node is being drained, so its messages wait ever longer for its pipes.
    Draining,
    /// The next owner cannot send messages back, so it must go even if its checkpoint fails.
    Soon,
    /// It must go at once, because its node stops, a drain is running out of time, or the shard is lost.
    Now,
}

impl<A: Kind<Args: Key>> Activate<A::Msg> for Runner<A> {
    fn run<'a>(&'a self, key: &'a str, inbox: &'a Inbox<A::Msg>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(shards) = self.shards.upgrade() else { return sleep(VIEW_INTERVAL).await };
            if shards.rejects_calls(inbox) {
                return sleep(VIEW_INTERVAL).await;
            }
            let is_known = self.replicas.get(inbox.shard).entries.contains_key(key);
            // A key without a checkpoint here may have one on a host whose copy has not been merged
            // yet.
            let may_start =
                (is_known && shards.knows_where_keys_are()) || shards.is_complete(inbox.shard);
            let running = if may_start { Running::enter(&self.replicas, key) } else { None };
            let Some(running) = running else {
                // The shard or the key is still on its way to this node.
                Box::pin(shards.wait_for_key(inbox)).await;
                return shards.wait_for_journal(inbox);
            };
            let (failure, again) = {
                let (keeper, serve) =
                    (&running.0, pin!(self.serve_if_needed(&shards, &running.0, inbox)));
                match &keeper.held {
                    Some(held) => Box::pin(shards.hold(keeper, held, inbox, serve)).await,
                    None => (serve.await, None),
                }
            };
            drop(running);
            if let Some(failure) = failure {
                Box::pin(shards.fail_start(inbox, failure)).await;
            }
            if let Some(due) = again {
                Box::pin(shards.wake_at(due, inbox)).await;
            }
        })
    }

    fn retains(&self, shard: Shard) -> bool {
        self.replicas.get(shard).serving().is_some()
    }

    fn pass_on<'a>(&'a self, inbox: &'a Inbox<A::Msg>) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Some(shards) = self.shards.upgrade() else { return false };
            shards.pass_to_owner(inbox).await
        })
    }
}

impl<A: Kind<Args: Key>> Runner<A> {
    /// Runs the actor, unless the key has only been looked at, or has got repeats after its deletion.
    async fn serve_if_needed(
        &self,
        shards: &Shards<A>,
        keeper: &Arc<KeyCheckpoints>,
        inbox: &Inbox<A::Msg>,
    ) -> Option<FailedStart> {
        if inbox.has_calls_once()
            && keeper.replica().latest(&keeper.key).is_some_and(Entry::is_deleted)
        {
            Box::pin(inbox.answer_repeats(keeper)).await;
        }
        if !inbox.has_backlog() && !inbox.has_calls_once() {
            return None;
        }
        let error = self.serve(shards, keeper, inbox).await.err()?;
        if error == SpawnError::Start(Exit::Normal) {
            shards.unsubscribe_all(&keeper.key);
        } else {
            keeper.pause_starts();
        }
        // A key that has moved while it was awake may not have needed a checkpoint yet.
        let is_known = keeper.replica().latest(&keeper.key).is_some_and(|it| !it.is_deleted());
        Some(FailedStart { error, is_known })
    }

    /// Runs the actor, and restarts it for as long as it has work on this node.
    async fn serve(
        &self,
        shards: &Shards<A>,
        keeper: &Arc<KeyCheckpoints>,
        inbox: &Inbox<A::Msg>,
    ) -> Result<(), SpawnError> {
        let mut previous = None::<KeyRun<'_, A>>;
        loop {
            let started = Box::pin(self.start(keeper, previous.as_ref().map(|it| &it.control)));
            let (control, actor) = started.await.inspect_err(|_| {
                let unhandled = previous.as_ref().map(|run| run.actor.take_waiting());
                inbox.put_back(unhandled.unwrap_or_default(), Vec::new());
            })?;
            let run =
                previous.insert(KeyRun { runner: self, shards, keeper, inbox, control, actor });
            if let Some(node) = shards.directory.node() {
                keys::rejoin(&node, &run.actor, &inbox.take_groups());
            }
            if keeper.is_fenced() {
                run.control.kill(Exit::Killed);
            }
            keeper.set_awake(true);
            inbox.attach(run.actor.clone(), run.control.clone());
            tokio::select! {
                biased;
                () = keeper.ended.notified() => {}
                never = run.work() => match never {},
                never = run.remind() => match never {},
                never = run.serve_calls_once() => match never {},
            }
            inbox.detach();
            if !Box::pin(run.finish()).await {
                return Ok(());
            }
        }
    }

    /// Starts a run from the latest checkpoint (KU-1). A restart keeps the mailbox of `previous`.
    async fn start(
        &self,
        keeper: &Arc<KeyCheckpoints>,
        previous: Option<&Arc<dyn Control>>,
    ) -> Result<(Arc<dyn Control>, ActorRef<A::Msg>), SpawnError> {
        let (seed, settings) =
            A::spec(keeper.key.clone().into()).mailbox(keys::WAITING_MAX).into_seed();
        let mut order = Order::new(&settings);
        order.id = previous.map_or_else(|| self.engine.next_id(), |control| control.id());
        order.epoch = previous.map_or(order.epoch, |control| control.epoch().next());
        order.checkpoint = keeper.restore();
        order.watch = Some(keeper.clone());
        let previous = previous.map(|control| Arc::new(Local(control.clone())) as _);
        let request = Request { seed, settings, order, previous, avoid: Vec::new() };
        let control = tokio::select! {
            biased;
            () = keeper.killed.notified() => return Err(SpawnError::Start(Exit::Killed)),
            started = start_here(&self.engine, &request) => started?,
        };
        *keeper.control.lock() = Some(control.clone());
        let actor =
            request.seed.refer(&self.engine, &Site { control: Some(&control), cluster: None });
        let actor = actor.and_then(|actor| actor.downcast().ok()).ok_or(SpawnError::Stopping)?;
        Ok((control, *actor))
    }
}

impl<A: Kind> Shards<A> {
    /// Rejects the waiting calls of a key if this node is in a minority or refuses the kind (KU-4). Returns whether it does.
    fn rejects_calls(&self, inbox: &Inbox<A::Msg>) -> bool {
        let is_minority = self.majority.is_lost();
        if is_minority {
            inbox.reject_calls(&Why::denied_for_now("its node reaches no majority of the cluster"));
        }
        let refusal = self.switch.refusal();
        refusal.inspect(|reason| _ = inbox.reject_calls(&Why::Denied((*reason).into())));
        is_minority || refusal.is_some()
    }

    /// Tells the callers of a key why its actor has not started.
    async fn fail_start(
        &self,
        inbox: &Inbox<A::Msg>,
        FailedStart { error, is_known }: FailedStart,
    ) {
        // With groups left in the inbox, the key would be activated again at once.
        inbox.take_groups();
        if error == SpawnError::Start(Exit::Normal) {
            return inbox.reject(|| Why::Denied("the actor has refused its key".into()));
        }
        tracing::error!(target: "mobula::keyed", kind = A::NAME, key = &*inbox.key, %error, "a keyed actor did not start");
        let version =
            || self.replicas.get(inbox.shard).entries.get(&*inbox.key).map(|it| it.version);
        let failed_version = version();
        // Another attempt cannot read a checkpoint either, so that waits for a rollback or a deletion (KU-4).
        let is_unreadable = matches!(&error, SpawnError::Start(Exit::InitFailed(it)) if it.is_unreadable_checkpoint());
        let why = match is_unreadable || error == SpawnError::Start(Exit::Ignored) {
            true => Why::Denied(error.to_string().into()),
            false => Why::denied_for_now(&error.to_string()),
        };
        let retry_at = (!is_unreadable).then(|| Instant::now() + RETRY_PAUSE);
        while is_known && !self.directory.view().staying.is_empty() {
            let is_due = retry_at.is_some_and(|at| at <= Instant::now())
                || version() != failed_version
                || inbox.take_wake();
            if is_due || inbox.is_evicted() || inbox.reject_calls(&why) == 0 {
                return;
            }
            sleep(VIEW_INTERVAL).await;
        }
        inbox.reject_all(&why);
    }
}

impl<A: Kind> KeyRun<'_, A> {
    /// Asks the actor to depart when it is idle or evicted. The caller sees its end.
    async fn work(&self) -> ! {
        tokio::select! {
            biased;
            () = self.inbox.keep_feeding(Inbox::is_evicted) => {}
            never = self.sleep_when_idle() => match never {},
        }
        // Few actors ever move. The box keeps this future out of the memory of all the others.
        Box::pin(async {
            tokio::select! {
                never = self.leave() => never,
                never = self.serve_while_leaving() => never,
                never = self.keep_confirming() => never,
            }
        })
        .await
    }

    /// Lets the actor depart when it has done nothing for the idle time, has no pipe, and is in no group (KU-3).
    async fn sleep_when_idle(&self) -> ! {
        let (mut previous, mut quiet_probes) = (None, 0);
        loop {
            sleep(self.runner.options.idle / IDLE_PROBES).await;
            let current = self.activity().await.filter(|activity| !activity.has_pipes);
            let is_quiet = current.is_some() && current == previous;
            quiet_probes = if is_quiet { IDLE_PROBES.min(quiet_probes + 1) } else { 0 };
            previous = current;
            let is_idle = quiet_probes == IDLE_PROBES && self.groups().is_empty();
            self.keeper.schedule.lock().is_idle = is_idle;
            if is_idle {
                quiet_probes = 0;
                self.control.depart(Departure::MoveAtLeisure);
            }
        }
    }

    /// Delivers the reminders of the key when they are due.
    async fn remind(&self) -> ! {
        loop {
            let Some(due) = self.keeper.next_reminder() else {
                self.keeper.reminded.notified().await;
                continue;
            };
            if due > now() {
                // Most actors have no reminders. The box keeps the timer out of their memory.
                Box::pin(sleep_until(due, self.keeper.reminded.notified())).await;
                continue;
            }
            self.keeper.deliver_reminders(&self.runner.engine, &self.actor);
            // Reminders overtake the mailbox, so the next reminder waits until the actor is through with these.
            if self.activity().await.is_none() {
                std::future::pending().await
            }
        }
    }

    /// Asks an evicted actor to depart, until it does.
    async fn leave(&self) -> ! {
        if self.inbox.is_leaving() {
            // Some of the messages may be ones that only this node can handle (DP-4).
            self.inbox.feed_all();
        }
        // A node that stops without a handover passes no messages on, so the actor first handles those
        // in its mailbox.
        while self.shards.activations.is_stopping()
            && !self.inbox.is_leaving()
            && self.control.backlog() > 0
        {
            sleep(HANDOVER_POLL).await;
        }
        let (mut asked_for, mut asked_at) = (None, Instant::now());
        loop {
            let (has_failed, is_slow) =
                (self.control.stays(), asked_at.elapsed() >= HANDOVER_TIMEOUT);
            let how = match self.urgency() {
                Urgency::Soon if asked_for.is_some() && (has_failed || is_slow) => break,
                Urgency::Now if asked_for.is_some() => break,
                Urgency::MayStay => Departure::MoveAtLeisure,
                Urgency::Draining | Urgency::Soon | Urgency::Now => Departure::Move,
            };
            if asked_for.replace(how) != Some(how) || (has_failed && is_slow) {
                self.control.depart(how);
                asked_at = Instant::now();
            }
            sleep(VIEW_INTERVAL).await;
            self.shards.rejects_calls(self.inbox);
        }
        // The actor cannot refuse this, and `serve` sees its end.
        self.control.depart(Departure::MoveNow);
        std::future::pending().await
    }

    /// Has the next owner send the messages of the key back, if its actor cannot follow the shard yet.
    async fn serve_while_leaving(&self) -> ! {
        loop {
            sleep(VIEW_INTERVAL).await;
            let has_pipes = self.activity().await.is_some_and(|activity| activity.has_pipes);
            if (has_pipes || self.control.stays()) && self.inbox.is_leaving() {
                self.inbox.stay();
                self.inbox.keep_feeding(|_| false).await;
            }
        }
    }

    fn urgency(&self) -> Urgency {
        let Shards { directory, activations, me, hurries, .. } = self.shards;
        if hurries.load(Ordering::SeqCst) || activations.is_stopping() || self.is_orphaned() {
            Urgency::Now
        } else if !self.inbox.is_leaving() || directory.view().owner(self.inbox.shard).is_none() {
            Urgency::Soon
        } else if directory.view().staying.contains(me) {
            Urgency::MayStay
        } else {
            Urgency::Draining
        }
    }

    /// Whether another node has taken the shard without a handover, so that no checkpoint counts any more.
    fn is_orphaned(&self) -> bool {
        !self.keeper.is_owner() && !self.inbox.is_leaving()
    }

    /// Has the next owner store the checkpoints of a leaving actor, which this node no longer
    /// replicates.
    async fn keep_confirming(&self) -> ! {
        loop {
            sleep(VIEW_INTERVAL).await;
            if self.inbox.is_leaving() {
                self.shards.confirm_state(self.keeper).await;
            }
        }
    }

    /// Waits until the last checkpoint of the ended run is safe. Returns whether another run follows here.
    async fn finish(&self) -> bool {
        let groups = self.groups();
        // No node sees what is sent while the group lists neither this run nor the next one.
        if !groups.is_empty() && self.inbox.is_leaving() {
            self.runner.group_gap.call_once(|| tracing::warn!(
                target: "mobula::keyed", kind = A::NAME, key = self.keeper.key, ?groups,
                "a keyed actor moves, and misses what is sent to its groups meanwhile (reported once): \
                 use a topic if it needs every message"
            ));
        }
        loop {
            if !self.inbox.is_evicted()
                && (self.control.backlog() > 0 || self.inbox.has_backlog())
                && !self.control.has_ended()
                && !self.keeper.is_fenced()
            {
                return true;
            }
            // An actor that was idle, or has asked to end, is not started again (KG-1).
            if !self.inbox.is_evicted() && !self.keeper.schedule.lock().was_cut_short() {
                self.keeper.set_awake(false);
            }
            // Nobody will confirm the checkpoint of an orphan, so it does not wait. That of a minority is in its
            // replica, from where it is copied once there is a majority.
            let is_in_vain = self.keeper.held.is_none()
                && (self.is_orphaned() || (self.shards.majority.is_lost() && self.may_give_up()));
            if self.is_orphaned() && !self.keeper.is_confirmed() {
                tracing::error!(target: "mobula::keyed", kind = A::NAME, key = self.keeper.key, "the last checkpoint of a key is lost, because another node has taken the key without a handover");
            }
            if self.keeper.is_confirmed() || is_in_vain {
                // The next activation gets these messages first (KU-2).
                self.inbox.put_back(self.actor.take_waiting(), groups);
                return false;
            }
            sleep(5 * HANDOVER_POLL).await;
            if self.inbox.is_leaving() {
                self.shards.confirm_state(self.keeper).await;
            }
        }
    }

    /// Whether the replica has the last checkpoint, or the node ends anyway.
    fn may_give_up(&self) -> bool {
        self.keeper.is_owner() || self.shards.activations.is_stopping()
    }

    /// Waits until the actor is between two messages. Returns `None` if it has ended.
    pub(crate) async fn activity(&self) -> Option<Activity> {
        let (sender, activity) = oneshot::channel();
        self.control.probe(Box::new(move |activity| {
            // This fails if the runner has turned to something else.
            let _ = sender.send(activity);
        }));
        activity.await.ok()
    }

    fn groups(&self) -> Vec<String> {
        let node = self.shards.directory.node();
        node.map_or_default(|node| keys::groups_of(&node, self.control.id()))
    }
}
