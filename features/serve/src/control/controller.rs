//! The task that scales and updates a service, on one node at a time.

mod succession;

use std::sync::Arc;
use std::time::Instant;

use mobula_actors::{OnPartition, Protocol, Why, wire};
use mobula_node::Node;
use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior};

use crate::balance::listing::Listing;
use crate::balance::{Balancer, CANARY, STABLE};
use crate::control::deployment::Deployment;
use crate::control::history::History;
use crate::control::home::Home;
use crate::control::orders::{Change, Confirmation, Control, Orders};
use crate::control::record::{LABELS, Record};
use crate::control::reports::{Followers, Report, ReportMsg, Roster};
use crate::control::scaler::Scaling;
use crate::control::tree::ReplicaTree;
use crate::control::version::{StoredSpec, Version};
use crate::error::ServiceError;
use crate::limits::SCALING_INTERVAL;
use crate::service::check_range;

const NO_STANDBY: &str = "this node may not start the replicas of the service, so it cannot stand by: \
    admit it with the right `start` and their kind, which is `code` for Python and for sidecars";

/// Starts a service that ends with this node.
pub(crate) async fn start<M: Protocol>(
    node: &Node,
    balancer: Arc<Balancer<M>>,
    scaling: Scaling,
    version: Version,
) -> Result<Control, ServiceError> {
    let tree = ReplicaTree::local(node, &balancer.name);
    let controller =
        Controller::new(node, balancer.clone(), scaling, OnPartition::Restart, None, tree).await?;
    let (control, mut orders) = Control::new();
    tokio::spawn(async move { controller.run(&mut orders).await });
    control.launch(version).await
}

pub(crate) struct Controller<M> {
    pub(crate) home: Arc<Home<M>>,
    balancer: Arc<Balancer<M>>,
    deployments: [Deployment<M>; 2],
    history: History,
    followers: Followers,
    reports: mpsc::Receiver<ReportMsg>,
    interval: Interval,
    /// The spec that standbys continue with; `None` unless the service is on the cluster.
    spec: Option<StoredSpec>,
    canary_spec: Option<StoredSpec>,
    /// The numbers of these two versions.
    current: [u64; 2],
    /// The latest record, and its revision.
    record: Option<(u64, Record)>,
    /// Since when a node with replicas has been draining.
    draining_since: Option<Instant>,
    is_changing: bool,
    is_leaving: bool,
}

/// Why a controller ends.
enum End {
    /// The service was told to stop, or its node has stopped.
    Stopped(Option<Confirmation>),
    NameLost,
}

impl<M: Protocol> Controller<M> {
    /// Claims the name of the service, and then starts its `tree`.
    pub(crate) async fn new(
        node: &Node,
        balancer: Arc<Balancer<M>>,
        scaling: Scaling,
        on_partition: OnPartition,
        spec: Option<StoredSpec>,
        tree: impl Future<Output = Result<ReplicaTree, ServiceError>>,
    ) -> Result<Self, ServiceError> {
        let (sender, reports) = mpsc::channel(1);
        let home = Arc::new(Home::claim(node, &balancer.name, on_partition, sender, tree).await?);
        let ([stable, canary], timeout) = (balancer.pools.clone(), balancer.policy().timeout);
        let mut deployments = [
            Deployment::new(LABELS[STABLE], scaling, home.clone(), stable, timeout),
            Deployment::new(
                LABELS[CANARY],
                Scaling { min: 1, ..scaling },
                home.clone(),
                canary,
                timeout,
            ),
        ];
        if balancer.policy().is_declared {
            deployments[STABLE].rollout.set_min(1);
        }
        let mut interval = tokio::time::interval(SCALING_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self {
            home,
            balancer,
            deployments,
            history: History::default(),
            followers: Followers::default(),
            reports,
            interval,
            spec,
            canary_spec: None,
            current: [0; 2],
            record: None,
            draining_since: None,
            is_changing: false,
            is_leaving: false,
        })
    }

