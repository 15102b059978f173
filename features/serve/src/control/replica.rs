//! Starts one replica, and notes where it runs.

use mobula_actors::demand::Place;
use mobula_actors::id::NodeId;
use mobula_actors::{ActorRef, Protocol, SpawnError};
use mobula_node::{WeakNode, extension};
use mobula_supervision::TreeError;
use thiserror::Error;

use crate::balance::health::Checks;
use crate::control::home::Home;
use crate::control::version::{ReplicaSpec, Version};
use crate::serving::{Movable, Serving};

pub(crate) struct Replica<M> {
    pub(super) actor: ActorRef<M>,
    pub(super) node: Option<NodeId>,
    /// Whether it is a child of the tree that could run elsewhere too.
    pub(super) is_movable: bool,
    pub(super) checks: Option<Checks>,
}

#[derive(Debug, Error)]
pub(crate) enum StartError {
    #[error("{0}")]
    NoRoom(String),
    #[error("the service or its node has stopped")]
    Stopped,
    #[error("{0}")]
    Failed(String),
}

impl<M: Protocol> Replica<M> {
    /// Starts a replica where its spec allows, or on `target`.
    pub(super) async fn start(
        home: &Home<M>,
        id: String,
        version: &Version,
        target: Option<NodeId>,
    ) -> Result<Self, StartError> {
        let spec = version.spec(&home.node.upgrade().ok_or(StartError::Stopped)?);
        let spec = spec.map_err(StartError::Failed)?;
        let spec = target.into_iter().fold(spec, ReplicaSpec::only_on);
        let actor = home.tree.supervisor.spawn(id, spec).await.map_err(|error| match error {
            TreeError::Start(SpawnError::NoCapacity(why)) => StartError::NoRoom(why),
            TreeError::Stopped => StartError::Stopped,
            error => StartError::Failed(error.to_string()),
        })?;
        let replica = Self::of_child(home, actor, version);
        replica.announce(home).await;
        Ok(replica)
    }

    pub(super) fn of_child(home: &Home<M>, actor: ActorRef<M>, version: &Version) -> Self {
        let node = node_of(&home.node, &actor);
        let is_movable = node.is_some() && version.settings().place == Place::Anywhere;
        Self { actor, node, is_movable, checks: None }
    }

    /// Makes a drain of another node wait for this replica.
    pub(super) fn announce(&self, home: &Home<M>) -> impl Future<Output = ()> + Send + use<M> {
        let host = self.node.filter(|&node| self.is_movable && Some(node) != home.here);
        let serving = host.and_then(|host| home.node.upgrade()?.extension_on::<Serving>(host));
        let replica = self.actor.id();
        async move {
            let Some(serving) = serving else { return };
            // A node without this part refuses, and its drain does not wait.
            let _ = serving.call(|reply| Movable(replica, reply)).await;
        }
    }
}

pub(super) fn node_of<M: Protocol>(here: &WeakNode, actor: &ActorRef<M>) -> Option<NodeId> {
    Some(actor.address(&extension::carrier(&here.upgrade()?)?)?.node)
}
