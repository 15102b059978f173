//! Runs the actor of one key: starts it from its checkpoint, restarts it, and lets it depart when
//! it is idle or has to move.
//!
//! Messages wait in the inbox of the key, and the runner feeds them to the mailbox of the actor a
//! few at a time. To *depart* is to end with a checkpoint.
//!
//! Invariants:
//! - **KU-1** Each run starts from the latest checkpoint of its key.
//! - **KU-2** The messages that an actor has not handled when it ends keep their order, and go
//!   before those in the inbox.
//! - **KU-3** An actor that is a member of a group does not depart for being idle.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mobula_actors::carrier::BoxFuture;
use mobula_actors::spawner::{IntoSeed, Local, Order, Request, Site, start_here};
use mobula_actors::{Activity, ActorRef, Control, Departure, Engine, Kind, SpawnError, Why};
use mobula_node::keys;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::keeper::{Keeper, Running};
use crate::limits::{HANDOVER_TIMEOUT, VIEW_INTERVAL};
use crate::sharding::{Activate, Inbox, Shard};
use crate::shards::{HANDOVER_POLL, Replicas, Shards};

/// The number of messages in the actor's own mailbox. Further ones stay in the inbox, which has the limit.
const MAILBOX_MESSAGES: usize = 64;
/// How many times an actor is probed within its idle timeout.
const IDLE_PROBES: u32 = 4;

pub(crate) struct Runner<A: Kind> {
    pub(crate) engine: Engine,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) idle: Duration,
    pub(crate) shards: Weak<Shards<A>>,
}

/// One run of the actor of a key.
struct KeyRun<'a, A: Kind> {
    shards: &'a Shards<A>,
    keeper: &'a Keeper,
    inbox: &'a Inbox<A::Msg>,
    control: Arc<dyn Control>,
    actor: ActorRef<A::Msg>,
}

/// How long an actor that is asked to depart may take.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Urgency {
    /// It can go on serving here, if its pipes take long or its checkpoint fails.
    MayStay,
    /// Its node is being drained, so it waits for its pipes and takes no more messages.
    Draining,
    /// The next owner cannot send messages back, so it must go even if its checkpoint fails.
    Soon,
    /// It must go at once, because its node stops, a drain is running out of time, or the shard is lost.
    Now,
}

