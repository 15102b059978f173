//! Actors that are placed, called and restarted as one: a reservation, and a supervisor whose children
//! each have one of its bundles.

use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use mobula_actors::demand::Place;
use mobula_actors::spawner::{IntoSeed, Seed};
use mobula_actors::{
    ActorRef, CallError, DEADLINE_DEFAULT, Reply, Settings, SpawnBoxed, SpawnError,
};
use mobula_decisions::placement::Layout;
use mobula_supervision::limits::{INTENSITY_DEFAULT, PERIOD_DEFAULT};
use mobula_supervision::{Strategy, SuperviseError, Supervisor, Tree};
use tokio::runtime::Handle;

use crate::Node;
use crate::placing::reservation::{Reservation, ReservationSpec};

/// Supervised actors that were placed together, in the order of their *ranks*.
///
/// When one of them fails or loses its node, all start again from their checkpoints. The references stay
/// valid, and the room stays reserved meanwhile. Dropping the group does not stop it; see [`tree`](Self::tree).
///
/// # Examples
/// ```no_run
/// # use mobula_actors::{Actor, Context, Fault, Reply, kind, protocol};
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # struct Step(usize, Reply<f32>);
/// # protocol!(Step = "example.step/1");
/// # struct Trainer;
/// # kind!(Trainer = "example.trainer");
/// # impl Actor for Trainer {
/// #     type Args = u32;
/// #     type Msg = Step;
/// #     async fn start(_: u32, _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Self) }
/// #     async fn handle(&mut self, _: Step, _: &mut Context<Self>) -> Result<(), Fault> { Ok(()) }
/// # }
/// use mobula_actors::demand::Demand;
/// use mobula_decisions::placement::Layout;
/// use mobula_node::ActorGroupSpec;
///
/// # async fn run(node: mobula_node::Node) -> Result<(), Fault> {
/// let members = (0..8).map(|rank| Trainer::spec(rank).needs(Demand::gpu_share(2.0)).anywhere());
/// let workers = node.supervise_group(ActorGroupSpec::new(Layout::Pack, members)).await?;
/// let losses = workers.call(|rank, reply| Step(rank, reply)).await?;
/// let first_four = workers.slice(..4);
/// # Ok(())
/// # }
/// ```
pub struct ActorGroup<M> {
    members: Vec<ActorRef<M>>,
    tree: Tree,
    timeout: Duration,
}

/// The members of an [`ActorGroup`], and how they are placed and restarted.
#[must_use = "pass it to `Node::supervise_group`"]
pub struct ActorGroupSpec<M> {
    layout: Layout,
    members: Vec<Member<M>>,
    intensity: (u32, Duration),
}

struct Member<M> {
    seed: Arc<dyn Seed>,
    settings: Settings,
    messages: PhantomData<fn() -> M>,
}

/// Releases a reservation when it is dropped.
struct Held(Reservation, Handle);

impl Node {
    /// Reserves the demands of all members, waits until they fit, and starts the members there.
    ///
    /// # Errors
    /// Returns [`SuperviseError::Spawn`] if the reservation is refused, and otherwise the error of the
    /// member that failed to start. Nothing runs or stays reserved.
    ///
    /// # Cancel safety
    /// The wait has no time limit. Dropping the future releases the reservation.
    pub async fn supervise_group<M: Send + 'static>(
        &self,
        spec: ActorGroupSpec<M>,
    ) -> Result<ActorGroup<M>, SuperviseError> {
        if spec.members.iter().any(|member| member.settings.place == Place::Here) {
            let why = "the members of a group are placed: add `.anywhere()` to their specs";
            return Err(SuperviseError::Spawn(SpawnError::Refused(why.into())));
        }
        let reservation =
            self.reserve_with(spec.reservation()).await.map_err(SuperviseError::Spawn)?;
        let held = Held(reservation, self.0.system.runtime().clone());
        held.0.ready().await.map_err(|why| SuperviseError::Spawn(SpawnError::Node(why)))?;
        let (count, (restarts, period)) = (spec.members.len(), spec.intensity);
        let mut supervisor = Supervisor::spec(Strategy::OneForAll).intensity(restarts, period);
        for (rank, mut member) in (0..).zip(spec.members) {
            let demand = std::mem::take(&mut member.settings.demand);
            member.settings.demand = demand.priority(0).within(held.0.bundle(rank));
            supervisor = supervisor.child(format!("rank {rank}"), member);
        }
        let tree = self.supervise(supervisor).await?;
        let members = (0..count).map(|rank| tree.child(&format!("rank {rank}")));
        let members = members.collect::<Option<_>>();
        let ending = tree.clone();
        self.0.system.runtime().spawn_boxed(async move {
            ending.wait().await;
            drop(held);
        });
        let Some(members) = members else {
            tree.stop(crate::STOP_TIMEOUT).await;
            return Err(SuperviseError::Ignored);
        };
        Ok(ActorGroup { members, tree, timeout: DEADLINE_DEFAULT })
    }
}

