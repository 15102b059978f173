//! Routes to entities.

use std::marker::PhantomData;

use mobula_actors::{Reply, Wire};
use mobula_durable::{Entity, EntityRef};
use mobula_http::HttpError;
use mobula_node::Node;

use super::Prefix;
use super::messages::{MessageRoutes, Target, response_for};
use super::request::KeyRequest;
use crate::http::Http;

/// The routes of entities of the type `E`, from [`Http::entity`].
pub type EntityRoutes<E> = MessageRoutes<Entities<E>>;

/// The target of [`EntityRoutes`].
#[derive(Debug)]
pub struct Entities<E>(PhantomData<E>);

impl Http {
    /// Adds routes to the entities of the type `E`. The one parameter of `path` is the key.
    ///
    /// A `POST` with an `Idempotency-Key` takes effect once. Its answer is stored with its commit and
    /// returned to each repeat, and a different request with the same key gets 422.
    ///
    /// # Panics
    /// Panics if the path has not exactly one parameter.
    ///
    /// # Examples
    /// ```
    /// # use mobula_actors::Reply;
    /// # use mobula_serve::{Failure, Http};
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// enum CardMsg {
    ///     Pay(u64, Reply<Result<u64, Failure>>),
    ///     Balance(Reply<u64>),
    /// }
    /// # mobula_actors::protocol!(CardMsg = "bank.card/1");
    ///
    /// fn routes<Card: mobula_durable::Entity<Msg = CardMsg>>(node: &mobula_node::Node) -> Http {
    ///     Http::new().entity::<Card>(node, "/cards/{card}", |card| {
    ///         card.get("", |(), reply| CardMsg::Balance(reply))
    ///             .try_post("/payments", CardMsg::Pay)
    ///             .events("/events", Some)
    ///     })
    /// }
    /// ```
    #[track_caller]
    pub fn entity<E: Entity>(
        self,
        node: &Node,
        path: &str,
        routes: impl FnOnce(EntityRoutes<E>) -> EntityRoutes<E>,
    ) -> Self {
        routes(MessageRoutes::new(Prefix::new(self, node, path, E::KIND))).prefix.http
    }
}

impl<E: Entity> Target for Entities<E> {
    type Msg = E::Msg;

    async fn call<T: Wire>(
        request: KeyRequest,
        only_reads: bool,
        message: impl FnOnce(Reply<T>) -> E::Msg + Send,
    ) -> Result<T, HttpError> {
        let entity = EntityRef::<E>::new(&request.node, &request.key).timeout(request.timeout);
        if only_reads {
            return entity.query(message).await.map_err(response_for);
        }
        match request.idempotency_key()? {
            Some(key) => entity.call_once(key, message).await.map_err(response_for),
            None => entity.call(message).await.map_err(response_for),
        }
    }
}
