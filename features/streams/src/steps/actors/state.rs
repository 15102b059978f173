//! Decodes and encodes the state of an actor.

use crate::actor::StreamActor;
use crate::error::catch_panic;
use crate::limits::STATE_BYTES_MAX;
use crate::steps::table::State;

/// Returns the actor of a key, which is created or decoded first if necessary.
#[inline]
pub(super) fn live_actor<'a, A: StreamActor>(
    state: &'a mut State<A>,
    key: &str,
) -> Result<&'a mut A, String> {
    // The second pass always returns. The loop spares an unreachable branch after the assignment.
    loop {
        *state = State::Live(match state {
            State::Live(actor) => return Ok(actor),
            State::New => A::default(),
            State::Stored(bytes) => decode(bytes, key)?,
        });
    }
}

pub(super) fn encode<A: StreamActor>(actor: &A, bytes: &mut Vec<u8>) -> Result<(), String> {
    catch_panic(|| rmp_serde::encode::write_named(bytes, actor))?.map_err(|error| error.to_string())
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
