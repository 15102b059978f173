//! The configuration of gossip.

use std::time::Duration;

/// Intervals and limits of a [`Gossip`](super::Gossip) machine.
#[derive(Clone, Debug)]
pub struct Config {
    /// The address at which this node can be dialled. If it is longer than
    /// [`ADDRESS_BYTES_MAX`](super::ADDRESS_BYTES_MAX) bytes, it is left empty.
    pub address: String,
    /// One member is probed each period. Default 1 s.
    pub probe_period: Duration,
    /// Timeout of a direct probe, after which other members are asked to probe. Default 500 ms.
    pub probe_timeout: Duration,
    /// How many members are asked for an indirect probe. Default 3.
    pub probe_helpers: usize,
    /// Shortest suspicion = this × max(1, log10 n) × probe period. Default 4.
    pub suspicion_multiplier: u32,
    /// Longest suspicion = this × the shortest. Default 6.
    pub suspicion_factor_max: u32,
    /// Interval at which membership updates are sent, if there are any. Default 200 ms.
    pub gossip_period: Duration,
    /// How many members receive updates and digests in one round. Default 3.
    pub fanout: usize,
    /// How often the table is compared with that of one random neighbour. Default 1 s.
    pub compare_period: Duration,
    /// How often one known member without a connection is dialled, so that healed partitions
    /// meet again. Default 2 s.
    pub redial_period: Duration,
    /// How often records are exchanged. Default 300 ms.
    pub exchange_period: Duration,
    /// How long a small change of the local record may be delayed. Default 1 s.
    ///
    /// Small clusters can afford frequent updates: there are few rows, and a recent row can save a
    /// refused placement.
    pub record_patience: Duration,
    /// Most living members of a cluster in which all are connected and know each other's records.
    /// A larger one is divided into small sections. Default 128.
    pub section_members_max: usize,
    /// Most members, including this node and dead members that are still remembered. Further nodes
    /// are refused. Default 10,000.
    pub members_max: usize,
}

impl Config {
    /// Probes every 200 ms with a timeout of 100 ms. For nodes on one fast network, where an
    /// unresponsive node has to be detected within seconds. Causes five times as many probes.
    #[must_use]
    pub fn fast() -> Self {
        Self {
            probe_period: Duration::from_millis(200),
            probe_timeout: Duration::from_millis(100),
            ..Self::default()
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            address: String::new(),
            probe_period: Duration::from_secs(1),
            probe_timeout: Duration::from_millis(500),
            probe_helpers: 3,
            suspicion_multiplier: 4,
            suspicion_factor_max: 6,
            gossip_period: Duration::from_millis(200),
            fanout: 3,
            compare_period: Duration::from_secs(1),
            redial_period: Duration::from_secs(2),
            exchange_period: Duration::from_millis(300),
            record_patience: Duration::from_secs(1),
            section_members_max: 128,
            members_max: 10_000,
        }
    }
}
