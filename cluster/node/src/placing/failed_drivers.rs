//! The nodes whose GPU driver has failed. They offer no GPU, and a demand for one is told why.

use mobula_actors::demand::Demand;
use mobula_actors::id::NodeId;
use mobula_decisions::gossip::NAME_BYTES_MAX;
use mobula_decisions::placement::Candidate;

const PREFIX: &str = "gpu-driver-failure=";

/// Returns the label with which a node announces the error of its GPU driver.
#[must_use]
pub fn driver_failure_label(cause: &str) -> String {
    let mut label = format!("{PREFIX}{cause}");
    label.truncate(label.floor_char_boundary(NAME_BYTES_MAX));
    label
}

/// Adds the error of a driver to the reason why a demand cannot be met, if that needs a device.
pub(super) fn explained(
    reason: &impl ToString,
    demand: &Demand,
    view: &[Candidate<'_, NodeId>],
) -> String {
    let failure = view.iter().filter(|_| demand.needs_device()).find_map(|candidate| {
        let cause = candidate.labels.iter().find_map(|label| label.strip_prefix(PREFIX))?;
        Some(format!(
            "; the NVIDIA driver of the node {:?} has failed ({cause}): run `mobula check --gpus` there",
            candidate.node
        ))
    });
    reason.to_string() + &failure.unwrap_or_default()
}
