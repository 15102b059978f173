//! Named Python actors.
//!
//! A handle permits running code in its actor, and unpickling one runs code of its author. The name
//! therefore leads only to the owner's node, and both nodes need the right to send code.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use mobula_actors::carrier::BoxFuture;
use mobula_actors::id::NodeId;
use mobula_actors::{Actor, Context, Fault, NameError, Reply, SpawnBoxed, Wire, protocol};
use mobula_net::Rights;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use super::Owner;
use super::cell::Source;
use super::handle;
use super::placing::StopOnDrop;
use crate::error::TaskError;
use crate::protocol::{Request, TaskMsg};
use crate::value::{Token, Value};

/// The name of an actor that was just killed becomes free a moment later.
const RELEASE_PAUSE: Duration = Duration::from_millis(20);
const RELEASE_PAUSES_MAX: usize = 250;
/// So does a weak name after the last handle was dropped, but meanwhile it still leads to its actor.
const WEAK_RELEASE_PAUSES: usize = 25;

/// The named actors that this node owns.
#[derive(Default)]
pub(super) struct Names(Mutex<HashMap<String, Named>>);

pub(crate) struct Named {
    /// The actor, or the children of a supervisor.
    pub(crate) actors: Vec<Arc<Source>>,
    /// Their ids. An actor in Rust has none.
    pub(crate) children: Vec<String>,
    /// The pickled handle.
    pub(crate) handle: Value,
    /// Whether neither the name nor the handles found by it keep the actors alive. The tokens of `handle` are
    /// then those of `actors`, in order.
    pub(crate) is_weak: bool,
}

/// The actor that is registered under the name in the cluster.
struct Holder(NodeId);

#[derive(Serialize, Deserialize)]
struct GetOwner(Reply<NodeId>);
protocol!(GetOwner = "mobula.tasks.name/2", cold);

impl Owner {
    /// Keeps the name until its actors have ended, or `until` has. Returns false if the name is taken.
    pub(crate) async fn register(
        self: Arc<Self>,
        name: String,
        mut named: Named,
        until: BoxFuture<'static, ()>,
    ) -> Result<bool, Fault> {
        let pauses_min = if named.is_weak { WEAK_RELEASE_PAUSES } else { 0 };
        let Some(holder) = self.claim(&name, pauses_min).await? else { return Ok(false) };
        if named.is_weak {
            named.actors = named.actors.iter().map(|actor| actor.weak()).collect();
            let export = |actor: &Arc<Source>| self.export(&handle::Handle::Local(actor.clone()));
            named.handle.tokens = named.actors.iter().map(export).collect::<Result<_, _>>()?;
        }
        let actors = named.actors.clone();
        self.names.0.lock().insert(name.clone(), named);
        Handle::current().spawn_boxed(async move {
            tokio::select! {
                _ = join_all(actors.iter().map(|actor| actor.failed())) => {}
                () = until => {}
            }
            self.names.0.lock().remove(&name);
            drop(holder);
        });
        Ok(true)
    }

    /// Returns the handle of the actor with this name anywhere in the cluster.
    pub(crate) async fn lookup(&self, name: &str) -> Result<Option<Value>, Fault> {
        self.ask_owner(name, |reply| Request::Lookup { name: name.to_owned(), reply }).await
    }

    /// Returns the Python actor with this name, or a child of the supervisor with this name.
    pub(crate) async fn find(
        &self,
        name: &str,
        child: Option<&str>,
    ) -> Result<Option<Token>, Fault> {
        let child = child.map(str::to_owned);
        self.ask_owner(name, |reply| Request::Find { name: name.to_owned(), child, reply }).await
    }

    async fn ask_owner<T: Wire>(
        &self,
        name: &str,
        request: impl FnOnce(Reply<Result<Option<T>, String>>) -> Request,
    ) -> Result<Option<T>, Fault> {
        let node = self.node.upgrade().ok_or(TaskError::Stopped)?;
        let holder = match node.lookup(name).await {
            Err(NameError::Unknown(_)) => return Ok(None),
            found => found?,
        };
        let Ok(owner) = holder.call(GetOwner).await else { return Ok(None) };
        let service = self.service_on(owner).ok_or(TaskError::Stopped)?;
        let found = service.call(|reply| TaskMsg(request(reply))).await?.map_err(Fault::new)?;
        self.check_code_right(owner, name)?;
        Ok(found)
    }

