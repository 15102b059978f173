//! What a node shows of its journal.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use mobula_node::{Node, StatusTable, StatusValue};
use serde::{Deserialize, Serialize};

use crate::inspect::Summary;
use crate::journal::Journal;
use crate::runtime::{Runtime, is_hosted};
use crate::status::{Status, WARNING};
use crate::time::{Millis, duration};

/// The duration of a transaction from which the database counts as slow.
const SLOW: Duration = Duration::from_secs(1);
/// How long the dashboard waits for the list of workflows.
pub(super) const LIST_TIMEOUT: Duration = Duration::from_millis(800);
/// The number of workflows that the dashboard lists for each status.
const LISTED_MAX: u32 = 25;

/// The state of [`Durable`](crate::Durable) on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DurableStatus {
    /// The entities, workflows and sinks in memory.
    pub active: u64,
    /// The commits since the start of the node.
    pub commits: u64,
    /// The error of the database for which they currently wait.
    pub problem: Option<String>,
    /// Says that the database is slow, or is set up in a way that can lose commits.
    pub warning: Option<String>,
    /// The reads and group commits since the start of the node.
    pub requests: u64,
    /// The duration of the last transaction, or of the current one if that is longer.
    pub latency: Duration,
}

impl DurableStatus {
    pub(super) fn of(runtime: &Runtime, active: u64) -> Self {
        let health = &runtime.committer.health;
        let latency = health.latency();
        let slow = (latency >= SLOW).then(|| format!("slow: a transaction takes {latency:.1?}"));
        Self {
            active,
            commits: health.commits.load(Ordering::Relaxed),
            problem: health.problem(),
            warning: slow.or_else(|| runtime.journal.store.risk().map(str::to_owned)),
            requests: health.requests.load(Ordering::Relaxed),
            latency,
        }
    }

    pub(super) fn table(self) -> StatusTable {
        let database =
            self.problem.or(self.warning).map_or_else(|| "available".into(), StatusValue::Warning);
        let mut table =
            StatusTable::new("Journal", ["In memory", "Commits", "Latency", "Database"]);
        table.push([
            self.active.into(),
            self.commits.into(),
            StatusValue::Duration(self.latency),
            database,
        ]);
        table
    }
}

/// Returns what `mobula flows` lists, unless the database does not answer.
pub(super) async fn workflows(journal: &Journal, node: &Node) -> Option<Vec<StatusTable>> {
    let overview =
        tokio::time::timeout(LIST_TIMEOUT, journal.overview(LISTED_MAX)).await.ok()?.ok()?;
    let mut table =
        StatusTable::new("Workflows", ["Id", "Kind", "Status", "Reason", "Remedy", "Since"]);
    for Summary { id, kind, status, reason, remedy, since_ms, .. } in overview.actors {
        let needs_attention =
            status <= Status::Failing || (status <= Status::Running && reason.contains(WARNING));
        let reason = if needs_attention { StatusValue::Warning(reason) } else { reason.into() };
        let since = since_ms.map(time).into();
        let remedy = remedy.unwrap_or_default().into();
        table.push([id.into(), kind.into(), status.as_str().into(), reason, remedy, since]);
    }
    let mut schedules = StatusTable::new("Schedules of workflows", ["Name", "Next run"]);
    for schedule in &overview.schedules {
        let next = if schedule.is_paused { "paused".into() } else { time(schedule.next_ms) };
        schedules.push([schedule.name.as_str().into(), next]);
    }
    let mut tables = vec![table];
    tables.extend((!overview.schedules.is_empty()).then_some(schedules));
    tables.extend(without_host(&overview.backlog, node));
    Some(tables)
}

/// Lists the kinds for which starts, messages or timers are due, and which no node hosts.
fn without_host(backlog: &BTreeMap<String, i64>, node: &Node) -> Option<StatusTable> {
    let mut kinds = backlog.iter().filter(|(kind, _)| !is_hosted(node, kind)).peekable();
    kinds.peek()?;
    let mut table = StatusTable::new("Work without a host", ["Kind", "Reason", "Remedy"]);
    for (kind, count) in kinds {
        let reason =
            format!("no node hosts it, and {count} of its starts, messages or timers are due");
        let remedy = "host it again, or change the schedules and programs that name it";
        table.push([kind.as_str().into(), StatusValue::Warning(reason), remedy.into()]);
    }
    Some(table)
}

pub(super) fn time(time: Millis) -> StatusValue {
    StatusValue::Time(SystemTime::UNIX_EPOCH + duration(time))
}
