//! Chooses the neighbour to probe.
//!
//! In SWIM, each member checks each neighbour once per round. A ping and its acknowledgement check
//! both sides, so in a large cluster without news, a pair shares one probe: both derive the time of
//! the next probe from the last, and the first to reach that time sends it. This saves about a
//! third of the probes, and a silent member is suspected a fifth of a period later.

use super::Peer;
use super::swim::Swim;
use crate::machine::{Rng, Time};

/// The longest interval between two shared probes, in rounds. With 2, half of the probes would be
/// saved, but a silent member would be suspected half a period later.
const INTERVAL_ROUNDS_MAX: f64 = 1.6;

impl<P: Peer> Swim<P> {
    pub(super) fn next_target(&mut self, now: Time) -> Option<P> {
        match self.next_shared_probe() {
            Some((due, key)) => (due <= now).then_some(key),
            None => self.next_in_round(),
        }
    }

    /// Schedules the next shared probe, after a ping to or from `key`.
    pub(super) fn pinged(&mut self, now: Time, key: P, nonce: u64) {
        if !self.is_large() {
            return;
        }
        let round = self.config.probe_period * self.neighbours.all().count() as u32;
        if let Some(connection) = self.connections.get_mut(&key) {
            // Random intervals keep the probes of one member from coinciding.
            let mut shared = Rng::new(nonce ^ key.place() ^ self.me.place());
            connection.probe_due = now.after(round.mul_f64(INTERVAL_ROUNDS_MAX * shared.unit()));
        }
    }

    /// The earliest shared probe, unless probes are needed to carry news or to find a failure.
    fn next_shared_probe(&self) -> Option<(Time, P)> {
        let is_in_doubt = !self.suspicions.is_empty() || !self.probes.open.is_empty();
        if !self.is_large() || !self.broadcasts.is_empty() || is_in_doubt {
            return None;
        }
        // A neighbour without a connection gives `None`, which is the minimum.
        self.neighbours.all().map(|key| Some((self.connections.get(&key)?.probe_due, key))).min()?
    }
}
