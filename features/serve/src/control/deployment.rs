//! Starts, drains and stops the replicas behind one pool.

mod moves;
mod room;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{Exit, Protocol, SpawnBoxed};
use mobula_node::extension;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use self::moves::Move;
use self::room::KeptRoom;
use crate::balance::health::Ailment;
use crate::balance::listing::ListedReplica;
use crate::balance::pool::Pool;
use crate::control::home::Home;
use crate::control::record::child_id;
use crate::control::replica::{Replica, StartError};
use crate::control::reports::Followers;
use crate::control::rollout::{Action, Phase, Rollout};
use crate::control::scaler::{Scaler, Scaling};
use crate::control::spread::Spreader;
use crate::control::version::Version;
use crate::limits::DRAIN_TIMEOUT;

pub(crate) enum Event<M> {
    Started(u64, Replica<M>),
    StartFailed(u64, StartError),
    Unhealthy(u64, Ailment),
    Ended(u64, Exit),
}

pub(crate) struct Deployment<M> {
    pub(crate) rollout: Rollout<Version>,
    /// At most four for each replica, and one for each health check.
    pub(crate) events: mpsc::UnboundedReceiver<Event<M>>,
    pub(crate) last_failure: Option<(SystemTime, String)>,
    sender: mpsc::UnboundedSender<Event<M>>,
    label: &'static str,
    pub(crate) scaler: Scaler,
    spreader: Spreader<NodeId>,
    /// The replica that is on its way to an emptier node.
    moving: Option<Move>,
    kept_room: Option<KeptRoom>,
    home: Arc<Home<M>>,
    pool: Arc<Pool<M>>,
    ready: BTreeMap<u64, Replica<M>>,
    /// With the time at which each is stopped even if it is in use.
    draining: BTreeMap<u64, (Replica<M>, Duration)>,
    /// Whether a replica has been ended for its health checks, and its replacement may still come.
    awaits_replacement: bool,
    request_timeout: Duration,
    began: Instant,
}

impl<M: Protocol> Deployment<M> {
    pub(crate) fn new(
        label: &'static str,
        scaling: Scaling,
        home: Arc<Home<M>>,
        pool: Arc<Pool<M>>,
        request_timeout: Duration,
    ) -> Self {
        let (sender, events) = mpsc::unbounded_channel();
        let (rollout, mut scaler) = (Rollout::new(scaling.min), Scaler::new(scaling));
        // The first replica stays for a while even if the service may sleep.
        scaler.keep(Duration::ZERO, 1);
        let (ready, draining, began) = (BTreeMap::new(), BTreeMap::new(), Instant::now());
        let last_failure = None;
        Self {
            rollout,
            events,
            last_failure,
            sender,
            label,
            scaler,
            spreader: Spreader::new(),
            moving: None,
            kept_room: None,
            home,
            pool,
            ready,
            draining,
            awaits_replacement: false,
            request_timeout,
            began,
        }
    }

    /// Continues with what the nodes have declared. A service that sleeps wakes up, so that its routes become known.
    #[cfg(feature = "cli")]
    pub(crate) fn declare(&mut self, version: Version) {
        self.rollout.resume(Some(version), self.rollout.last_number());
        self.rollout.set_min(1);
        self.scaler.keep(self.began.elapsed(), 1);
    }

    /// Ends a scaling interval, given the demand of other nodes.
    pub(crate) fn measure(&mut self, elsewhere: f64, concurrency: usize) {
        let demand = self.pool.measure() + elsewhere;
        self.scaler.observe(self.began.elapsed(), demand / concurrency as f64);
    }

