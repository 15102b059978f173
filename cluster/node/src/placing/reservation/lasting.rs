//! Reservations that outlive the node that made them: their keeper is the child of a tree on the
//! cluster. A new keeper places all bundles again.

use std::time::Duration;

use mobula_actors::{Actor, Kind, SpawnError};
use mobula_supervision::{AutoShutdown, Strategy, SuperviseError, Supervisor};

use super::keeper::Keeper;
use super::{Reservation, ReservationSpec, name_of};
use crate::{ClusterTreeError, Node, NodeBuilder};

/// The bit of an id that says that its reservation is on the cluster.
pub(super) const LASTING: u64 = 1;
/// The pause before a keeper is started again, for example because its names were not free yet.
const RESTART_AFTER: Duration = Duration::from_millis(200);
/// How often it may fail in a minute.
const RESTARTS_MAX: u32 = 100;

impl Kind for Keeper {
    /// A keeper reserves with the rights of its node, so starting one needs the right to send code.
    const NAME: &'static str = "mobula.code.reservation";
}

impl NodeBuilder {
    /// Lets this node keep reservations that are on the cluster. Internals: no promise of stability.
    #[doc(hidden)]
    pub fn host_reservations(self) -> Self {
        self.host::<Keeper>()
    }
}

impl Node {
    /// Like [`reserve_with`](Self::reserve_with), but another node continues the reservation if this
    /// one ends. Internals: no promise of stability.
    #[doc(hidden)]
    pub async fn reserve_on_cluster(
        &self,
        spec: ReservationSpec,
    ) -> Result<Reservation, SpawnError> {
        let id = self.admit_reservation(&spec)? | LASTING;
        let keeper = Keeper::spec((id, spec)).anywhere().significant();
        let keeper = keeper.backoff(RESTART_AFTER, RESTART_AFTER).transient();
        let tree = Supervisor::spec(Strategy::OneForOne).named(name_of(id)).on_cluster().fixed();
        let tree = tree.intensity(RESTARTS_MAX, Duration::from_secs(60));
        let tree = tree.auto_shutdown(AutoShutdown::AnySignificant).child("keeper", keeper);
        let tree = self.supervise(tree).await.map_err(|error| match error {
            SuperviseError::FailedToStartChild { reason, .. } => reason,
            error => SpawnError::Refused(error.to_string()),
        })?;
        Ok(Reservation { id, keeper: tree.child("keeper").ok_or(SpawnError::Stopping)? })
    }

    /// Whether a reservation that has no keeper at present is going to get another.
    pub(super) async fn awaits_keeper(&self, id: u64) -> bool {
        id & LASTING != 0
            && !matches!(
                self.cluster_tree(name_of(id)).status().await,
                Err(ClusterTreeError::NotFound(_) | ClusterTreeError::NoCluster)
            )
    }
}
