//! The methods that a journal adds to a node.

use futures::stream::{FuturesUnordered, StreamExt};
use mobula_actors::carrier::Address;
use mobula_actors::{ActorRef, CallError, Protocol, Why};
use mobula_keyed::sharding;
use mobula_node::{Node, Standing, extension};
use mobula_supervision::{SuperviseError, SupervisorSpec, Tree};

use super::Durable;
use super::protocol::{DurableMsg, Request};
use crate::entity::Entity;
use crate::entity::client::EntityRef;
use crate::entity::input::{Input, MESSAGE_VARIANT};
use crate::limits::{BACKOFF_MIN, REQUEST_TIMEOUT};
use crate::log::Log;
use crate::request;
use crate::runtime::label;
use crate::workflow::client::WorkflowRef;
use crate::workflow::flow::Workflow;

/// Adds entities and workflows to a [`Node`], which need not host them. Keys and ids have at most 255
/// bytes and no NUL. All methods panic if the node was created by [`Node::local`].
pub trait DurableNode {
    /// Returns a reference to the entity with this key, which is loaded by its first message. The
    /// reference can be sent to other nodes, but not monitored or stopped.
    fn entity<E: Entity>(&self, key: impl AsRef<str>) -> ActorRef<E::Msg>;

    /// Returns a handle of the workflow with this id, which need not exist yet.
    fn workflow<W: Workflow>(&self, id: impl AsRef<str>) -> WorkflowRef<W>;

    /// Deletes an entity from memory and from the journal, with its timers and stored messages.
    ///
    /// # Errors
    /// Fails if no host of the entity answers within 30 s.
    fn erase<E: Entity>(&self, key: &str) -> impl Future<Output = Result<(), CallError>> + Send;
}

/// Adds supervision trees that survive a full stop to a [`Node`].
pub trait DurableTrees {
    /// Runs a [named](SupervisorSpec::named) tree whose added children, checkpoints, places and recent
    /// restarts are kept in the journal, and continues from there if the tree has run before.
    ///
    /// Returns the tree once its children are alive, or `None` if its root runs on another node. This
    /// node then stands by, and takes over when the root's node dies or stops.
    ///
    /// # Errors
    /// Fails if the node has no journal, the tree has no name or cannot be read, or a child of the spec
    /// does not start. A node can make one successful call for each name.
    ///
    /// # Cancel safety
    /// The tree starts even if the future is dropped.
    fn supervise_durable(
        &self,
        spec: SupervisorSpec,
    ) -> impl Future<Output = Result<Option<Tree>, SuperviseError>> + Send;

    /// Returns a reference to a child of a durable tree from any node, or `None` if there is no such
    /// child or it has stopped. The spec of the child must have `.anywhere()` or `.on(node)`.
    ///
    /// # Errors
    /// Fails if no root of the tree answers within 30 s, or if this node lacks the right `find`.
    fn durable_child<M: Protocol>(
        &self,
        tree: &str,
        path: &str,
    ) -> impl Future<Output = Result<Option<ActorRef<M>>, CallError>> + Send;
}

impl DurableNode for Node {
    #[track_caller]
    fn entity<E: Entity>(&self, key: impl AsRef<str>) -> ActorRef<E::Msg> {
        sharding::reference::<_, Input<E::Msg>>(
            self,
            &label(E::KIND),
            key.as_ref(),
            Some(MESSAGE_VARIANT),
        )
    }

    #[track_caller]
    fn workflow<W: Workflow>(&self, id: impl AsRef<str>) -> WorkflowRef<W> {
        WorkflowRef::new(self, id.as_ref())
    }

    async fn erase<E: Entity>(&self, key: &str) -> Result<(), CallError> {
        request::call(&EntityRef::<E>::new(self, key).inputs, Input::Erase).await
    }
}

impl DurableTrees for Node {
    async fn supervise_durable(
        &self,
        spec: SupervisorSpec,
    ) -> Result<Option<Tree>, SuperviseError> {
        let durable = self.extension::<Durable>();
        let started = durable.as_ref().and_then(|durable| durable.started.get());
        let missing =
            || SuperviseError::Bound("its node has no journal: add `.durable(..)`".into());
        started.ok_or_else(missing)?.trees.supervise(self, spec).await
    }

    async fn durable_child<M: Protocol>(
        &self,
        tree: &str,
        path: &str,
    ) -> Result<Option<ActorRef<M>>, CallError> {
        let carrier = extension::carrier(self).ok_or(CallError::Rejected(Why::NoRoute))?;
        let found = tokio::time::timeout(REQUEST_TIMEOUT, find_child(self, tree, path)).await;
        let address = found.map_err(|_| CallError::Rejected(Why::NoRoute))??;
        Ok(address.map(|address| ActorRef::at(extension::engine(self), carrier, address)))
    }
}

/// Asks all nodes with a journal until one of them answers as the root.
async fn find_child(node: &Node, tree: &str, path: &str) -> Result<Option<Address>, CallError> {
    let request =
        |reply| DurableMsg(Request::Child { tree: tree.into(), path: path.into(), reply });
    loop {
        let mut answers = FuturesUnordered::new();
        for member in node.members() {
            if member.standing != Standing::Gone
                && Log::is_on(&member)
                && let Some(service) = node.extension_on::<Durable>(member.node)
            {
                answers.push(service.call(request));
            }
        }
        while let Some(answer) = answers.next().await {
            if matches!(answer, Ok(_) | Err(CallError::Rejected(Why::Denied(_)))) {
                return answer;
            }
        }
        tokio::time::sleep(BACKOFF_MIN).await;
    }
}