    /// Returns the current spec if another node continues the service, and `None` if it has ended.
    pub(crate) async fn run(mut self, orders: &mut Orders) -> Option<StoredSpec> {
        let (home, is_on_cluster) = (self.home.clone(), self.spec.is_some());
        let mut end = tokio::select! {
            end = self.work(orders) => end,
            _ = home.tree.supervisor.wait() => End::Stopped(None),
            _ = home.name.ended(), if is_on_cluster => End::NameLost,
        };
        if home.node.upgrade().is_none() {
            // The supervisor ends with the node, and must leave the replicas to the successor.
            home.tree.supervisor.wait().await;
            end = End::Stopped(None);
        }
        *self.balancer.listing.lock() = Listing::default();
        match end {
            End::NameLost => home.resign(),
            End::Stopped(confirmation) => {
                self.balancer.close();
                drop(self);
                home.close().await;
                confirmation?.send(Ok(()));
                return None;
            }
        }
        self.spec
    }

    async fn work(&mut self, orders: &mut Orders) -> End {
        loop {
            let (change, confirmation) = tokio::select! {
                Some(order) = orders.recv() => order,
                () = self.handle_next() => continue,
            };
            let is_last = matches!(change, Change::Stop);
            self.is_changing = true;
            let result = self.make(change).await;
            if is_last {
                return End::Stopped(Some(confirmation));
            }
            self.replicate().await;
            self.is_changing = false;
            self.publish();
            confirmation.send(result);
        }
    }

    async fn make(&mut self, change: Change) -> Result<(), ServiceError> {
        let canary = self.deployments[CANARY].rollout.version().cloned();
        let canary = canary.ok_or(ServiceError::NoCanary);
        match change {
            Change::Update(version) => self.update(version).await,
            Change::Canary(version, share) => {
                let spec = self.store(&version)?;
                self.deploy(CANARY, Some(version.clone())).await?;
                (self.canary_spec, self.current[CANARY]) = (spec, self.history.number(&version));
                self.balancer.pools[CANARY].restart_counts();
                self.set_share(Some(share));
                Ok(())
            }
            Change::CanaryShare(share) => canary.map(|_| self.set_share(Some(share))),
            Change::Promote => {
                self.update(canary?).await?;
                self.discard().await
            }
            Change::Discard => self.discard().await,
            Change::Scale(min, max) => self.scale((min, max)).await,
            #[cfg(feature = "cli")]
            Change::Declare { version, range, is_deploy } => {
                self.declare(version, range, is_deploy)
            }
            Change::Stop => self.stop().await,
        }
    }

    async fn update(&mut self, version: Version) -> Result<(), ServiceError> {
        let spec = self.store(&version)?;
        self.deploy(STABLE, Some(version.clone())).await?;
        (self.spec, self.current[STABLE]) = (spec, self.history.number(&version));
        Ok(())
    }

    /// Replicas that were started by hand are replaced as room allows, which may take until all nodes have been replaced.
    #[cfg(feature = "cli")]
    fn declare(
        &mut self,
        version: Version,
        range: (usize, usize),
        is_deploy: bool,
    ) -> Result<(), ServiceError> {
        check_range(range.0, range.1)?;
        let running = self.deployments[STABLE].rollout.version().cloned();
        let version = match running.filter(Version::is_declared) {
            Some(running) if is_deploy => {
                self.history.renumber(&running);
                running
            }
            Some(running) => running,
            None => {
                self.spec = self.store(&version)?;
                self.history.add(&version);
                version
            }
        };
        self.current[STABLE] = self.history.number(&version);
        self.set_range(range);
        self.deployments[STABLE].declare(version);
        Ok(())
    }

    /// Returns once the least number of replicas are ready. If they do not start, the range stays as it was.
    async fn scale(&mut self, range: (usize, usize)) -> Result<(), ServiceError> {
        check_range(range.0, range.1)?;
        let previous = self.set_range(range);
        if range.0 <= previous.0 {
            return Ok(());
        }
        let version = self.deployments[STABLE].rollout.version().cloned();
        let scaled = self.deploy(STABLE, version).await;
        if scaled.is_err() {
            self.set_range(previous);
        }
        scaled
    }

    /// Returns the previous range.
    fn set_range(&mut self, (min, max): (usize, usize)) -> (usize, usize) {
        self.balancer.change_policy(|policy| policy.may_sleep = min == 0);
        let [stable, canary] = &mut self.deployments;
        canary.scaler.set_range((1, max));
        stable.rollout.set_min(min);
        stable.scaler.set_range((min, max))
    }

