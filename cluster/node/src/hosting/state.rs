//! The state of an actor on this node, for `mobula inspect`. Internal: no promise of stability.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mobula_actors::wire::stored;
use mobula_actors::{CheckpointError, Control, Payload};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

/// How long an actor may take to finish its current message.
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);
/// Larger states are not sent, since nobody would read them in a terminal.
const SHOWN_BYTES_MAX: usize = 512 << 10;

/// What can be seen of the state of an actor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ActorState {
    /// What a checkpoint would have now.
    Present(Payload),
    /// Its latest checkpoint, because it sleeps or is busy.
    Stored(Payload),
    /// Nothing, for this reason.
    Unavailable(String),
}

impl ActorState {
    /// Asks a running actor, and falls back on its latest checkpoint.
    pub async fn of(actor: Option<Arc<dyn Control>>, checkpoint: Option<Bytes>) -> Self {
        let (sender, state) = oneshot::channel();
        match actor {
            Some(actor) => actor.show_state(Box::new(move |state| drop(sender.send(state)))),
            None => drop(sender),
        }
        let why = match (tokio::time::timeout(BUSY_TIMEOUT, state).await, checkpoint) {
            (Ok(Ok(Ok(state))), _) => return Self::if_readable(state, Self::Present),
            (Ok(Ok(Err(CheckpointError::NoState))), _) => "it saves no state".into(),
            (Ok(Ok(Err(error))), _) => error.to_string(),
            (_, Some(checkpoint)) => return Self::if_readable(checkpoint, Self::Stored),
            (Ok(Err(_)), None) => "it is not running, and no checkpoint is at hand".into(),
            (Err(_), None) => "it is busy with a message".into(),
        };
        Self::Unavailable(why)
    }

    /// Returns the state in a form that can be printed.
    #[must_use]
    pub fn readable(&self) -> Option<impl Serialize> {
        let (Self::Present(state) | Self::Stored(state)) = self else { return None };
        stored::readable(&state.0)
    }

    /// Other formats stay on their node: Python's is a pickle, which needs the right `code`.
    fn if_readable(state: Bytes, variant: fn(Payload) -> Self) -> Self {
        let bytes = state.len();
        if stored::names(&state).is_none() {
            Self::Unavailable(format!(
                "its {bytes} bytes are in a format that only the actor knows"
            ))
        } else if bytes > SHOWN_BYTES_MAX {
            Self::Unavailable(format!("it has {bytes} bytes, and {SHOWN_BYTES_MAX} can be shown"))
        } else {
            variant(Payload(state))
        }
    }
}