impl<M: Send + 'static> ActorGroup<M> {
    /// Calls all members at the same time, and returns their answers by rank. `request` gets the position
    /// of the member in this group.
    ///
    /// # Errors
    /// Returns the first error. The other members may have handled their calls.
    pub async fn call<T: Send + 'static>(
        &self,
        mut request: impl FnMut(usize, Reply<T>) -> M,
    ) -> Result<Vec<T>, CallError> {
        let members = self.members.iter().enumerate();
        let calls = members.map(|(rank, member)| member.call(|reply| request(rank, reply)));
        try_join_all(calls.map(|call| call.timeout(self.timeout))).await
    }

    /// Returns some of the members as a group, with the same supervisor.
    ///
    /// # Panics
    /// Panics if the range is out of bounds, as that of a slice does.
    #[must_use]
    pub fn slice(&self, ranks: impl RangeBounds<usize>) -> Self {
        let members =
            self.members[(ranks.start_bound().cloned(), ranks.end_bound().cloned())].to_vec();
        Self { members, tree: self.tree.clone(), timeout: self.timeout }
    }

    /// Returns the same group with another timeout for its calls (default 5 s).
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns the members by rank.
    #[must_use]
    pub fn members(&self) -> &[ActorRef<M>] {
        &self.members
    }

    /// Returns the supervisor. When it stops or gives up, the reservation is released.
    #[must_use]
    pub fn tree(&self) -> &Tree {
        &self.tree
    }
}

impl<M: Send + 'static> ActorGroupSpec<M> {
    /// Describes a group whose ranks are the positions in `members`. Each of them needs `.anywhere()` or `.on(..)`.
    pub fn new<S: IntoSeed<Msg = M>>(layout: Layout, members: impl IntoIterator<Item = S>) -> Self {
        let members = members.into_iter().map(S::into_seed);
        let members =
            members.map(|(seed, settings)| Member { seed, settings, messages: PhantomData });
        Self { layout, members: members.collect(), intensity: (INTENSITY_DEFAULT, PERIOD_DEFAULT) }
    }

    /// Gives up after more than `max` restarts within `period` (default: 1 in 5 s).
    pub fn intensity(self, max: u32, period: Duration) -> Self {
        Self { intensity: (max, period), ..self }
    }

    fn reservation(&self) -> ReservationSpec {
        let bundles = self.members.iter().map(|member| member.settings.demand.clone());
        let mut spec = ReservationSpec::new(self.layout, bundles.collect());
        for (rank, member) in (0..).zip(&self.members) {
            if let Place::On(node) = member.settings.place {
                spec.pinned.push((rank, node));
            }
        }
        spec
    }
}

impl<M: Send + 'static> IntoSeed for Member<M> {
    type Msg = M;

    fn into_seed(self) -> (Arc<dyn Seed>, Settings) {
        (self.seed, self.settings)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let reservation = self.0.clone();
        // This fails only if this node is stopping, which ends the reservation as well.
        self.1.spawn_boxed(async move { drop(reservation.release().await) });
    }
}

impl<M> Clone for ActorGroup<M> {
    fn clone(&self) -> Self {
        Self { members: self.members.clone(), tree: self.tree.clone(), timeout: self.timeout }
    }
}

impl<M> fmt::Debug for ActorGroup<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ActorGroup({} members)", self.members.len())
    }
}

impl<M> fmt::Debug for ActorGroupSpec<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ActorGroupSpec({} members, {})", self.members.len(), self.layout)
    }
}
