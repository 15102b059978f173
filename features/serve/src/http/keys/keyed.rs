//! Routes to keyed actors.

use std::marker::PhantomData;

use mobula_actors::{Kind, Reply, Wire};
use mobula_http::HttpError;
use mobula_keyed::{KeyedNode, call_once};
use mobula_node::Node;

use super::Prefix;
use super::messages::{MessageRoutes, Target, response_for};
use super::request::KeyRequest;
use crate::error::RequestError;
use crate::http::Http;

/// The routes of keyed actors of the kind `A`, from [`Http::keyed`].
pub type KeyedRoutes<A> = MessageRoutes<KeyedActors<A>>;

/// The target of [`KeyedRoutes`].
#[derive(Debug)]
pub struct KeyedActors<A>(PhantomData<A>);

impl Http {
    /// Adds routes to the keyed actors of the kind `A`. The one parameter of `path`, as in `/carts/{cart}`,
    /// is the key.
    ///
    /// A `POST` with an `Idempotency-Key` takes effect once. Its answer is stored with the actor's state and
    /// returned to each repeat, and a different request with the same key gets 422.
    ///
    /// # Panics
    /// Panics if the path has not exactly one parameter.
    #[track_caller]
    pub fn keyed<A: Kind<Args = String>>(
        self,
        node: &Node,
        path: &str,
        routes: impl FnOnce(KeyedRoutes<A>) -> KeyedRoutes<A>,
    ) -> Self {
        routes(MessageRoutes::new(Prefix::new(self, node, path, A::NAME))).prefix.http
    }
}

impl<A: Kind<Args = String>> Target for KeyedActors<A> {
    type Msg = A::Msg;

    async fn call<T: Wire>(
        request: KeyRequest,
        only_reads: bool,
        message: impl FnOnce(Reply<T>) -> A::Msg + Send,
    ) -> Result<T, HttpError> {
        let actor = request.node.keyed::<A>(&request.key);
        if !only_reads && let Some(key) = request.idempotency_key()? {
            let call = call_once(&actor, key, message).timeout(request.timeout);
            return call.await.map_err(response_for);
        }
        Ok(actor.call(message).timeout(request.timeout).await.map_err(RequestError::from)?)
    }
}
