//! What the dashboard shows of a service.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mobula_actors::id::NodeId;
use mobula_node::{Member, Standing, StatusTable, StatusValue};

use crate::balance::listing::{ListedReplica, ListedVersion, Listing};
use crate::balance::releases::{Release, release_of};
use crate::balance::route_traffic::RouteFigures;
use crate::balance::status::VersionStatus;
use crate::balance::traffic::TrafficSummary;
use crate::balance::{Balancer, CANARY, STABLE};

const CANARY_SUFFIX: &str = " (canary)";
/// A rollout that has replaced no node for this long has stopped. A replica may take as long to start.
const ROLLOUT_PAUSE_MAX: Duration = Duration::from_secs(600);
const COLUMNS: [&str; 13] = [
    "Service",
    "Replicas",
    "Open",
    "Waiting",
    "Answered",
    "Failed",
    "Refused",
    "Service time",
    "State",
    "Requests/s",
    "Errors",
    "p99",
    "Version",
];

/// A service at one moment, without the type of its messages.
pub(crate) struct Snapshot {
    pub(crate) name: String,
    pub(crate) is_ready: bool,
    canary_share: Option<f64>,
    pools: [(VersionStatus, TrafficSummary); 2],
    listing: Listing,
    routes: Vec<RouteFigures>,
    releases: Vec<Release>,
    /// The release of each node that declares it.
    declared: BTreeMap<NodeId, String>,
}

/// Returns a table with a row for each service and each canary.
pub(crate) fn overview(services: &[Snapshot]) -> StatusTable {
    let mut table = StatusTable::new("Services", COLUMNS);
    for service in services {
        table.push(service.row(STABLE));
        table.rows.extend(service.canary_share.map(|_| service.row(CANARY).into()));
    }
    table
}

/// Returns a table of the declared services that do not run, if there are any.
pub(crate) fn not_running(problems: &BTreeMap<String, String>) -> Option<StatusTable> {
    let mut table = StatusTable::new("Declared services that do not run", ["Service", "Cause"]);
    for (service, problem) in problems {
        // A traceback ends with its cause.
        let cause = problem.trim_end().lines().last().unwrap_or_default();
        table.push([service.as_str().into(), StatusValue::Warning(cause.into())]);
    }
    (!problems.is_empty()).then_some(table)
}

/// Returns a table of the services whose nodes declare different releases, if there are any.
pub(crate) fn rollouts(services: &[Snapshot], now: SystemTime) -> Option<StatusTable> {
    let mut table = StatusTable::new("Rollouts", ["Service", "State"]);
    for service in services {
        let state = service.rollout_pause(now).map(|pause| match pause < ROLLOUT_PAUSE_MAX {
            true => "under way".into(),
            false => StatusValue::Warning(format!(
                "the rollout has stopped: its nodes have different releases, and none has been replaced for {} minutes",
                pause.as_secs() / 60
            )),
        });
        table.rows.extend(state.map(|state| vec![service.name.as_str().into(), state]));
    }
    (!table.rows.is_empty()).then_some(table)
}

