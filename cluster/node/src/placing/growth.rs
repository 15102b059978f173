//! The nodes that an autoscaler can add. A demand that only such a node could hold waits for it.
//!
//! A node announces each size as a label: `mobula.grows=CPU,MEMORY,GPUS,LABEL,RESOURCE#AMOUNT`.

use std::time::Duration;

use mobula_actors::demand::Demand;
use mobula_actors::id::NodeId;
use mobula_decisions::gossip::DEVICES_MAX;
use mobula_decisions::placement::{Candidate, Capacity, Device, Missing, NoCapacity};

/// How long a placement without a timeout of its own waits for a new node.
pub(super) const GROWTH_TIMEOUT: Duration = Duration::from_secs(600);
const PREFIX: &str = "mobula.grows=";

/// Whether a node can be added that holds what no present one does.
pub(super) fn can_help(why: &NoCapacity<NodeId>, view: &[Candidate<'_, NodeId>]) -> bool {
    matches!(why.missing, Missing::TooSmall { .. } | Missing::Unlabelled(_) | Missing::Forbidden(_))
        && view.iter().flat_map(|it| it.labels).any(|it| holds(it, &why.demand) == Some(true))
}

/// Returns the label that announces such nodes.
pub(crate) fn label(capacity: &Capacity, labels: &[String]) -> String {
    let Capacity { cpu_milli, memory_bytes, devices, counters, .. } = capacity;
    let counters = counters.iter().map(|(name, amount)| format!(",{name}#{amount}"));
    let rest: String = labels.iter().map(|label| format!(",{label}")).chain(counters).collect();
    format!("{PREFIX}{cpu_milli},{memory_bytes},{}{rest}", devices.len())
}

/// Returns `None` for any other label.
pub(crate) fn holds(label: &str, demand: &Demand) -> Option<bool> {
    let mut parts = label.strip_prefix(PREFIX)?.split(',');
    let (cpu_milli, memory_bytes) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    // The memory of a GPU is not known before its node runs.
    let gpus = parts.next()?.parse::<usize>().ok()?.min(DEVICES_MAX);
    let devices = vec![Device::whole(1 << 40); gpus];
    let counter = |part: &str| {
        let (name, amount) = part.rsplit_once('#')?;
        Some((name.to_owned(), amount.parse().ok()?))
    };
    let counters = parts.clone().filter_map(counter).collect();
    // All nodes of a program have the same labels of Mobula's own.
    let has = |label: &String| label.starts_with("mobula.") || parts.clone().any(|it| it == label);
    let is_labelled =
        demand.required_labels.iter().all(has) && !demand.forbidden_labels.iter().any(has);
    Some(
        is_labelled
            && Capacity { cpu_milli, memory_bytes, devices, counters, actors: 1 }.fits(demand),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_an_announced_node_could_hold_waits_for_it() {
        let devices = vec![Device::whole(1)];
        let capacity = Capacity { cpu_milli: 2_000, devices, ..Capacity::default() };
        let announced = label(&capacity, &["group=gpu".into()]);
        let waits = |demand: Demand| holds(&announced, &demand);
        assert_eq!(waits(Demand::gpu_share(1.0).cores(2.0).label("group=gpu")), Some(true));
        for demand in [Demand::cpu(3.0), Demand::gpu_share(2.0), Demand::cpu(1.0).label("typo")] {
            assert_eq!(waits(demand), Some(false));
        }
        assert_eq!(holds("mobula.grows=much", &Demand::cpu(1.0)), None);
    }
}
