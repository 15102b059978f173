//! What the host of an entity receives, and how a request can fail.

use mobula_actors::wire::detached;
use mobula_actors::{CallError, Protocol, Reply, Wire};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use thiserror::Error;

use super::events::{EventId, Page};
use crate::codec::encode;
use crate::idempotency::{IdempotencyKey, RequestId};

/// A failed request through an [`EntityRef`](crate::EntityRef).
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EntityError {
    /// The handler has returned this fault, or has panicked. Nothing is stored, not even the key.
    #[error("the handler failed, and nothing is stored: {0}")]
    Failed(String),
    /// The entity has handled another request with this idempotency key.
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

/// The index of [`Input::Message`].
pub(crate) const MESSAGE_VARIANT: u8 = 0;

#[derive(Serialize, Deserialize)]
pub(crate) enum Input<M> {
    Message(M),
    /// Encoded messages with their offsets in a feed.
    Feed {
        feed: String,
        items: Vec<(u64, ByteBuf)>,
        reply: Reply<Result<(), (u64, String)>>,
    },
    Erase(Reply<()>),
    Request(Request, Reply<Result<ByteBuf, EntityError>>),
    Events(Option<EventId>, Reply<Result<Page, String>>),
}

impl<M: Protocol> Protocol for Input<M> {
    const NAME: &'static str = M::NAME;
    const IS_COLD: bool = M::IS_COLD;
    const LISTED_AS: Option<&'static str> =
        if M::LISTED_AS.is_some() { M::LISTED_AS } else { Some("mobula.entity/1") };
}

/// An encoded message whose answer is encoded too, so that it can be stored.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) message: ByteBuf,
    pub(crate) id: Option<RequestId>,
    /// It comes from the step of a workflow, which says when its answer may expire.
    #[serde(default)]
    pub(super) is_of_step: bool,
}

impl Request {
    pub(crate) fn new<M: Wire, T: Wire>(
        message: impl FnOnce(Reply<T>) -> M,
        key: Option<IdempotencyKey>,
    ) -> Result<Self, EntityError> {
        let message = detached::request(message, encode);
        let message = message.map_err(|error| EntityError::Invalid(error.to_string()))?;
        let id = key.map(|key| key.identify(&message)).transpose().map_err(EntityError::Invalid)?;
        Ok(Self { message, id, is_of_step: false })
    }

    pub(crate) fn of_step(self) -> Self {
        Self { is_of_step: true, ..self }
    }
}
