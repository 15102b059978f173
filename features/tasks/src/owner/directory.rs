//! The Python actors that a node has created, starts or runs, so that any process can list them and find
//! one that has no address yet.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::id::NodeId;
use mobula_actors::{Reply, Wire};
use mobula_node::Standing;
use mobula_resources::store::Secret;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Owner;
use super::cell::Source;
use super::handle::Handle;
use crate::protocol::{Referent, Request, TaskMsg};
use crate::value::Token;

/// How long each node has to answer. The actors of a silent one are left out.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Identifies an actor without the permission to use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Fingerprint(u64);

/// What one node knows about an actor. `python/mobula/_actors/listing.py` joins the parts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Listed {
    actor: Fingerprint,
    /// An object in JSON.
    facts: String,
}

#[derive(Default)]
pub(crate) struct Directory {
    /// An attached actor itself, or the start of a detached one. They keep neither alive.
    sources: Mutex<HashMap<Fingerprint, Arc<Source>>>,
    /// Each part is listed until its source has ended.
    parts: Mutex<Vec<(Listed, Arc<Source>)>>,
}

impl Fingerprint {
    pub(crate) fn of(secret: &Secret) -> Self {
        let digest = blake3::hash(secret);
        Self(u64::from_le_bytes(std::array::from_fn(|at| digest.as_bytes()[at])))
    }
}

impl Directory {
    pub(crate) fn insert(&self, secret: &Secret, source: &Source) {
        let mut sources = self.sources.lock();
        sources.retain(|_, source| !source.has_ended());
        sources.insert(Fingerprint::of(secret), source.weak());
    }

    /// Lists facts about an actor until `source` has ended.
    pub(crate) fn list(&self, secret: &Secret, facts: &serde_json::Value, source: &Source) {
        let listed = Listed { actor: Fingerprint::of(secret), facts: facts.to_string() };
        let mut parts = self.parts.lock();
        parts.retain(|(_, source)| !source.has_ended());
        parts.push((listed, source.weak()));
    }
}

impl Owner {
    /// Returns the source that one node has for an actor.
    pub(crate) async fn source_on(&self, node: NodeId, secret: &Secret) -> Option<Handle> {
        let actor = Fingerprint::of(secret);
        let token = self.ask(node, |reply| Request::Actor { actor, reply }).await??;
        Some(self.import(&token))
    }

    /// Returns a handle that does not keep the actor alive, unless that does not end with its handles anyway.
    /// Waits for its constructor.
    pub(crate) async fn weak_handle(&self, actor: Handle) -> Option<Handle> {
        let creator = match &actor {
            Handle::Local(_) => self.here(),
            Handle::Remote(token) => token.anchor.id().owner,
        };
        let Ok((_, Referent::Supervised(child))) = self.resolve(&actor, 0).await else {
            return None;
        };
        let weak = self.source_on(creator, &child.secret).await?;
        // For a detached actor, the directory has only its start.
        matches!(self.resolve(&weak, 0).await, Ok((_, Referent::Supervised(_)))).then_some(weak)
    }

    /// Returns the sources that any nodes have for an actor.
    pub(crate) async fn sources_of(&self, secret: &Secret) -> Vec<Handle> {
        let asked = self.living().into_iter().map(|node| self.source_on(node, secret));
        join_all(asked).await.into_iter().flatten().collect()
    }

    pub(crate) async fn list_actors(&self) -> Vec<Listed> {
        let ask = |node| self.ask(node, |reply| Request::Actors { reply });
        join_all(self.living().into_iter().map(ask)).await.into_iter().flatten().flatten().collect()
    }

    /// Answers the `source_on` of the node `from`.
    pub(crate) fn source_here(&self, actor: Fingerprint, from: NodeId) -> Option<Token> {
        let source = self.directory.sources.lock().get(&actor).cloned();
        let source = source.filter(|source| !source.has_ended() && self.may_send_code(from))?;
        self.export(&Handle::Local(source)).ok()
    }

    /// Answers the `list_actors` of the node `from`.
    pub(crate) fn actors_here(&self, from: NodeId) -> Vec<Listed> {
        if !self.may_send_code(from) {
            return Vec::new();
        }
        let parts = self.directory.parts.lock();
        let current = parts.iter().filter(|(_, source)| !source.has_ended());
        current.map(|(listed, _)| listed.clone()).collect()
    }

    fn living(&self) -> Vec<NodeId> {
        let members = self.node.upgrade().map_or_default(|node| node.members());
        members.iter().filter(|it| it.standing == Standing::Alive).map(|it| it.node).collect()
    }

    /// A source can yield pickles, so only the answers of nodes that may send code count.
    async fn ask<T: Wire>(
        &self,
        node: NodeId,
        request: impl FnOnce(Reply<T>) -> Request,
    ) -> Option<T> {
        let service = self.service_on(node)?;
        let answer = service.call(|reply| TaskMsg(request(reply))).timeout(ANSWER_TIMEOUT).await;
        answer.ok().filter(|_| self.may_send_code(node))
    }
}
