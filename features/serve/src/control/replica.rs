//! Finds room for one replica, starts it, and notes where it runs.

use std::collections::VecDeque;

use mobula_actors::demand::Place;
use mobula_actors::id::NodeId;
use mobula_actors::{ActorRef, CallError, Lost, Protocol, SpawnError};
use mobula_node::extension::{ENDED_FOR_MEMORY, REFUSED_FOR_MEMORY};
use mobula_node::{WeakNode, extension};
use mobula_supervision::TreeError;
use thiserror::Error;

use crate::balance::health::{Checks, HealthCheck};
use crate::control::declarers::{self, Offer};
use crate::control::home::Home;
use crate::control::version::Version;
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
    /// Nothing has failed, but the nodes have changed.
    #[error("the start was withdrawn")]
    Withdrawn,
    #[error("{0}")]
    Failed(String),
}

impl<M: Protocol> Replica<M> {
    /// Starts a replica where its spec allows, or on `target`, and waits until it has passed the `check`.
    pub(super) async fn start(
        home: &Home<M>,
        id: String,
        version: &Version,
        target: Option<NodeId>,
        check: Option<HealthCheck<M>>,
    ) -> Result<Self, StartError> {
        let node = home.node.upgrade().ok_or(StartError::Stopped)?;
        let offers = declarers::offers(node, &home.service, version).await;
        let actor = match target {
            Some(target) => {
                let offer = offers.iter().find(|offer| offer.nodes.contains(&target));
                let offer = offer.ok_or_else(|| StartError::NoRoom("it does not fit".into()))?;
                spawn(home, &id, offer, Attempt::On(target)).await?
            }
            None => tokio::select! {
                biased;
                placed = place(home, &id, &offers) => placed?,
                () = declarers::outdated(&home.node, &home.service, version, &offers) => {
                    home.tree.dismiss(&id).await;
                    return Err(StartError::Withdrawn);
                }
            },
        };
        if let Some(check) = check
            && let Err(why) = check.admit(&actor).await
        {
            home.tree.dismiss(&id).await;
            return Err(StartError::Failed(why));
        }
        let replica = Self::of_child(home, actor, version);
        if !replica.announce(home).await {
            // Its node may not wait for it any more, and would take its first requests along.
            home.tree.dismiss(&id).await;
            return Err(StartError::Withdrawn);
        }
        Ok(replica)
    }

    pub(super) fn of_child(home: &Home<M>, actor: ActorRef<M>, version: &Version) -> Self {
        let node = node_of(&home.node, &actor);
        let is_movable = node.is_some() && version.settings().place == Place::Anywhere;
        Self { actor, node, is_movable, checks: None }
    }

    /// Makes a drain of another node wait for this replica. Returns `false` if that drain has begun already.
    pub(super) fn announce(&self, home: &Home<M>) -> impl Future<Output = bool> + Send + use<M> {
        let host = self.node.filter(|&node| self.is_movable && Some(node) != home.here);
        let serving = host.and_then(|host| home.node.upgrade()?.extension_on::<Serving>(host));
        let replica = self.actor.id();
        async move {
            let Some(serving) = serving else { return true };
            // A node without this part refuses, and its drain does not wait.
            let announced = serving.call(|reply| Movable(replica, reply)).await;
            !matches!(announced, Err(CallError::Unknown(Lost::Dropped)))
        }
    }
}

/// Where one attempt looks for room.
#[derive(Clone, Copy)]
enum Attempt {
    On(NodeId),
    Anywhere,
    /// It also waits until there is room, which an autoscaler can provide.
    Patient,
}

/// Starts a replica with the first offer that works, or else waits for room.
async fn place<M: Protocol>(
    home: &Home<M>,
    id: &str,
    offers: &[Offer],
) -> Result<ActorRef<M>, StartError> {
    let mut attempts = VecDeque::new();
    if offers.len() > 1 {
        attempts.extend(offers.iter().map(|offer| (offer, Attempt::Anywhere)));
    }
    attempts.extend(offers.first().map(|newest| (newest, Attempt::Patient)));
    let mut error = StartError::NoRoom("no node that stays has declared the service".into());
    while let Some((offer, attempt)) = attempts.pop_front() {
        if matches!((attempt, &error), (Attempt::Patient, StartError::Failed(_))) {
            break;
        }
        match spawn(home, id, offer, attempt).await {
            Ok(actor) => return Ok(actor),
            // Only a node itself knows what is really used there, so each one is asked.
            Err(StartError::NoRoom(why))
                if !matches!(attempt, Attempt::On(_)) && is_refusal(&why) =>
            {
                on_each_node(offer).for_each(|attempt| attempts.push_front(attempt));
                error = StartError::NoRoom(why);
            }
            // A lack of room says less than the failure before it.
            Err(StartError::NoRoom(_)) if has_cause(&error) => {}
            Err(failure) => error = failure,
        }
    }
    Err(error)
}

fn on_each_node(offer: &Offer) -> impl Iterator<Item = (&Offer, Attempt)> {
    let may_move = offer.version.settings().place == Place::Anywhere;
    offer.nodes.iter().filter(move |_| may_move).map(move |node| (offer, Attempt::On(*node)))
}

fn has_cause(error: &StartError) -> bool {
    !matches!(error, StartError::NoRoom(why) if !is_refusal(why))
}

async fn spawn<M: Protocol>(
    home: &Home<M>,
    id: &str,
    offer: &Offer,
    attempt: Attempt,
) -> Result<ActorRef<M>, StartError> {
    let spec = offer.version.spec(&home.node.upgrade().ok_or(StartError::Stopped)?);
    let spec = spec.map_err(StartError::Failed)?;
    let spec = match attempt {
        Attempt::On(node) => spec.without_waiting(Some(node)),
        Attempt::Anywhere => spec.without_waiting(None),
        Attempt::Patient => spec,
    };
    home.tree.supervisor.spawn(id, spec).await.map_err(|error| match error {
        TreeError::Start(SpawnError::NoCapacity(why)) => StartError::NoRoom(why),
        TreeError::Stopped => StartError::Stopped,
        error => match error.to_string() {
            why if is_refusal(&why) || why.contains(ENDED_FOR_MEMORY) => StartError::NoRoom(why),
            why => StartError::Failed(why),
        },
    })
}

fn is_refusal(why: &str) -> bool {
    why.contains(REFUSED_FOR_MEMORY)
}

pub(crate) fn node_of<M: Protocol>(here: &WeakNode, actor: &ActorRef<M>) -> Option<NodeId> {
    Some(actor.address(&extension::carrier(&here.upgrade()?)?)?.node)
}