    /// Answers the lookup of the node `from`.
    pub(crate) fn handle_named(&self, name: &str, from: NodeId) -> Result<Option<Value>, String> {
        self.check_code_right(from, name).map_err(|why| why.to_string())?;
        let names = self.names.0.lock();
        let alive = names.get(name).filter(|named| named.actors.iter().any(is_alive));
        Ok(alive.map(|named| named.handle.clone()))
    }

    /// Answers the `find` of the node `from`.
    pub(crate) fn actor_named(
        &self,
        name: &str,
        child: Option<&str>,
        from: NodeId,
    ) -> Result<Option<Token>, String> {
        self.check_code_right(from, name).map_err(|why| why.to_string())?;
        let names = self.names.0.lock();
        let Some(named) = names.get(name) else { return Ok(None) };
        if named.children.is_empty() {
            return Err(format!("{name:?} is an exposed Rust actor: use its own reference"));
        }
        let index = position(name, &named.children, child).map_err(|why| why.to_string())?;
        let actor = index.and_then(|at| named.actors.get(at));
        let actor = actor.filter(|actor| is_alive(actor)).cloned().map(handle::Handle::Local);
        actor.map(|actor| self.export(&actor)).transpose().map_err(|why| why.to_string())
    }

    pub(super) fn may_send_code(&self, peer: NodeId) -> bool {
        self.node.upgrade().is_some_and(|node| node.grants_start(peer, Rights::CODE))
    }

    pub(crate) fn check_code_right(&self, peer: NodeId, name: &str) -> Result<(), LookupError> {
        if self.may_send_code(peer) {
            return Ok(());
        }
        Err(LookupError::NoCodeRight { name: name.to_owned(), peer })
    }

    /// Waits for at least `pauses_min` before it gives up because the name has a living actor.
    async fn claim(
        &self,
        name: &str,
        pauses_min: usize,
    ) -> Result<Option<StopOnDrop<GetOwner>>, Fault> {
        let node = self.node.upgrade().ok_or(TaskError::Stopped)?;
        let holder = StopOnDrop(node.spawn(Holder::spec(self.placer.here)).await?);
        for pauses in 0..RELEASE_PAUSES_MAX {
            match node.register(name, &holder.0).await {
                Ok(_) => return Ok(Some(holder)),
                Err(NameError::Taken(_))
                    if pauses >= pauses_min && self.lookup(name).await?.is_some() =>
                {
                    break;
                }
                Err(NameError::Taken(_)) => tokio::time::sleep(RELEASE_PAUSE).await,
                Err(why) => return Err(why.into()),
            }
        }
        Ok(None)
    }
}

/// Why the lookup of a name is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LookupError {
    #[error(
        "cannot look up {name:?}, because node {peer} may not send code: \
         admit it with the right `start` and `--kinds code`"
    )]
    NoCodeRight { name: String, peer: NodeId },
    #[error("{name:?} has several actors: name one, such as \"{name}/{first}\"")]
    SeveralActors { name: String, first: String },
}

/// Returns the position of a child among those of a supervisor. An only child need not be named.
pub(crate) fn position(
    name: &str,
    children: &[String],
    child: Option<&str>,
) -> Result<Option<usize>, LookupError> {
    match (child, children) {
        (Some(child), _) => Ok(children.iter().position(|id| id == child)),
        (None, [first, _, ..]) => {
            Err(LookupError::SeveralActors { name: name.to_owned(), first: first.clone() })
        }
        (None, _) => Ok(children.first().map(|_| 0)),
    }
}

fn is_alive(actor: &Arc<Source>) -> bool {
    actor.failed().now_or_never().is_none()
}

impl Actor for Holder {
    type Args = NodeId;
    type Msg = GetOwner;
    const IS_BOXED: bool = true;

    async fn start(owner: NodeId, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(owner))
    }

    async fn handle(&mut self, get: GetOwner, _: &mut Context<Self>) -> Result<(), Fault> {
        get.0.send(self.0);
        Ok(())
    }
}