impl<A: Kind<Args = String>> Activate<A::Msg> for Runner<A> {
    fn run<'a>(&'a self, key: &'a str, inbox: &'a Inbox<A::Msg>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Some(shards) = self.shards.upgrade() else { return sleep(VIEW_INTERVAL).await };
            let is_known = self.replicas.get(inbox.shard).entries.contains_key(key);
            // A key without a checkpoint here may have one on a host whose copy has not been merged
            // yet.
            let may_start = is_known || shards.is_complete(inbox.shard);
            let running = if may_start { Running::enter(&self.replicas, key) } else { None };
            let Some(running) = running else {
                // The shard or the key is still on its way to this node.
                return Box::pin(shards.wait_for_key(inbox)).await;
            };
            if let Err(error) = self.serve(&shards, &running.0, inbox).await {
                tracing::error!(target: "mobula::keyed", kind = A::NAME, key, %error, "a keyed actor did not start");
                // With groups or messages left in the inbox, the key would be activated again at
                // once.
                inbox.take_groups();
                inbox.reject(|| {
                    Why::Denied("the actor failed to start; see the log of its node".into())
                });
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

impl<A: Kind<Args = String>> Runner<A> {
    /// Runs the actor, and restarts it for as long as it has work on this node.
    async fn serve(
        &self,
        shards: &Shards<A>,
        keeper: &Arc<Keeper>,
        inbox: &Inbox<A::Msg>,
    ) -> Result<(), SpawnError> {
        let mut previous = None;
        loop {
            let (control, actor) = Box::pin(self.start(keeper, previous.take())).await?;
            let run = KeyRun { shards, keeper, inbox, control, actor };
            if let Some(node) = shards.directory.node() {
                keys::rejoin(&node, &run.actor, &inbox.take_groups());
            }
            tokio::select! {
                biased;
                () = keeper.ended.notified() => {}
                never = run.work(self.idle) => match never {},
            }
            if !Box::pin(run.finish()).await {
                return Ok(());
            }
            previous = Some(run.control);
        }
    }

    /// Starts a run from the latest checkpoint (KU-1). A restart keeps the mailbox of `previous`.
    async fn start(
        &self,
        keeper: &Arc<Keeper>,
        previous: Option<Arc<dyn Control>>,
    ) -> Result<(Arc<dyn Control>, ActorRef<A::Msg>), SpawnError> {
        let (seed, settings) =
            A::spec(keeper.key.clone()).mailbox(2 * MAILBOX_MESSAGES).into_seed();
        let mut order = Order::new(&settings);
        order.id = previous.as_ref().map_or_else(|| self.engine.next_id(), |control| control.id());
        order.epoch = previous.as_ref().map_or(order.epoch, |control| control.epoch().next());
        order.checkpoint = keeper.checkpoint();
        order.watch = Some(keeper.clone());
        let previous = previous.map(|control| Arc::new(Local(control)) as _);
        let request = Request { seed, settings, order, previous, avoid: Vec::new() };
        let control = start_here(&self.engine, &request).await?;
        *keeper.control.lock() = Some(control.clone());
        let actor =
            request.seed.refer(&self.engine, &Site { control: Some(&control), cluster: None });
        let actor = actor.and_then(|actor| actor.downcast().ok()).ok_or(SpawnError::Stopping)?;
        Ok((control, *actor))
    }
}

impl<A: Kind> KeyRun<'_, A> {
    /// Feeds the actor, and asks it to depart when it is idle or evicted. The caller sees its end.
    async fn work(&self, idle: Duration) -> Infallible {
        while !self.inbox.is_evicted() {
            tokio::select! {
                biased;
                () = self.feed(|| self.inbox.is_evicted()) => {}
                () = self.fall_idle(idle) => Box::pin(self.depart()).await,
            }
        }
        // Few actors ever move. The box keeps this future out of the memory of all the others.
        Box::pin(async {
            tokio::select! {
                never = self.leave() => never,
                never = self.keep_confirming() => never,
            }
        })
        .await
    }

    /// Passes messages to the actor until `is_done`, which is checked whenever the inbox changes.
    async fn feed(&self, is_done: impl Fn() -> bool) {
        while !is_done() {
            if self.control.backlog() >= MAILBOX_MESSAGES {
                sleep(Duration::from_millis(1)).await;
            } else if let Some(queued) = self.inbox.pop() {
                if let Some(refused) = self.actor.pass(queued.message, queued.deadline) {
                    // The actor was drained, and the next one gets the message.
                    self.inbox.put_back(vec![(refused, queued.deadline)], Vec::new());
                    return std::future::pending().await;
                }
            } else {
                self.inbox.changed().await;
            }
        }
    }

    /// Returns when the actor has done nothing for `idle`, has no pipe, and is in no group (KU-3).
    async fn fall_idle(&self, idle: Duration) {
        let mut previous = None;
        let mut quiet_probes = 0;
        while quiet_probes < IDLE_PROBES || !self.groups().is_empty() {
            sleep(idle / IDLE_PROBES).await;
            let current = self.activity().await.filter(|activity| !activity.has_pipes);
            let is_quiet = current.is_some() && current == previous;
            quiet_probes = if is_quiet { IDLE_PROBES.min(quiet_probes + 1) } else { 0 };
            previous = current;
        }
    }

    /// Asks an evicted actor to depart until it does. Between the attempts it serves its messages.
    async fn leave(&self) -> Infallible {
        // A node that stops without a handover passes no messages on, so the actor first handles those
        // in its mailbox.
        while self.shards.activations.is_stopping()
            && !self.inbox.is_leaving()
            && self.control.backlog() > 0
        {
            sleep(HANDOVER_POLL).await;
        }
        loop {
            self.depart().await;
            self.inbox.set_staying(true);
            tokio::select! {
                () = self.feed(|| false) => {}
                () = self.next_chance() => {}
            }
            self.inbox.set_staying(false);
        }
    }

    /// Asks the actor to end with a checkpoint. Returns only if it stays.
    async fn depart(&self) {
        self.control.depart(Departure::Move);
        let mut asked = Instant::now();
        loop {
            sleep(VIEW_INTERVAL).await;
            let stays = self.control.stays();
            let is_slow = asked.elapsed() >= HANDOVER_TIMEOUT;
            let how = match self.urgency() {
                Urgency::MayStay | Urgency::Draining if stays => return,
                Urgency::MayStay if is_slow => Departure::Postpone,
                Urgency::Soon if stays || is_slow => Departure::MoveNow,
                Urgency::Now => Departure::MoveNow,
                _ => continue,
            };
            self.control.depart(how);
            asked = Instant::now();
            // The actor cannot refuse this, and `serve` sees its end.
            if how == Departure::MoveNow {
                return std::future::pending().await;
            }
        }
    }

    /// Returns when an actor that has stayed should try again.
    async fn next_chance(&self) {
        let earliest = Instant::now() + HANDOVER_TIMEOUT;
        loop {
            sleep(4 * VIEW_INTERVAL).await;
            match self.urgency() {
                Urgency::Soon | Urgency::Now => return,
                _ if Instant::now() < earliest => {}
                // Another attempt would only wait for the same pipes again.
                Urgency::MayStay
                    if self.activity().await.is_some_and(|activity| activity.has_pipes) => {}
                Urgency::MayStay | Urgency::Draining => return,
            }
        }
    }

    fn urgency(&self) -> Urgency {
        let Shards { directory, activations, me, hurries, .. } = self.shards;
        if !self.inbox.is_evicted() {
            // The actor is merely idle.
            Urgency::MayStay
        } else if hurries.load(Ordering::SeqCst) || activations.is_stopping() || self.is_orphaned()
        {
            Urgency::Now
        } else if !self.inbox.is_leaving()
            || self.shards.directory.view().owner(self.inbox.shard).is_none()
        {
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
    async fn keep_confirming(&self) -> Infallible {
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
        loop {
            if !self.inbox.is_evicted()
                && (self.control.backlog() > 0 || self.inbox.has_work())
                && !self.control.has_ended()
            {
                return true;
            }
            // Nobody will confirm the checkpoint of an orphan, so it does not wait.
            if self.keeper.unconfirmed().is_none() || self.is_orphaned() {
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

    /// Waits until the actor is between two messages. Returns `None` if it has ended.
    async fn activity(&self) -> Option<Activity> {
        let (sender, activity) = oneshot::channel();
        self.control.probe(Box::new(move |activity| {
            // This fails if the runner has turned to something else.
            let _ = sender.send(activity);
        }));
        activity.await.ok()
    }

    fn groups(&self) -> Vec<String> {
        let node = self.shards.directory.node();
        node.map(|node| keys::groups_of(&node, self.control.id())).unwrap_or_default()
    }
}
