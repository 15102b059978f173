//! What the host of an entity receives, and how a request can fail.

use mobula_actors::wire::detached;
use mobula_actors::{Protocol, Reply, Wire};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::events::{EventId, Page};
pub(crate) use crate::EntityError;
use crate::IdempotencyKey;
use crate::codec::encode;
use mobula_keyed::answers::RequestId;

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
