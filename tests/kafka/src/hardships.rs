//! What a test can make the broker do to its clients.

use std::net::Shutdown;
use std::time::Duration;

use crate::Broker;

/// A broker that lacks the replicas for one of its internal topics has no such coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coordinator {
    /// It keeps the offsets of groups.
    Groups,
    /// It keeps the state of transactions.
    Transactions,
}

#[derive(Default)]
pub(crate) struct Hardships {
    pub(crate) is_hung: bool,
    pub(crate) loses_commit_answer: bool,
    /// The number of further connections that it closes at once.
    pub(crate) refusals_left: usize,
    pub(crate) requires_keys: bool,
    /// The bytes that it takes or sends in a second on each connection.
    pub(crate) quota: Option<u64>,
    pub(crate) missing_coordinator: Option<Coordinator>,
    pub(crate) marker_delay: Duration,
    /// The number of further transactions that it commits.
    pub(crate) commits_left: Option<usize>,
}

impl Broker {
    /// Makes the records of a partition before an offset unavailable, as retention does.
    ///
    /// # Panics
    /// Panics if there is no such partition.
    pub fn expire(&self, topic: &str, partition: i32, offset: i64) {
        self.0
            .change(|state| state.log(topic, partition).expect("no such partition").start = offset);
    }

    /// Carries out the next request that ends a transaction, but closes its connection without an answer.
    pub fn lose_next_commit_answer(&self) {
        self.0.change(|state| state.hardships.loses_commit_answer = true);
    }

    /// Keeps its connections open, but handles no further request until [`resume`](Self::resume).
    pub fn hang(&self) {
        self.0.change(|state| state.hardships.is_hung = true);
    }

    /// Handles requests again.
    pub fn resume(&self) {
        self.0.change(|state| state.hardships.is_hung = false);
    }

    /// Closes all connections, and also this many further ones, so that its clients find no broker for a while.
    pub fn restart(&self, refusals: usize) {
        self.0.change(|state| {
            state.hardships.refusals_left = refusals;
            // The client may have closed it already.
            state.connections.values().for_each(|socket| _ = socket.shutdown(Shutdown::Both));
        });
    }

    /// Refuses a batch that has records without a key and names those, as for a compacted topic. It does not
    /// look into compressed batches.
    pub fn require_keys(&self) {
        self.0.change(|state| state.hardships.requires_keys = true);
    }

    /// Keeps only the last record of each key, and not even that if it is a tombstone. The newest batch stays
    /// as it is, like Kafka's active segment, and so do batches that are compressed or transactional.
    ///
    /// # Panics
    /// Panics if there is no such partition.
    pub fn compact(&self, topic: &str, partition: i32) {
        self.0.change(|state| state.log(topic, partition).expect("no such partition").compact());
    }

    /// Moves the records of a partition before an offset to tiered storage. As in Kafka 3.6 and 3.7, a fetch that
    /// waits less than `read_time` gets none of them.
    ///
    /// # Panics
    /// Panics if there is no such partition.
    pub fn tier_until(&self, topic: &str, partition: i32, offset: i64, read_time: Duration) {
        self.0.change(|state| {
            let log = state.log(topic, partition).expect("no such partition");
            log.remote = (offset, read_time);
        });
    }

    /// Gives a partition a new leader that has only the batches before an offset. If there were more, that
    /// is an unclean election.
    ///
    /// # Panics
    /// Panics if there is no such partition.
    pub fn elect_leader(&self, topic: &str, partition: i32, end: i64) {
        self.0.change(|state| {
            state.log(topic, partition).expect("no such partition").elect_leader(end)
        });
    }

    /// Drops the offsets of a group, as `offsets.retention.minutes` does.
    pub fn expire_offsets(&self, group: &str) {
        self.0.change(|state| state.group(group).offsets.clear());
    }

    /// Limits the records that each connection writes or reads in a second, or lifts that limit.
    pub fn set_quota(&self, bytes_per_second: Option<u64>) {
        self.0.change(|state| state.hardships.quota = bytes_per_second);
    }

    /// Says that a coordinator is not available, or with `None` that all are.
    pub fn set_missing_coordinator(&self, coordinator: Option<Coordinator>) {
        self.0.change(|state| state.hardships.missing_coordinator = coordinator);
    }

    /// Writes the markers of a transaction only this long after confirming its end. Until then, its records
    /// and offsets stay hidden, and its producer can begin nothing else.
    pub fn delay_markers(&self, delay: Duration) {
        self.0.change(|state| state.hardships.marker_delay = delay);
    }

    /// Commits this many further transactions and fences the producers of later ones, or with `None` commits
    /// all of them.
    pub fn limit_commits(&self, count: Option<usize>) {
        self.0.change(|state| state.hardships.commits_left = count);
    }
}
