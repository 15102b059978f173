//! Notices what should be there and is not: a node that stays away, and a declared actor.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use metrics::gauge;
use mobula_node::{Node, NodeConfig, Standing, StatusTable, StatusValue, extension};

use crate::report::{DECLARED_ACTORS, Departure, HISTORY, declared_actors, now_us};
use crate::{scaling, text};

pub(super) fn tables(node: &Node, departures: Vec<Departure>) -> Vec<StatusTable> {
    let mut nodes = StatusTable::new("Missing nodes", ["Node", "Problem"]);
    for Departure { name, unix_us, .. } in missing(node, departures) {
        // Until then a death is a problem already, and a restarted node may be loading its models.
        if since(unix_us) >= HISTORY {
            let warning = format!(
                "it has not come back for {}, so a rollout may have stopped there; see the log on its machine",
                text::duration(since(unix_us))
            );
            nodes.push([name.into(), StatusValue::Warning(warning)]);
        }
    }
    let mut actors = StatusTable::new(DECLARED_ACTORS, ["Actor", "Running"]);
    running(node).into_iter().for_each(|(name, count)| actors.push([name.into(), count.into()]));
    [nodes, actors].into_iter().filter(|table| !table.rows.is_empty()).collect()
}

pub(super) fn report(node: &Node, departures: Vec<Departure>) {
    let longest = missing(node, departures).last().map(|departure| since(departure.unix_us));
    gauge!("mobula_members_missing_seconds").set(longest.unwrap_or_default().as_secs_f64());
    let running = running(node);
    // Every node has the metrics of the alerts, so that a missing one means a fault of the monitoring.
    if running.is_empty() {
        gauge!("mobula_declared_actor_running").set(0.0);
    }
    for (name, count) in running {
        gauge!("mobula_declared_actor_running", "actor" => name).set(count as f64);
    }
}

/// Returns the nodes that have left last, as many as the launcher has promised beyond those that are there.
fn missing(node: &Node, departures: Vec<Departure>) -> Vec<Departure> {
    let variable = if scaling::scales(node) { "MOBULA_NODES_MIN" } else { "MOBULA_NODES" };
    let promised = NodeConfig::count(variable).ok().flatten().unwrap_or(0) as usize;
    let members =
        node.members().into_iter().filter(|it| it.standing != Standing::Gone && !it.is_visitor());
    latest_absent(departures, &Vec::from_iter(members.map(|member| member.name())), promised)
}

fn latest_absent(
    mut departures: Vec<Departure>,
    present: &[String],
    promised: usize,
) -> Vec<Departure> {
    departures.retain(|departure| !present.contains(&departure.name));
    departures.sort_by_key(|departure| Reverse(departure.unix_us));
    let mut names = BTreeSet::new();
    departures.retain(|departure| names.insert(departure.name.clone()));
    departures.truncate(promised.saturating_sub(present.len()));
    departures
}

fn since(unix_us: u64) -> Duration {
    Duration::from_micros(now_us().saturating_sub(unix_us))
}

/// Returns the actors that this node declares, and whether each runs here.
fn running(node: &Node) -> Vec<(String, usize)> {
    let labels = node.members().into_iter().next().map_or_default(|own| own.labels);
    let count =
        |(name, label): (&str, &str)| (name.to_owned(), extension::running_with_label(node, label));
    declared_actors(&labels).map(count).collect()
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::{NodeId, PeerKey};

    use super::*;
    use crate::report::{Level, LogLine};

    #[test]
    fn a_node_is_missing_since_its_last_stop_unless_it_is_back_or_the_cluster_is_complete() {
        let departure = |(name, unix_us): (&str, u64)| {
            let (actor, failed_kind, text) = Default::default();
            let last_line =
                LogLine { number: 1, unix_us, level: Level::Info, actor, failed_kind, text };
            let node = NodeId { key: PeerKey([1; 32]), boot: unix_us };
            Departure { node, name: name.into(), unix_us, graceful: true, last_line }
        };
        let departures = [("retired", 1), ("b", 2), ("b", 3), ("a", 4)].map(departure);
        let missing = |promised| {
            let found = latest_absent(departures.to_vec(), &["a".into()], promised);
            Vec::from_iter(found.iter().map(|it| it.unix_us))
        };
        assert_eq!([missing(1), missing(2), missing(3)], [vec![], vec![3], vec![3, 1]]);
    }
}
