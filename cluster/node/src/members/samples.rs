//! Records of members outside this node's section, which placement requests from random members.

use std::collections::BTreeMap;
use std::time::Duration;

use mobula_actors::id::{NodeId, PeerKey};
use mobula_decisions::gossip::{LARGE_SECTION_MAX, Record, Row};
use mobula_decisions::machine::Time;
use serde::{Deserialize, Serialize};

/// The shortest time between two requests of one node.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a sampled record is used.
const SAMPLE_TTL: Duration = Duration::from_secs(5);

/// One record, as a member of its section knows it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Sample {
    pub(super) node: NodeId,
    pub(super) seq: u64,
    pub(super) record: Record,
}

#[derive(Default)]
pub(super) struct Samples {
    received: BTreeMap<NodeId, (Time, Sample)>,
    requested_at: Option<Time>,
}

impl Samples {
    /// Returns whether it is time for another request, and if so counts it as made.
    pub(super) fn begin_request(&mut self, now: Time) -> bool {
        let is_due = self.requested_at.is_none_or(|at| now.since(at) >= SAMPLE_INTERVAL);
        if is_due {
            self.requested_at = Some(now);
        }
        is_due
    }

    pub(super) fn insert(&mut self, now: Time, section: Vec<Sample>) {
        self.received.retain(|_, (at, _)| now.since(*at) < SAMPLE_TTL);
        let section = section.into_iter().take(LARGE_SECTION_MAX);
        let valid = section.filter(|sample| sample.record.check().is_ok());
        self.received.extend(valid.map(|sample| (sample.node, (now, sample))));
    }

    pub(super) fn rows(&self, now: Time) -> impl Iterator<Item = Row<'_, PeerKey>> {
        let rows = self.received.values().map(move |(at, Sample { node, seq, record })| Row {
            key: node.key,
            boot: node.boot,
            seq: *seq,
            record,
            age: now.since(*at),
        });
        rows.filter(|row| row.age < SAMPLE_TTL)
    }
}
