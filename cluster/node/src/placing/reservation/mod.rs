//! Reservations: resources that are set aside in bundles, for actors and tasks that start later.
//!
//! A bundle is an actor that only holds a demand, and for which the ledger of its node keeps an inner
//! account. The keeper of a reservation places its bundles as a gang, places the bundles again that are
//! lost, and tells the homes of members where they are. They find the keeper by a cluster name.
//!
//! Invariants:
//! - **RSV-1** A reservation that has not been placed yet holds no bundle.
//! - **RSV-2** A member runs on the node of its bundle. If the bundle is placed again, a supervised
//!   member follows it.
//! - **RSV-3** The members of a reservation that is released end, and are not restarted.

pub(crate) mod bundle;
mod keeper;
mod lasting;
mod members;

use std::time::Duration;

use futures::future::join_all;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::demand::{Demand, Within};
use mobula_actors::id::NodeId;
use mobula_actors::{Actor, ActorRef, CallError, NameError, SpawnError, Why};
use mobula_decisions::placement::{GANG_MEMBERS_MAX, Layout};
use mobula_resources::store::secret;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use self::keeper::{Keeper, KeeperMsg};
use self::lasting::LASTING;
use crate::Node;
use crate::limits::TREE_REQUEST_TIMEOUT;

/// The group that all keepers join.
const GROUP: &str = "mobula.reservations";
/// How often [`Reservation::ready`] asks.
const ASK_AGAIN: Duration = Duration::from_millis(20);

/// Resources that are set aside for actors and tasks whose demands are [`within`](Demand::within) it.
///
/// It lasts until it is [released](Self::release) or the node that made it ends; dropping this handle
/// has no effect. Handles can be sent to other nodes.
///
/// # Examples
/// ```no_run
/// use mobula_actors::demand::Demand;
/// use mobula_decisions::placement::Layout;
///
/// # async fn run(node: mobula_node::Node) -> Result<(), Box<dyn std::error::Error>> {
/// let pool = node.reserve(Layout::StrictSpread, vec![Demand::gpu_share(2.0); 4]).await?;
/// let nodes = pool.ready().await?;
/// let learner = Demand::gpu_share(1.0).within(pool.bundle(0));
/// let scorer = Demand::gpu_share(0.25).within(&pool);
/// pool.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reservation {
    id: u64,
    keeper: ActorRef<KeeperMsg>,
}

/// What to reserve, for [`Node::reserve_with`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReservationSpec {
    /// How the bundles are distributed over nodes.
    pub layout: Layout,
    /// The demand of each bundle. They must have the same priority.
    pub bundles: Vec<Demand>,
    /// A name that no other reservation of the cluster may have.
    pub name: Option<String>,
    /// The only node on which a bundle may be placed, by the index of the bundle.
    pub pinned: Vec<(u32, NodeId)>,
}

/// The present state of a reservation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReservationStatus {
    /// The id of the reservation.
    pub id: u64,
    /// What was asked for.
    pub spec: ReservationSpec,
    /// The node of each bundle; `None` while it waits for room.
    pub nodes: Vec<Option<NodeId>>,
}

impl Node {
    /// Reserves `bundles` on nodes that satisfy `layout`, all of them or none. Returns before they
    /// are placed; see [`Reservation::ready`]. A reservation waits without a time limit, even if no
    /// node is large enough yet, and is listed by [`pending`](Self::pending) meanwhile.
    ///
    /// A bundle whose node dies or is drained is placed again, and supervised members follow it.
    ///
    /// # Errors
    /// Returns [`SpawnError::Refused`] without a cluster, without bundles, with more than
    /// [`GANG_MEMBERS_MAX`], or if a demand is invalid. Nothing is reserved.
    pub async fn reserve(
        &self,
        layout: Layout,
        bundles: Vec<Demand>,
    ) -> Result<Reservation, SpawnError> {
        self.reserve_with(ReservationSpec::new(layout, bundles)).await
    }

    /// Like [`reserve`](Self::reserve), with further options.
    ///
    /// # Errors
    /// As for `reserve`, and [`SpawnError::Start`] if the name is taken.
    pub async fn reserve_with(&self, spec: ReservationSpec) -> Result<Reservation, SpawnError> {
        self.start_keeper(spec).await
    }

