//! Sums up what each node says about a service, so that the service has one row.

use mobula_node::StatusValue;

use super::services::Reported;
use crate::report::{DECLARED_ACTORS, row_name};

/// The titles of the tables whose rows are summed up.
pub(super) const SUMMED: [&str; 3] = [SERVICES, "Releases", DECLARED_ACTORS];
/// The first of them is not summed up on the page of one service.
pub(super) const SERVICES: &str = "Services";

/// The columns in which a node counts its own requests. Of the others, the largest value is shown.
const COUNTED: [&str; 9] = [
    "Open",
    "Waiting",
    "Answered",
    "Failed",
    "Refused",
    "Requests/s",
    "Requests",
    "Errors",
    "Running",
];

pub(super) fn sum_up(columns: &[String], rows: &[Reported]) -> Vec<Reported> {
    let mut totals: Vec<Reported> = Vec::new();
    for (row, node) in
        rows.iter().flat_map(|(row, nodes)| nodes.iter().map(move |node| (row, *node)))
    {
        let Some((total, nodes)) =
            totals.iter_mut().find(|(total, _)| row_name(total) == row_name(row))
        else {
            totals.push((row.clone(), vec![node]));
            continue;
        };
        nodes.push(node);
        for ((total, value), column) in total.iter_mut().zip(row).zip(columns) {
            include(total, value, COUNTED.contains(&column.as_str()));
        }
    }
    totals
}

fn include(total: &mut StatusValue, value: &StatusValue, is_counted: bool) {
    use StatusValue::{Count, Duration, Number, Text, Warning};

    match (&mut *total, value) {
        (Count(total), Count(value)) if is_counted => *total = total.saturating_add(*value),
        (Number(total), Number(value)) if is_counted => *total += value,
        (Count(total), Count(value)) => *total = (*total).max(*value),
        (Duration(total), Duration(value)) => *total = (*total).max(*value),
        (Text(_), Warning(_)) => *total = value.clone(),
        (Text(text), _) if text.is_empty() => *total = value.clone(),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::{NodeId, PeerKey};

    use super::*;

    #[test]
    fn requests_are_added_replicas_are_not_and_a_warning_of_one_node_shows() {
        let node = |boot| NodeId { key: PeerKey([1; 32]), boot };
        let row = |answered: u64, state: StatusValue| {
            vec!["api".into(), 2_u64.into(), answered.into(), state]
        };
        let warning = StatusValue::Warning("no replica is ready".into());
        let columns = ["Service", "Replicas", "Answered", "State"].map(String::from);
        let rows = [
            (row(5, "ready".into()), vec![node(1), node(2)]),
            (row(1, warning.clone()), vec![node(3)]),
        ];
        let total = (row(11, warning), vec![node(1), node(2), node(3)]);
        assert_eq!(sum_up(&columns, &rows), [total]);
    }
}
