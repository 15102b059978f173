//! Decodes and encodes the state of an actor.

use super::undo::CallNumber;
use super::unknown::UnknownFields;
use crate::actor::StreamActor;
use crate::limits::STATE_BYTES_MAX;
use crate::steps::table::{State, encode};
use crate::time::Millis;
use crate::windows::having_missed;

/// An actor, with what it takes to build it again after a failed call.
pub(super) struct Live<A> {
    pub(super) actor: A,
    /// How it was last encoded, which is empty if it is new, and the time of the key's last event if that was
    /// by earlier code.
    snapshot: (Vec<u8>, Millis),
    /// Its latest call since then.
    pub(super) last_call: Option<CallNumber>,
    pub(super) unknown: Option<Box<UnknownFields>>,
}

impl<A: StreamActor> Live<A> {
    pub(super) fn new() -> Self {
        Self { actor: A::default(), snapshot: (Vec::new(), 0), last_call: None, unknown: None }
    }

    /// Returns the actor of a key, which is created or decoded first if necessary.
    #[inline]
    pub(super) fn of<'a>(
        state: &'a mut State<Self>,
        key: &str,
        last_event: Millis,
    ) -> Result<&'a mut Self, String> {
        // The second pass always returns. The loop spares an unreachable branch after the assignment.
        loop {
            *state = State::Live(match state {
                State::Live(live) => return Ok(live),
                State::New => Self::new(),
                State::Stored(bytes) => {
                    let actor = having_missed(last_event, || decode(bytes, key))?;
                    let unknown = UnknownFields::of(bytes, &actor);
                    let snapshot = (std::mem::take(bytes).into(), last_event);
                    Self { actor, snapshot, last_call: None, unknown }
                }
            });
        }
    }

    /// Returns the actor as it was before the calls that are logged.
    pub(super) fn as_of_snapshot(&self, key: &str) -> Result<A, String> {
        match &self.snapshot {
            (bytes, _) if bytes.is_empty() => Ok(A::default()),
            (bytes, last_event) => having_missed(*last_event, || decode(bytes, key)),
        }
    }

    /// Encodes the actor, after which its logged calls are no longer needed.
    pub(super) fn take_snapshot(&mut self) -> Result<(), String> {
        self.save(&mut Vec::new())
    }

    /// Fills an empty buffer with the state for a checkpoint, in a stage that logs no calls.
    pub(super) fn save_without_snapshot(&mut self, bytes: &mut Vec<u8>) -> Result<(), String> {
        encode(&self.actor, bytes)?;
        self.snapshot.0 = Vec::new();
        self.unknown.as_ref().map_or(Ok(()), |unknown| unknown.add_to(bytes))
    }

    /// Does the same in a stage that logs its calls, where each checkpoint is also a snapshot.
    pub(super) fn save(&mut self, bytes: &mut Vec<u8>) -> Result<(), String> {
        encode(&self.actor, bytes)?;
        self.snapshot.0.clone_from(bytes);
        self.last_call = None;
        self.unknown.as_ref().map_or(Ok(()), |unknown| unknown.add_to(bytes))
    }
}

/// Returns a state as a checkpoint would have it, or why no checkpoint can.
pub(super) fn stored<A: StreamActor>(actor: &A) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    encode(actor, &mut bytes)?;
    match bytes.len() {
        0..=STATE_BYTES_MAX => Ok(bytes),
        size => Err(format!("it would have {size} bytes, and the limit is {STATE_BYTES_MAX}")),
    }
}

pub(super) fn decode<A: StreamActor>(bytes: &[u8], key: &str) -> Result<A, String> {
    rmp_serde::from_slice(bytes).map_err(|why| {
        let remedy = "give new fields `#[serde(default)]`, and deploy again";
        format!("the stored state of {} {key:?} does not fit its type: {why}: {remedy}", A::KIND)
    })
}