    pub(crate) fn handle(&mut self, event: Event<M>) {
        let (service, now) = (&self.home.service, self.began.elapsed());
        if matches!(event, Event::Started(..) | Event::StartFailed(_, StartError::NoRoom(_))) {
            (self.awaits_replacement, self.kept_room) = (false, None);
        }
        match event {
            Event::Started(number, replica) => {
                self.moving.take_if(|it| it.replacement == number);
                if self.rollout.version().is_some_and(Version::is_declared) {
                    // However long it has loaded, it stays until the listeners have learnt its routes.
                    self.scaler.keep(now, 1);
                }
                self.add(number, replica);
                self.rollout.started(number);
            }
            Event::StartFailed(number, error)
                if self.moving.as_ref().is_some_and(|it| it.replacement == number) =>
            {
                self.call_off_move(&error.to_string());
            }
            Event::StartFailed(number, StartError::Withdrawn) => self.rollout.ended(number, now),
            Event::StartFailed(number, StartError::NoRoom(_)) if self.may_make_room() => {
                self.rollout.make_room(number);
            }
            Event::StartFailed(number, error) => {
                // If the first replicas do not start, their caller gets the error.
                let is_first = self.rollout.is_updating() && self.ready.is_empty();
                if !is_first && !matches!(error, StartError::Stopped) {
                    tracing::warn!(target: "mobula::serve", service, %error, "a replica did not start");
                }
                self.note_failure(error.to_string());
                if matches!(error, StartError::NoRoom(_)) {
                    self.rollout.found_no_room(number, error.to_string(), now);
                    self.rollout.give_up_moves().into_iter().for_each(|it| self.retire(it, now));
                } else {
                    self.rollout.start_failed(number, error.to_string(), now);
                }
            }
            Event::Unhealthy(_, Ailment::Reported(_)) if self.needs_all_replicas() => {}
            Event::Unhealthy(number, ailment) => self.give_up(number, ailment),
            Event::Ended(number, exit) => {
                if self.ready.remove(&number).is_some() && exit.is_abnormal() {
                    let exit = extension::describe_exit(&self.home.node, &exit);
                    let replica = self.child_id(number);
                    tracing::warn!(target: "mobula::serve", service, replica, %exit, "replacing a replica");
                    self.note_failure(exit);
                }
                self.draining.remove(&number);
                self.rollout.ended(number, now);
            }
        }
    }

    /// Carries out what the rollout decides, and updates the pool.
    pub(crate) fn reconcile(&mut self, followers: &Followers) {
        let now = self.began.elapsed();
        self.review_room();
        for action in self.rollout.step(self.scaler.wanted(), now) {
            match action {
                Action::Start(number, version) => self.start(number, version, None),
                Action::Retire(number) => self.retire(number, now),
            }
        }
        let with_backlog =
            |Replica { actor, .. }: &Replica<M>| (actor.clone(), followers.open(actor.id()));
        self.pool.set_replicas(self.ready.values().map(with_backlog).collect());
        self.stop_drained(followers, now);
    }

    /// Returns the replicas that take requests, each with its open requests from this node.
    pub(crate) fn roster(&self) -> Vec<(ActorId, usize)> {
        let open = BTreeMap::from_iter(self.pool.in_use());
        let ids = self.ready.values().map(|replica| replica.actor.id());
        ids.map(|id| (id, open.get(&id).copied().unwrap_or(0))).collect()
    }

    /// Describes all replicas, also those that start or stop.
    pub(crate) fn listed(
        &self,
        number_of: impl Fn(&Version) -> u64,
        followers: &Followers,
    ) -> Vec<ListedReplica> {
        let here = BTreeMap::from_iter(self.pool.in_use());
        let open = |id| here.get(&id).copied().unwrap_or(0).saturating_add(followers.open(id));
        let describe = |(number, version, phase): (_, _, Phase)| {
            let replica = self.replica(number);
            let actor = replica.map(|replica| replica.actor.id());
            ListedReplica {
                name: self.child_id(number),
                version: number_of(version),
                state: phase.describe(),
                actor,
                node: replica.and_then(|replica| replica.node),
                open: actor.map_or(0, open),
            }
        };
        self.rollout.replicas().map(describe).collect()
    }

    /// Whether an old replica may end before its replacement starts. The only one does so only for one of its own size,
    /// which fits into its place.
    fn may_make_room(&self) -> bool {
        let Some(new) = self.rollout.version() else { return false };
        self.rollout.in_the_way().any(|old| self.ready.len() > 1 || new.has_size_of(old))
    }

    /// Replicas that fail their checks together probably depend on something that is away. The replicas that have
    /// loaded can serve as soon as it is back.
    fn needs_all_replicas(&self) -> bool {
        let (ready, wanted) = (self.ready.len(), self.scaler.wanted());
        self.awaits_replacement && ready < wanted && ready <= wanted.div_ceil(2)
    }

