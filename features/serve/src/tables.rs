//! What the dashboard shows of a service.

use std::collections::BTreeMap;
use std::time::SystemTime;

use mobula_node::{StatusTable, StatusValue};

use crate::balance::listing::{ListedReplica, ListedVersion, Listing};
use crate::balance::route_traffic::RouteFigures;
use crate::balance::status::VersionStatus;
use crate::balance::traffic::TrafficSummary;
use crate::balance::{Balancer, CANARY, STABLE};

const CANARY_SUFFIX: &str = " (canary)";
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

impl Snapshot {
    pub(crate) fn of<M: Send + 'static>(balancer: &Balancer<M>) -> Self {
        Self {
            name: balancer.name.clone(),
            is_ready: balancer.is_ready(),
            canary_share: balancer.policy().canary_share,
            pools: balancer.pools.each_ref().map(|pool| (pool.status(), pool.traffic())),
            listing: balancer.listing.lock().clone(),
            routes: balancer.routes.figures(SystemTime::now()),
        }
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
            tables.extend([self.versions(), self.replicas(), self.last_failure(), self.traffic()]);
        }
        tables
    }

    fn row(&self, pool: usize) -> [StatusValue; COLUMNS.len()] {
        let (status, traffic) = &self.pools[pool];
        let suffix = if pool == CANARY { CANARY_SUFFIX } else { "" };
        let version = self.listing.versions.iter().find(|version| version.pool == Some(pool));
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
            version.map(|version| version.number).into(),
        ]
    }

    fn state(&self, pool: usize) -> StatusValue {
        let TrafficSummary { requests, errors, .. } = self.pools[pool].1;
        if pool == STABLE && !self.is_ready {
            let failure = self.listing.last_failure.as_ref();
            let cause = failure.and_then(|(_, reason)| reason.trim_end().lines().last());
            let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
            StatusValue::Warning(format!("no replica is ready{cause}"))
        } else if errors > 0 {
            StatusValue::Warning(format!(
                "{errors} of {requests} requests got an error in the last minute"
            ))
        } else {
            "ready".into()
        }
    }

    fn versions(&self) -> StatusTable {
        let mut table = StatusTable::new("Versions", ["Version", "Role", "Deployed", "Replicas"]);
        for &ListedVersion { number, deployed, pool } in &self.listing.versions {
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
        let columns = ["Replica", "Version", "State", "Open", "Node", "Actor and log"];
        let mut table = StatusTable::new("Replicas", columns);
        for ListedReplica { name, version, state, actor, node, open } in &self.listing.replicas {
            table.push([
                name.as_str().into(),
                (*version).into(),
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