    /// Encodes a new version if the service is on the cluster.
    fn store(&self, version: &Version) -> Result<Option<StoredSpec>, ServiceError> {
        let Some(StoredSpec { kind, .. }) = &self.spec else { return Ok(None) };
        let spec = version.store(&self.home.node.upgrade().ok_or(ServiceError::Stopped)?)?;
        if spec.kind != *kind {
            let reason = format!("a service on the cluster must keep its kind, {kind:?}");
            return Err(ServiceError::Setting(reason));
        }
        Ok(Some(spec))
    }

    /// Returns once the standbys have left, since they would otherwise take over.
    async fn stop(&mut self) -> Result<(), ServiceError> {
        self.discard().await?;
        self.balancer.close();
        self.deploy(STABLE, None).await?;
        while self.has_standby() {
            self.handle_next().await;
        }
        Ok(())
    }

    async fn discard(&mut self) -> Result<(), ServiceError> {
        self.set_share(None);
        (self.canary_spec, self.current[CANARY]) = (None, 0);
        self.deploy(CANARY, None).await
    }

    fn set_share(&self, share: Option<f64>) {
        self.balancer.change_policy(|policy| policy.canary_share = share);
    }

    async fn deploy(&mut self, index: usize, version: Option<Version>) -> Result<(), ServiceError> {
        version.iter().for_each(|version| self.history.add(version));
        self.deployments[index].rollout.deploy(version);
        self.deployments[index].reconcile(&self.followers);
        loop {
            if let Some(result) = self.deployments[index].rollout.take_result() {
                return result.map_err(ServiceError::Start);
            }
            self.handle_next().await;
        }
    }

    /// Waits for one event and handles it. Cancel safe.
    async fn handle_next(&mut self) {
        let [stable, canary] = &mut self.deployments;
        tokio::select! {
            Some(event) = stable.events.recv() => stable.handle(event),
            Some(event) = canary.events.recv() => canary.handle(event),
            Some(message) = self.reports.recv() => return self.answer(message),
            _ = self.interval.tick() => self.measure(),
        }
        for deployment in &mut self.deployments {
            deployment.reconcile(&self.followers);
        }
        let version = self.deployments[STABLE].rollout.version();
        self.balancer.find_releases(&self.home.node, |_| version.map(Version::is_declared));
    }

    fn measure(&mut self) {
        self.followers.expire(&self.home.node);
        let concurrency = self.balancer.policy().concurrency;
        for (index, deployment) in self.deployments.iter_mut().enumerate() {
            deployment.measure(self.followers.demand(index), concurrency);
        }
        self.move_replicas();
        self.publish();
        self.prepare_succession();
    }

    fn publish(&mut self) {
        *self.balancer.listing.lock() = self.history.listing(&self.deployments, &self.followers);
    }

    fn has_standby(&self) -> bool {
        self.spec.is_some() && self.followers.standbys().next().is_some()
    }

    fn answer(&mut self, message: ReportMsg) {
        match message {
            ReportMsg::Report(report, reply) => {
                reply.send(self.exchange(Report { stored: None, ..report }));
            }
            ReportMsg::Leave { follower } => self.followers.remove(follower),
            ReportMsg::StandBy(report, _, reply) if !self.admits_standby(&report) => {
                wire::discarding(|| Why::Denied(NO_STANDBY.into()), || drop(reply));
            }
            ReportMsg::StandBy(report, known, reply) => {
                let roster = self.exchange(Report { revision: known, ..report });
                let newer = self.record.as_ref().filter(|(revision, _)| *revision != known);
                reply.send((roster, newer.cloned()));
            }
        }
    }

    /// SB-1
    fn admits_standby(&self, report: &Report) -> bool {
        self.spec.as_ref().is_none_or(|spec| spec.may_be_started_by(report.node, &self.home.node))
    }

    fn exchange(&mut self, report: Report) -> Roster {
        let mut roster = self.roster(&report);
        let is_standby = report.stored.is_some();
        self.followers.exchange(report, &mut roster);
        if is_standby {
            self.prepare_succession();
        }
        roster
    }

    fn roster(&self, report: &Report) -> Roster {
        let is_missing = |spec: &&StoredSpec| report.stored.is_some_and(|id| id != spec.id);
        Roster {
            node: None,
            policy: self.balancer.policy(),
            replicas: self.deployments.each_ref().map(Deployment::roster),
            is_stopped: !self.balancer.pools[STABLE].is_open(),
            spec: self.spec.as_ref().filter(is_missing).cloned(),
            balancers: vec![self.balancer.id],
        }
    }
}