    /// Boxed, so that it is compiled only in this crate.
    #[inline(never)]
    fn start_keeper(
        &self,
        spec: ReservationSpec,
    ) -> BoxFuture<'_, Result<Reservation, SpawnError>> {
        Box::pin(async move {
            let id = self.admit_reservation(&spec)?;
            Ok(Reservation { id, keeper: self.spawn(Keeper::spec((id, spec))).await? })
        })
    }

    /// Returns the reservation with this [id](Reservation::id); `None` if it has ended.
    ///
    /// # Errors
    /// Returns an error if the nodes that store names cannot be asked.
    pub async fn reservation(&self, id: u64) -> Result<Option<Reservation>, NameError> {
        let found = async {
            loop {
                match self.lookup(&name_of(id)).await {
                    Ok(keeper) => return Ok(Some(Reservation { id, keeper })),
                    Err(NameError::Unknown(_)) if self.awaits_keeper(id).await => {}
                    Err(NameError::Unknown(_)) => return Ok(None),
                    Err(why) => return Err(why),
                }
                tokio::time::sleep(ASK_AGAIN).await;
            }
        };
        let found = tokio::time::timeout(TREE_REQUEST_TIMEOUT, found).await;
        found.unwrap_or_else(|_| Err(NameError::Unreachable(name_of(id))))
    }

    /// Returns the reservations of the cluster whose nodes answer. A reservation that another node has
    /// just made can be missing for a moment.
    pub async fn reservations(&self) -> Vec<ReservationStatus> {
        let keepers = self.group(GROUP).map_or_default(|group| group.members());
        let calls = keepers.iter().map(|keeper| keeper.call(KeeperMsg::Status).into_future());
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Checks a spec, and returns a new id for it.
    fn admit_reservation(&self, spec: &ReservationSpec) -> Result<u64, SpawnError> {
        if self.cluster().is_none() {
            let why = "a reservation needs a cluster: create the node with `Node::builder`";
            return Err(SpawnError::Refused(why.into()));
        }
        spec.check().map_err(SpawnError::Refused)?;
        let random = secret().map_err(|why| SpawnError::Refused(why.to_string()))?;
        Ok(u128::from_le_bytes(random) as u64 & !LASTING)
    }
}

impl Reservation {
    /// Returns the id, which is unique in the cluster.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Refers to one bundle, for [`Demand::within`].
    #[must_use]
    pub fn bundle(&self, index: u32) -> Within {
        Within { reservation: self.id, bundle: Some(index) }
    }

    /// Returns where the bundles are.
    ///
    /// # Errors
    /// Returns an error if the reservation has ended or its node does not answer.
    pub async fn status(&self) -> Result<ReservationStatus, CallError> {
        self.keeper.call(KeeperMsg::Status).await
    }

    /// Waits until all bundles are placed, and returns their nodes.
    ///
    /// # Errors
    /// As for [`status`](Self::status).
    ///
    /// # Cancel safety
    /// Dropping the future has no effect on the reservation.
    pub async fn ready(&self) -> Result<Vec<NodeId>, CallError> {
        loop {
            if let Some(nodes) = self.status().await?.nodes.into_iter().collect() {
                return Ok(nodes);
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }

    /// Waits until the reservation has ended.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect on the reservation.
    pub async fn ended(&self) {
        let (sender, ended) = oneshot::channel::<()>();
        self.keeper.on_down(Box::new(move |_| drop(sender)));
        // Nothing is ever sent.
        let _ = ended.await;
    }

    /// Ends the reservation and its members. Each bundle is free once its members have ended. Does
    /// nothing if the reservation has ended already.
    ///
    /// # Errors
    /// Returns an error if the node of the reservation does not answer.
    pub async fn release(&self) -> Result<(), CallError> {
        match self.keeper.call(KeeperMsg::Release).await {
            Err(CallError::Rejected(Why::Stopped)) => Ok(()),
            released => released,
        }
    }
}

impl From<&Reservation> for Within {
    fn from(reservation: &Reservation) -> Self {
        Self { reservation: reservation.id, bundle: None }
    }
}

impl ReservationSpec {
    /// Describes a reservation without a name.
    #[must_use]
    pub fn new(layout: Layout, bundles: Vec<Demand>) -> Self {
        Self { layout, bundles, name: None, pinned: Vec::new() }
    }

    fn check(&self) -> Result<(), String> {
        let count = self.bundles.len();
        if !(1..=GANG_MEMBERS_MAX).contains(&count) {
            return Err(format!("a reservation has 1 to {GANG_MEMBERS_MAX} bundles, not {count}"));
        }
        if let Some((index, _)) = self.pinned.iter().find(|(index, _)| *index as usize >= count) {
            return Err(format!("bundle {index} is pinned, but there are only {count}"));
        }
        if self.bundles.windows(2).any(|it| it[0].priority_level() != it[1].priority_level()) {
            return Err("the bundles of a reservation must have the same priority".into());
        }
        if self.bundles.iter().any(|bundle| bundle.reservation().is_some()) {
            return Err("a bundle cannot be within another reservation".into());
        }
        self.bundles.iter().try_for_each(Demand::check).map_err(|why| why.to_string())
    }
}

fn name_of(id: u64) -> String {
    format!("mobula.reservation.{id:016x}")
}
