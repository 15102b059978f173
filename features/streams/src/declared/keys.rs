//! Decodes the states of a declared stage.

use mobula_actors::Wire;

use crate::error::{Halt, Repair};
use crate::steps::table::State;

/// Returns the state of a key, which is created or decoded first if necessary.
#[inline]
pub(super) fn live<'a, S: Default + Wire>(
    state: &'a mut State<S>,
    kind: &str,
) -> Result<&'a mut S, Halt> {
    // The second pass always returns. The loop spares an unreachable branch after the assignment.
    loop {
        *state = State::Live(match state {
            State::Live(live) => return Ok(live),
            State::New => S::default(),
            State::Stored(bytes) => rmp_serde::from_slice(bytes).map_err(|why| Halt::Stuck {
                reason: format!("the stored state of {kind} does not fit its types: {why}"),
                repair: Some(Repair::ForgetKind(kind.to_owned())),
            })?,
        });
    }
}
