//! Placements of this node that wait for capacity. They are counted, and their number is limited.

use std::sync::Arc;

use mobula_actors::SpawnError;
use mobula_actors::spawner::Request;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::Node;
use crate::members::peers::Peers;
use crate::placing::Placer;
use mobula_decisions::machine::Time;
use mobula_decisions::placement::{PENDING_MAX, PendingDemand, UnmetDemand, WaitId};

/// The size of the groups that a node reports to an observer; they must fit into a message.
const REPORT_BYTES_MAX: usize = 256 << 10;

/// Demands that were placed from one node and that no node had the capacity for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unplaced {
    /// The groups by kind and demand, as returned by [`Node::pending`].
    pub groups: Vec<PendingDemand>,
    /// The number of groups that were left out because the list would be too long.
    pub left_out: usize,
}

impl Node {
    /// Returns the demands that were placed from this node and that no node had the capacity for,
    /// grouped by kind and demand. The list contains the placements that wait, and those of the
    /// last minute that no node could ever hold. It is empty for a node on its own.
    #[must_use]
    pub fn pending(&self) -> Vec<PendingDemand> {
        self.cluster().map_or_default(|cluster| cluster.pending.groups())
    }
}

/// The placements of this node that wait for capacity.
pub(crate) struct WaitingDemand {
    peers: Arc<Peers>,
    table: Mutex<UnmetDemand>,
}

impl WaitingDemand {
    pub(crate) fn new(peers: Arc<Peers>) -> Self {
        Self { peers, table: Mutex::default() }
    }

    pub(crate) fn table(&self) -> MutexGuard<'_, UnmetDemand> {
        self.table.lock()
    }

    fn groups(&self) -> Vec<PendingDemand> {
        let now = self.peers.membership.now();
        self.table().groups(now)
    }

    /// Returns the waiting placements for a status query.
    pub(crate) fn unplaced(&self) -> Unplaced {
        let mut groups = self.groups();
        let (all, mut bytes) = (groups.len(), 0);
        let fits = |group: &&PendingDemand| {
            bytes += postcard::to_vec(group).map_or(REPORT_BYTES_MAX, |told| told.len());
            bytes <= REPORT_BYTES_MAX
        };
        let told = groups.iter().take_while(fits).count();
        groups.truncate(told);
        Unplaced { left_out: all - told, groups }
    }
}

/// One placement among the waiting ones. It stops waiting when it is dropped.
pub(crate) struct Queue<'a> {
    placer: &'a Placer,
    waiting: Vec<WaitId>,
}

impl<'a> Queue<'a> {
    pub(crate) fn new(placer: &'a Placer) -> Self {
        Self { placer, waiting: Vec::new() }
    }

    /// Waits until the given time. The placement is counted from the first call on.
    ///
    /// # Errors
    /// Returns an error if too many placements wait already.
    pub(crate) async fn wait<'r>(
        &mut self,
        until: Time,
        requests: impl IntoIterator<Item = &'r Request>,
        missing: &str,
    ) -> Result<(), SpawnError> {
        let now = self.placer.peers.membership.now();
        self.count(now, requests, missing)?;
        tokio::time::sleep(until.since(now)).await;
        Ok(())
    }

    fn count<'r>(
        &mut self,
        now: Time,
        requests: impl IntoIterator<Item = &'r Request>,
        missing: &str,
    ) -> Result<(), SpawnError> {
        let mut pending = self.placer.pending.table();
        if !self.waiting.is_empty() {
            let again = self.waiting.iter();
            again.for_each(|number| pending.still_waits(*number, missing.to_owned()));
            return Ok(());
        }
        for request in requests {
            let (kind, demand) = (request.seed.kind(), &request.settings.demand);
            let Some(number) = pending.enter(now, kind, demand, missing.to_owned()) else {
                let why = format!("{PENDING_MAX} actors of this node wait for capacity: try later");
                return Err(SpawnError::Refused(why));
            };
            self.waiting.push(number);
        }
        Ok(())
    }
}

impl Drop for Queue<'_> {
    fn drop(&mut self) {
        let mut pending = self.placer.pending.table();
        self.waiting.drain(..).for_each(|number| pending.leave(number));
    }
}
