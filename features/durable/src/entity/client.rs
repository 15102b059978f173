//! Requests to an entity that can be repeated safely, and its events.

use std::fmt;
use std::time::Duration;

use mobula_actors::{ActorRef, CallError, Lost, Reply, Wire, interchange};
use mobula_keyed::sharding;
use mobula_node::Node;
use serde_bytes::ByteBuf;

use super::Entity;
use super::events::{EventId, Events};
use super::input::{EntityError, Input, Request};
use crate::IdempotencyKey;
use crate::limits::REQUEST_TIMEOUT;
use crate::request::{self, Repeat};
use crate::runtime::label;

/// A handle of one entity, for requests with an idempotency key and for following its events.
///
/// Unlike with [`DurableNode::entity`](crate::DurableNode::entity), messages and answers travel with the names
/// of their fields, so both may gain fields during a deploy. They have at most 512 KiB, and a message has one
/// [`Reply`] and no references. If the future of a request is dropped, the request may still take effect.
///
/// # Examples
/// ```
/// # use mobula_actors::Reply;
/// use mobula_durable::{Entity, EntityError, EntityRef};
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # enum CardMsg { Pay(u64, Reply<bool>) }
/// # mobula_actors::protocol!(CardMsg = "bank.card/1");
///
/// async fn pay<Card: Entity<Msg = CardMsg>>(node: &mobula_node::Node) -> Result<bool, EntityError> {
///     // However often this runs, the card pays once, and the answer is the same.
///     EntityRef::<Card>::new(node, "anna").call_once("order-7", |reply| CardMsg::Pay(500, reply)).await
/// }
/// ```
pub struct EntityRef<E: Entity> {
    pub(crate) inputs: ActorRef<Input<E::Msg>>,
    timeout: Duration,
}

impl<E: Entity> EntityRef<E> {
    /// Returns the handle of the entity with this key. The node need not host it.
    ///
    /// # Panics
    /// Panics if the node was created by [`Node::local`].
    #[must_use]
    #[track_caller]
    pub fn new(node: &Node, key: impl AsRef<str>) -> Self {
        let inputs =
            sharding::reference::<_, Input<E::Msg>>(node, &label(E::KIND), key.as_ref(), None);
        Self { inputs, timeout: REQUEST_TIMEOUT }
    }

    /// Sets the time for a call with all its repeats (default 30 s).
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sends a message that takes effect once, however often it is sent with this key. The answer is stored
    /// in the same commit and returned to every repeat, for [`Entity::KEEP_ANSWERS`]. While nodes fail, this
    /// repeats the request by itself.
    ///
    /// # Errors
    /// Returns [`EntityError`]. It is always safe to try again with the same key.
    pub async fn call_once<T: Wire>(
        &self,
        key: impl Into<IdempotencyKey>,
        message: impl FnOnce(Reply<T>) -> E::Msg,
    ) -> Result<T, EntityError> {
        self.ask(Request::new(message, Some(key.into()))?, Repeat::Always).await
    }

    /// Sends a message without a key. It is repeated only if it has certainly not been handled.
    ///
    /// # Errors
    /// Returns [`EntityError`]. After [`CallError::Unknown`], the message may have taken effect.
    pub async fn call<T: Wire>(
        &self,
        message: impl FnOnce(Reply<T>) -> E::Msg,
    ) -> Result<T, EntityError> {
        self.ask(Request::new(message, None)?, Repeat::IfRejected).await
    }

    /// Sends a message that changes nothing, and repeats it while nodes fail.
    ///
    /// # Errors
    /// Returns [`EntityError`].
    pub async fn query<T: Wire>(
        &self,
        message: impl FnOnce(Reply<T>) -> E::Msg,
    ) -> Result<T, EntityError> {
        self.ask(Request::new(message, None)?, Repeat::Always).await
    }

    /// Returns the next stored events after a place, and waits up to 10 s for some. For `None`, it returns
    /// no events and the present place. To follow the entity, call this again with [`Events::next`].
    ///
    /// # Errors
    /// Fails if no host answers within 30 s, or if an event cannot be read.
    pub async fn events(&self, after: Option<EventId>) -> Result<Events<E::Event>, EntityError> {
        let page = request::call(&self.inputs, |reply| Input::Events(after, reply)).await?;
        let page = page.map_err(EntityError::Invalid)?;
        page.decode().map_err(|error| EntityError::Invalid(format!("an event is {error}")))
    }

    /// Sends the request of a step, whose answer stays until the workflow releases it.
    pub(crate) async fn ask_for_step<T: Wire>(&self, request: Request) -> Result<T, EntityError> {
        self.ask(request.of_step(), Repeat::Always).await
    }

    async fn ask<T: Wire>(&self, request: Request, repeat: Repeat) -> Result<T, EntityError> {
        let input = |reply| Input::Request(request.clone(), reply);
        read_answer(&request::call_within(&self.inputs, self.timeout, repeat, input).await??)
    }
}

pub(crate) fn read_answer<T: Wire>(answer: &ByteBuf) -> Result<T, EntityError> {
    interchange::read(answer).map_err(|why| CallError::Unknown(Lost::Undecodable(why)).into())
}

impl<E: Entity> Clone for EntityRef<E> {
    fn clone(&self) -> Self {
        Self { inputs: self.inputs.clone(), timeout: self.timeout }
    }
}

impl<E: Entity> fmt::Debug for EntityRef<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EntityRef({})", E::KIND)
    }
}
