//! Names of actors: their guarantees and their API.
//!
//! On every node of the cluster, a name refers to the same run of the same actor. There is no head
//! node: `directory` determines which nodes store a name, and `registrar` ensures that they
//! continue to do so.
//!
//! A name lasts until the named run ends, its registration is released, or the node that registered
//! it is gone. Of two registrations of the same name, the second is refused. Nodes that do not see
//! the same members yet, as after a join, may each be granted one. As soon as they see the same
//! members, the older registration stays, according to the clock of the node that made it (for
//! equal times, that of the smaller node id), and the other one ends with [`NameEnd::Lost`]. After
//! a partition in which both sides declared each other dead, the nodes of the smaller side end, and
//! their names with them.

#[cfg(feature = "net")]
pub(crate) mod client;
#[cfg(feature = "net")]
pub(crate) mod directory;
#[cfg(feature = "net")]
pub(crate) mod protocol;
#[cfg(feature = "net")]
pub(crate) mod registrar;
#[cfg(feature = "net")]
pub(crate) mod singleton;
#[cfg(feature = "net")]
pub(crate) mod state;

use std::fmt;
use std::sync::Arc;

use mobula_actors::carrier::Monitor;
use mobula_actors::id::NodeId;
use mobula_actors::{ActorRef, NameError, Protocol};
use tokio::sync::watch;

use crate::Node;

/// The reason why a registration ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NameEnd {
    /// The named run has ended, or its node is dead.
    Ended,
    /// The registration was released with [`Registration::give_up`].
    GivenUp,
    /// An older registration was found. The value is the node that made it.
    Lost(NodeId),
    /// The other nodes have declared this node dead, or it has stopped.
    Fenced,
}

/// The registration of an actor under a name. Dropping it has no effect on the name.
#[derive(Clone)]
pub struct Registration {
    name: String,
    ended: watch::Receiver<Option<NameEnd>>,
    give_up: Arc<dyn Fn() + Send + Sync>,
}

impl Registration {
    pub(crate) fn new(
        name: &str,
        ended: watch::Receiver<Option<NameEnd>>,
        give_up: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        Self { name: name.to_owned(), ended, give_up: Arc::new(give_up) }
    }

    /// Returns the name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Waits until the registration has ended and returns the reason. An actor can be notified of
    /// it through `ctx.pipe`.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn ended(&self) -> NameEnd {
        let mut ended = self.ended.clone();
        let end = ended.wait_for(Option::is_some).await;
        end.ok().and_then(|end| *end).unwrap_or(NameEnd::Fenced)
    }

    /// Releases the name. Other actors can have it as soon as the nodes that store it have been
    /// notified.
    pub fn give_up(&self) {
        (self.give_up)();
    }
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Registration({:?})", self.name)
    }
}

impl Node {
    /// Registers an actor under a name in the whole cluster. The actor may run on any node.
    ///
    /// The name lasts until the current run of the actor ends, the registration is released, or the
    /// node that registered it is gone. In rare cases an older registration replaces it; see
    /// [`NameEnd`].
    ///
    /// # Errors
    /// Returns a [`NameError`] after 5 s at the latest; nothing has changed.
    ///
    /// # Cancel safety
    /// If the future is dropped, the name is released again.
    pub async fn register<M: Protocol>(
        &self,
        name: &str,
        actor: &ActorRef<M>,
    ) -> Result<Registration, NameError> {
        #[cfg(feature = "net")]
        if let Some(cluster) = self.cluster() {
            let registration = cluster.names.register(name, actor).await?;
            if let Some(probe) = self.0.engine.probe() {
                probe.named(actor.id(), name);
            }
            return Ok(registration);
        }
        self.register_here(name, actor)?;
        let (end, ended) = watch::channel(None);
        let end = Arc::new(move |why| {
            end.send_if_modified(|end| end.is_none() && end.replace(why).is_none())
        });
        let (engine, id, mine, given_up) = (self.0.engine.clone(), actor.id(), name, end.clone());
        actor.watch(Monitor::new(move |_| _ = end(NameEnd::Ended)));
        let mine = mine.to_owned();
        Ok(Registration::new(name, ended, move || {
            if given_up(NameEnd::GivenUp) {
                engine.unregister(&mine, id);
            }
        }))
    }

    /// Returns the actor with this name in the cluster. Every call asks the nodes that store the
    /// name.
    ///
    /// # Errors
    /// Returns [`NameError::Unknown`] or [`NameError::OtherProtocol`], or
    /// [`NameError::Unreachable`] after 5 s.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn lookup<M: Protocol>(&self, name: &str) -> Result<ActorRef<M>, NameError> {
        #[cfg(feature = "net")]
        if let Some(cluster) = self.cluster() {
            return cluster.names.lookup(name).await;
        }
        self.lookup_here(name)
    }

    /// Registers an actor under a name on this node only, until its current run ends. Its messages
    /// do not need a protocol.
    ///
    /// # Errors
    /// Returns [`NameError::Taken`] or [`NameError::Ended`]; nothing has changed.
    pub fn register_here<M: Send + 'static>(
        &self,
        name: &str,
        actor: &ActorRef<M>,
    ) -> Result<(), NameError> {
        self.0.engine.register(name, actor)
    }

    /// Returns the actor with this name on this node only.
    ///
    /// # Errors
    /// Returns [`NameError::Unknown`] or [`NameError::OtherProtocol`].
    pub fn lookup_here<M: Send + 'static>(&self, name: &str) -> Result<ActorRef<M>, NameError> {
        self.0.engine.lookup(name)
    }
}