    fn retire(&mut self, number: u64, now: Duration) {
        if let Some(replica) = self.ready.remove(&number) {
            if let Some(host) = replica.node.filter(|_| self.rollout.is_making_room()) {
                self.keep_room(host);
            }
            // If it makes room as the only one, all other requests wait for its end.
            let is_awaited = self.ready.is_empty() && self.rollout.is_making_room();
            let limit = if is_awaited { self.request_timeout / 2 } else { DRAIN_TIMEOUT };
            self.draining.insert(number, (replica, now + limit.min(DRAIN_TIMEOUT)));
        }
    }

    fn note_failure(&mut self, reason: String) {
        self.pool.meters.count_replica_failure();
        self.last_failure = Some((SystemTime::now(), reason));
    }

    /// Replaces a replica at once. Unless it hangs, it may finish its open requests.
    fn give_up(&mut self, number: u64, ailment: Ailment) {
        let is_hung = matches!(ailment, Ailment::Hung);
        let draining = || is_hung.then(|| self.draining.remove(&number)).flatten().map(|it| it.0);
        let Some(replica) = self.ready.remove(&number).or_else(draining) else { return };
        self.awaits_replacement = true;
        let timeout = self.pool.health_check.get().and_then(|check| check.timeout);
        let (now, timeout) = (self.began.elapsed(), timeout.unwrap_or_default());
        let reason = match ailment {
            Ailment::Reported(why) => {
                self.draining.insert(number, (replica, now + timeout));
                format!("its health check has failed: {why}")
            }
            Ailment::Hung => {
                replica.actor.kill();
                format!("it has answered no health check for {timeout:?}, so a call probably hangs")
            }
        };
        let (service, replica) = (&self.home.service, self.child_id(number));
        tracing::warn!(target: "mobula::serve", service, replica, reason, "replacing a replica");
        self.note_failure(reason);
        self.rollout.ended(number, now);
    }

    fn start(&self, number: u64, version: Version, target: Option<NodeId>) {
        let (home, id, sender) = (self.home.clone(), self.child_id(number), self.sender.clone());
        let check = self.pool.health_check.get().cloned();
        Handle::current().spawn_boxed(async move {
            let event = match Replica::start(&home, id, &version, target, check).await {
                Ok(replica) => Event::Started(number, replica),
                Err(error) => Event::StartFailed(number, error),
            };
            // This fails only after the controller has ended.
            let _ = sender.send(event);
        });
    }

    fn add(&mut self, number: u64, replica: Replica<M>) {
        if let Err(error) = self.home.group.join(&replica.actor) {
            let service = &self.home.service;
            tracing::warn!(target: "mobula::serve", service, %error, "other nodes cannot use a replica");
        }
        let sender = self.sender.clone();
        // Sending fails only after the controller has ended.
        let report = move |ailment| drop(sender.send(Event::Unhealthy(number, ailment)));
        let check = self.pool.health_check.get().cloned();
        let checks = check.and_then(|check| check.watch(replica.actor.clone(), report));
        let sender = self.sender.clone();
        replica.actor.on_down(Box::new(move |down| {
            // This fails only after the controller has ended.
            let _ = sender.send(Event::Ended(number, down.exit));
        }));
        self.ready.insert(number, Replica { checks, ..replica });
    }

    fn stop_drained(&mut self, followers: &Followers, now: Duration) {
        let here = BTreeMap::from_iter(self.pool.in_use());
        let drained = self.draining.extract_if(.., |_, (Replica { actor, .. }, until)| {
            now >= *until || !(here.contains_key(&actor.id()) || followers.may_use(actor.id()))
        });
        for (number, (Replica { actor, checks, .. }, _)) in Vec::from_iter(drained) {
            let (tree, id) = (self.home.tree.clone(), self.child_id(number));
            let sender = self.sender.clone();
            let claimed = self.kept_room.as_ref().map(|room| room.claimed.clone());
            Handle::current().spawn_boxed(async move {
                if let Some(claimed) = claimed {
                    claimed.await;
                }
                if let Some(checks) = checks {
                    checks.finish().await;
                }
                if !tree.dismiss(&id).await {
                    // It belongs to an earlier controller that could not leave it to this controller.
                    actor.stop();
                }
                // The monitor stays silent if the supervisor had to give up on a blocked handler.
                let _ = sender.send(Event::Ended(number, Exit::Shutdown));
            });
        }
    }

    fn child_id(&self, number: u64) -> String {
        child_id(self.label, number)
    }
}