impl Snapshot {
    pub(crate) fn of<M: Send + 'static>(balancer: &Balancer<M>, members: &[Member]) -> Self {
        let living = members.iter().filter(|member| member.standing != Standing::Gone);
        let declared =
            living.filter_map(|it| Some((it.node, release_of(it, &balancer.name)?.to_owned())));
        Self {
            name: balancer.name.clone(),
            is_ready: balancer.is_ready(),
            canary_share: balancer.policy().canary_share,
            pools: balancer.pools.each_ref().map(|pool| (pool.status(), pool.traffic())),
            listing: balancer.listing.lock().clone(),
            routes: balancer.routes.figures(SystemTime::now()),
            releases: balancer.pools[STABLE].releases(),
            declared: declared.collect(),
        }
    }

    /// Returns the age of the youngest node that declares it, if the declaring nodes have different releases.
    pub(crate) fn rollout_pause(&self, now: SystemTime) -> Option<Duration> {
        let (youngest, release) = self.declared.iter().max_by_key(|(node, _)| node.boot)?;
        let age = now
            .duration_since(UNIX_EPOCH)
            .ok()?
            .saturating_sub(Duration::from_millis(youngest.boot));
        self.declared.values().any(|other| other != release).then_some(age)
    }

    /// Returns the further tables for the page with this name, which may be that of the canary.
    pub(crate) fn details(&self, name: &str) -> Vec<StatusTable> {
        let mut tables = Vec::new();
        if name == self.name && self.canary_share.is_some() {
            let mut canary = StatusTable::new("Canary", COLUMNS);
            canary.push(self.row(CANARY));
            tables.push(canary);
        }
        if name == self.name || name.strip_suffix(CANARY_SUFFIX) == Some(&self.name) {
            let lists = [self.releases(), self.versions()].into_iter();
            tables.extend(lists.filter(|table| !table.rows.is_empty()));
            tables.extend([self.replicas(), self.last_failure(), self.traffic()]);
        }
        tables
    }

    fn row(&self, pool: usize) -> [StatusValue; COLUMNS.len()] {
        let (status, traffic) = &self.pools[pool];
        let suffix = if pool == CANARY { CANARY_SUFFIX } else { "" };
        let version = self.listing.versions.iter().find(|version| version.pool == Some(pool));
        let running = self.releases.iter().filter(|release| release.replicas > 0);
        let mut running = Vec::from_iter(running.map(|release| release.name.as_str()));
        running.sort_unstable();
        [
            format!("{}{suffix}", self.name).into(),
            status.replicas.into(),
            status.open.into(),
            status.waiting.into(),
            status.answered.into(),
            status.failed.into(),
            status.refused.into(),
            status.service_time.into(),
            self.state(pool),
            StatusValue::Number(traffic.requests_per_s),
            traffic.errors.into(),
            traffic.p99.into(),
            match pool == STABLE && !self.declared.is_empty() {
                true => running.join(", ").into(),
                false => version.map(|version| version.number).into(),
            },
        ]
    }

    fn state(&self, pool: usize) -> StatusValue {
        let TrafficSummary { requests, errors, .. } = self.pools[pool].1;
        if pool == STABLE && !self.is_ready {
            let failure = self.listing.last_failure.as_ref();
            let cause = failure.and_then(|(_, reason)| reason.trim_end().lines().last());
            let cause = cause.map_or_default(|cause| format!(": {cause}"));
            StatusValue::Warning(format!("no replica is ready{cause}"))
        } else if errors > 0 {
            StatusValue::Warning(format!(
                "{errors} of {requests} requests got an error on one node in the last minute"
            ))
        } else {
            "ready".into()
        }
    }

    /// `features/operate/src/pages/totals.rs` adds up the requests and the errors of all nodes.
    fn releases(&self) -> StatusTable {
        let mut table =
            StatusTable::new("Releases", ["Release", "Nodes", "Replicas", "Requests", "Errors"]);
        let names = self.declared.values().chain(self.releases.iter().map(|release| &release.name));
        for name in BTreeSet::from_iter(names) {
            let nodes = self.declared.values().filter(|release| *release == name).count();
            let known = self.releases.iter().find(|release| release.name == *name);
            let Release { replicas, requests, errors, .. } = known.cloned().unwrap_or_default();
            table.push([
                name.as_str().into(),
                nodes.into(),
                replicas.into(),
                requests.into(),
                errors.into(),
            ]);
        }
        table
    }

    fn versions(&self) -> StatusTable {
        let mut table = StatusTable::new("Versions", ["Version", "Role", "Deployed", "Replicas"]);
        let numbered = self.listing.versions.iter().filter(|version| !version.is_declared);
        for &ListedVersion { number, deployed, pool, .. } in numbered {
            let role = match (pool, self.canary_share) {
                (Some(STABLE), _) => "current".into(),
                (Some(_), Some(share)) => {
                    format!("canary for {:.1}% of the requests", share * 100.0)
                }
                (Some(_), None) => "canary, not ready yet".into(),
                (None, _) => "being replaced".into(),
            };
            let replicas = self.listing.replicas.iter().filter(|it| it.version == number).count();
            table.push([number.into(), role.into(), StatusValue::Time(deployed), replicas.into()]);
        }
        table
    }

    fn replicas(&self) -> StatusTable {
        let declared = self.listing.versions.iter().find(|version| version.is_declared);
        let kind = if declared.is_some() { "Release" } else { "Version" };
        let columns = ["Replica", kind, "State", "Open", "Node", "Actor and log"];
        let mut table = StatusTable::new("Replicas", columns);
        for ListedReplica { name, version, state, actor, node, open } in &self.listing.replicas {
            table.push([
                name.as_str().into(),
                match declared.is_some_and(|declared| declared.number == *version) {
                    true => node.and_then(|node| self.declared.get(&node).cloned()).into(),
                    false => (*version).into(),
                },
                (*state).into(),
                (*open).into(),
                node.map(StatusValue::Node).into(),
                actor.map(StatusValue::Actor).into(),
            ]);
        }
        table
    }

    /// `features/operate/src/pages/traffic.rs` draws it as charts.
    fn traffic(&self) -> StatusTable {
        let mut table =
            StatusTable::new("Traffic", ["Route", "Period", "Requests", "Errors", "p99"]);
        for RouteFigures { route, began, requests, errors, p99 } in &self.routes {
            let (route, began) = (route.as_str().into(), StatusValue::Time(*began));
            table.push([route, began, (*requests).into(), (*errors).into(), (*p99).into()]);
        }
        table
    }

    fn last_failure(&self) -> StatusTable {
        let mut table = StatusTable::new("Last failure of a replica", ["Time", "Reason"]);
        if let Some((time, reason)) = self.listing.last_failure.clone() {
            table.push([StatusValue::Time(time), StatusValue::Detail(reason)]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::PeerKey;
    use mobula_node::Node;

    use super::*;
    use crate::balance::Policy;

    #[tokio::test]
    async fn a_rollout_has_stopped_if_releases_differ_and_no_node_is_young() {
        let balancer = Balancer::<()>::new(&Node::local(), "shop", Policy::default());
        let state = |releases: [&str; 2], minutes: u64| {
            let nodes = [0, 3_600_000].map(|boot| NodeId { key: PeerKey([1; 32]), boot });
            let declared = nodes.into_iter().zip(releases.map(String::from)).collect();
            let service = Snapshot { declared, ..Snapshot::of(&balancer, &[]) };
            let table = rollouts(&[service], UNIX_EPOCH + Duration::from_mins(minutes));
            table.map(|table| table.rows[0][1].clone())
        };
        assert_eq!(state(["a", "a"], 75), None);
        assert_eq!(state(["a", "b"], 65), Some("under way".into()));
        assert!(
            matches!(state(["a", "b"], 75), Some(StatusValue::Warning(it)) if it.contains("15 minutes"))
        );
    }
}
