//! Calls that take effect once, however often they are sent.
//!
//! Such a call goes as a [`Request`] to a gateway of its own, with its message encoded. The key's
//! [runner](delivery) passes the message to the actor only if the key has no [answer](answers) for it yet.

pub mod answers;
mod delivery;
pub(crate) mod idempotency;
pub(crate) mod repeat;

use std::fmt;
use std::future::IntoFuture;
use std::marker::PhantomData;
use std::time::{Duration, Instant};

use mobula_actors::carrier::BoxFuture;
use mobula_actors::wire::{Schema, detached, stored};
use mobula_actors::{ActorRef, CallError, Engine, Lost, MethodCall, Protocol, Reply, Why, Wire};
use mobula_node::extension;
use mobula_node::keys::KeyCarrier;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use thiserror::Error;

use self::idempotency::{IdempotencyKey, RequestId};
use self::repeat::Repeat;
use crate::journal::KIND_PREFIX;
use crate::limits::CALL_ONCE_TIMEOUT;
use crate::sharding::Addressed;

/// Calls a keyed actor so that the message takes effect once, however often it is sent with this key.
///
/// The answer is stored together with the state, and every repeat gets it, for 24 hours
/// [by default](crate::KeyedOptions::keep_answers). While nodes fail, the call repeats itself. The methods of
/// `#[mobula::actor]` have [`CallOnce`] for this.
///
/// # Errors
/// Awaiting the call returns a [`CallOnceError`]. It is always safe to try again with the same key.
///
/// # Examples
/// ```
/// # use mobula_actors::{ActorRef, Reply};
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # enum CardMsg { Pay(u64, Reply<bool>) }
/// # mobula_actors::protocol!(CardMsg = "bank.card/1");
/// async fn pay(card: &ActorRef<CardMsg>) -> Result<bool, mobula_keyed::CallOnceError> {
///     mobula_keyed::call_once(card, "order-7", |reply| CardMsg::Pay(500, reply)).await
/// }
/// ```
pub fn call_once<M: Protocol, T: Wire>(
    actor: &ActorRef<M>,
    key: impl Into<IdempotencyKey>,
    message: impl FnOnce(Reply<T>) -> M,
) -> OnceCall<M, T> {
    let prepared = Prepared::new(actor, key.into(), message);
    OnceCall { prepared, timeout: CALL_ONCE_TIMEOUT, answer: PhantomData }
}

/// Adds [`call_once`] to the methods of a keyed actor: `cart.add("tea").call_once("order-7").await`.
pub trait CallOnce<M, T> {
    /// Returns the call, which takes effect once for this key. See [`call_once`].
    fn call_once(self, key: impl Into<IdempotencyKey>) -> OnceCall<M, T>;
}

/// A call from [`call_once`]. If it is dropped, it may still take effect.
#[must_use = "nothing is sent until it is awaited"]
pub struct OnceCall<M, T> {
    prepared: Result<Prepared<M>, CallOnceError>,
    timeout: Duration,
    answer: PhantomData<fn() -> T>,
}

/// A failed [`call_once`], or a failed request to an entity.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(rename = "EntityError")]
#[non_exhaustive]
pub enum CallOnceError {
    /// The handler has returned this fault, or has panicked. Nothing is stored, not even the key.
    #[error("the handler failed, and nothing is stored: {0}")]
    Failed(String),
    /// The actor has handled another request with this idempotency key.
    #[error(
        "the idempotency key was used for a different request, so this one has no effect: if it is a repeat, \
         compare it with the first"
    )]
    KeyReused,
    /// A key or a message is invalid, or an event cannot be read.
    #[error("{0}")]
    Invalid(String),
    /// No answer has arrived. The error says whether the request may have taken effect.
    #[error(transparent)]
    Call(#[from] CallError),
}

/// What the gateway for `call_once` receives. It has the name of `M`, and so needs the same rights.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Request<M> {
    id: RequestId,
    /// With names, and with a placeholder for its reply.
    message: ByteBuf,
    reply: Outcome,
    #[serde(skip)]
    protocol: PhantomData<fn() -> M>,
}

type Outcome = Reply<Result<ByteBuf, CallOnceError>>;

/// A request that waits in the inbox of its key.
pub(crate) struct Waiting<M> {
    pub(crate) request: Request<M>,
    pub(crate) deadline: Instant,
}

struct Prepared<M> {
    engine: Engine,
    gateway: ActorRef<Request<M>>,
    id: RequestId,
    message: ByteBuf,
}

impl<M: Protocol, T: Wire> CallOnce<M, T> for MethodCall<'_, M, T> {
    fn call_once(self, key: impl Into<IdempotencyKey>) -> OnceCall<M, T> {
        let (actor, message) = self.into_parts();
        call_once(actor, key, message)
    }
}

impl<M, T> OnceCall<M, T> {
    /// Sets the time for the call with all its repeats (default 30 s).
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }
}

impl<M: Protocol, T: Wire> IntoFuture for OnceCall<M, T> {
    type Output = Result<T, CallOnceError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Prepared { engine, gateway, id, message } = self.prepared?;
            let request = |reply| Request {
                id: id.clone(),
                message: message.clone(),
                reply,
                protocol: PhantomData,
            };
            let answer = repeat::call_within(&gateway, self.timeout, Repeat::Always, request);
            stored::read_value(&engine, &answer.await??)
                .map_err(|why| CallError::Unknown(Lost::Undecodable(why)).into())
        })
    }
}

impl<M: Protocol> Prepared<M> {
    fn new<T: Wire>(
        actor: &ActorRef<M>,
        key: IdempotencyKey,
        message: impl FnOnce(Reply<T>) -> M,
    ) -> Result<Self, CallOnceError> {
        let to = ActorRef::key_of(actor).filter(|(to, _)| to.label.starts_with(KIND_PREFIX));
        let (to, engine) = to.ok_or_else(|| {
            let why = "only a keyed actor stores answers: use `node.keyed(..)`, or `EntityRef` for an entity";
            CallOnceError::Invalid(why.into())
        })?;
        let stopped = || CallError::Rejected(Why::Stopped);
        let node = extension::node_of(&engine).ok_or_else(stopped)?;
        let schema = Schema::of::<Addressed<Request<M>>>();
        let carrier = KeyCarrier::new(&node, to, Some(schema)).ok_or_else(stopped)?;
        let gateway = ActorRef::to_key(&engine, to.clone(), carrier.for_call_once().into_route());
        let encode = |message: &M| stored::write_value(&engine, message, Vec::new());
        let message = detached::request(message, encode).map_err(CallOnceError::Invalid)?;
        let id = key.identify(&message).map_err(CallOnceError::Invalid)?;
        Ok(Self { engine, gateway, id, message: message.into() })
    }
}

impl<M: Protocol> Protocol for Request<M> {
    const NAME: &'static str = M::NAME;
    const IS_COLD: bool = true;
}

impl<M, T> fmt::Debug for OnceCall<M, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnceCall").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}
