//! What other nodes tell the controller of a service, and what they learn from it.
//!
//! Invariant **SB-1**: a controller and a standby deal with each other only if each may start the kind of
//! the replicas on the other's node. A standby starts its spec with its own rights, and the spec can contain
//! code and secrets, whereas holding the name of a service or reporting to it takes hardly any right.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{Actor, Context, Fault, Reply, protocol};
use mobula_node::WeakNode;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::balance::Policy;
use crate::control::home::is_gone;
use crate::control::record::Record;
use crate::control::version::StoredSpec;

/// The silence after which a follower no longer counts.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(10);
/// After this silence, a follower is given up if its node is no member any more.
const FOLLOWER_SILENCE: Duration = Duration::from_millis(500);
const FOLLOWERS_MAX: usize = 4_096;

/// Returns the name of the group of replicas and of the [`Receiver`] of a service.
pub(crate) fn qualified(service: &str) -> String {
    format!("mobula.serve.{service}")
}

#[derive(Serialize, Deserialize)]
pub(crate) enum ReportMsg {
    Report(Report, Reply<Roster>),
    Leave {
        follower: u64,
    },
    /// The report of a standby, with the revision of its record. The answer has any other revision.
    StandBy(Report, u64, Reply<(Roster, Option<(u64, Record)>)>),
}
protocol!(ReportMsg = "mobula.serve.reports/2", cold);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) follower: u64,
    /// The node that has sent it.
    #[serde(skip, default = "mobula_actors::wire::sender")]
    pub(crate) node: Option<NodeId>,
    /// For the regular replicas and the canary, in requests at a time.
    pub(crate) demand: [f64; 2],
    /// The replicas that the follower may use, each with its open requests.
    pub(crate) in_use: BTreeMap<ActorId, usize>,
    /// The id of the spec that it has, if it is a standby that can take over.
    pub(crate) stored: Option<u64>,
    /// The revision of its record, if it is a standby.
    #[serde(skip)]
    pub(crate) revision: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Roster {
    /// The node that has sent it.
    #[serde(skip, default = "mobula_actors::wire::sender")]
    pub(crate) node: Option<NodeId>,
    pub(crate) policy: Policy,
    /// The regular replicas and those of the canary, each with its open requests from other nodes.
    pub(crate) replicas: [Vec<(ActorId, usize)>; 2],
    pub(crate) is_stopped: bool,
    /// For a standby that lacks the current spec.
    pub(crate) spec: Option<StoredSpec>,
    /// For a standby: the ids of all other balancers, with the controller's first.
    pub(crate) balancers: Vec<u64>,
}

/// Passes the reports of other nodes on to the controller.
pub(crate) struct Receiver(mpsc::Sender<ReportMsg>);

impl Actor for Receiver {
    type Args = mpsc::Sender<ReportMsg>;
    type Msg = ReportMsg;
    const IS_BOXED: bool = true;

    async fn start(controller: Self::Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(controller))
    }

    async fn handle(&mut self, message: ReportMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        // If the service is stopping, the dropped reply tells the follower.
        let _ = self.0.send(message).await;
        Ok(())
    }
}

/// The latest report of each follower.
#[derive(Default)]
pub(crate) struct Followers(BTreeMap<u64, (Instant, Report)>);

impl Followers {
    /// Stores a report, and adds the requests of the other followers to the answer.
    pub(crate) fn exchange(&mut self, mut report: Report, roster: &mut Roster) {
        self.remove(report.follower);
        for (id, open) in roster.replicas.iter_mut().flatten() {
            *open = open.saturating_add(self.open(*id));
            // The follower may use it before its next report.
            report.in_use.entry(*id).or_default();
        }
        if report.stored.is_some() {
            roster.balancers.extend(self.0.keys());
        }
        self.insert(report);
    }

    pub(crate) fn insert(&mut self, report: Report) {
        if self.0.len() < FOLLOWERS_MAX {
            self.0.insert(report.follower, (Instant::now(), report));
        }
    }

    /// Returns the reports of the standbys.
    pub(crate) fn standbys(&self) -> impl Iterator<Item = &Report> {
        self.reports().filter(|report| report.stored.is_some())
    }

    pub(crate) fn remove(&mut self, follower: u64) {
        self.0.remove(&follower);
    }

    /// Forgets the followers that are gone, for which a stop or an update would otherwise wait.
    pub(crate) fn expire(&mut self, node: &WeakNode) {
        let is_member = |id| node.upgrade().is_some_and(|node| !is_gone(&node, id));
        self.0.retain(|_, (heard, report)| {
            let silence = heard.elapsed();
            silence < FOLLOWER_SILENCE
                || (silence < FOLLOWER_TIMEOUT && report.node.is_none_or(is_member))
        });
    }

    pub(crate) fn demand(&self, version: usize) -> f64 {
        // `max` also replaces NaN.
        self.reports().map(|report| report.demand[version].max(0.0)).sum()
    }

    pub(crate) fn open(&self, replica: ActorId) -> usize {
        let counts = self.reports().filter_map(|report| report.in_use.get(&replica));
        counts.copied().fold(0, usize::saturating_add)
    }

    pub(crate) fn may_use(&self, replica: ActorId) -> bool {
        self.reports().any(|report| report.in_use.contains_key(&replica))
    }

    fn reports(&self) -> impl Iterator<Item = &Report> {
        self.0.values().map(|(_, report)| report)
    }
}
