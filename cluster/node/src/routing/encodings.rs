//! Decides for each message whether it travels by position or with names.
//!
//! A message is first encoded by position. If its receiver has not proved that it has the same type, its
//! sender is asked to encode it again, with names.
//!
//! Invariant **EN-1**: a node gets a message by position only after it has confirmed the sender's
//! fingerprint, and it checks each such message against the type of the receiving actor.

use mobula_actors::Why;
use mobula_actors::carrier::ExportedActor;
use mobula_actors::wire::{Outgoing, Reading};
use mobula_net::{Lane, Link};

use crate::routing::Routing;
use crate::routing::credit::SendWindow;
use crate::routing::frames::NAMED;
use crate::routing::shape_exchange::Introduced;

impl Routing {
    /// Returns the target of the frame for a message.
    #[cold]
    pub(super) fn prepare(
        &self,
        link: &Link,
        lane: Lane,
        outgoing: &mut Outgoing,
        window: Option<&SendWindow>,
    ) -> Result<u64, Why> {
        let Introduced { number, is_proved } =
            self.introduce(link, lane, outgoing.schema, window)?;
        outgoing.needs_names = false;
        if outgoing.is_named {
            outgoing.needs_names = !is_proved;
            return Ok(number | NAMED);
        }
        // A value without a protocol was encoded by a caller who answers for its type.
        if is_proved || outgoing.schema.is_none() {
            Ok(number)
        } else {
            Err(outgoing.ask_for_names())
        }
    }

    /// Returns how an actor of this node reads a message that was encoded here.
    pub(super) fn reading_here(
        &self,
        outgoing: &mut Outgoing,
        actor: &dyn ExportedActor,
    ) -> Result<Reading, Why> {
        let Some(schema) = outgoing.schema else {
            return Ok(if outgoing.is_named { Reading::Named } else { Reading::Positional });
        };
        let theirs = actor.schema();
        if schema.name() != theirs.name() {
            return Err(Why::Incompatible(other_protocol(schema.name(), theirs.name())));
        }
        let is_same = schema.message() == theirs.message()
            && self.shapes.own(schema, &self.peers.system).analysis.fingerprint.is_some();
        outgoing.needs_names = !is_same;
        match (outgoing.is_named, is_same) {
            (true, _) => Ok(Reading::with_names(is_same)),
            (false, true) => Ok(Reading::Positional),
            (false, false) => Err(outgoing.ask_for_names()),
        }
    }
}

pub(super) fn other_protocol(sent: &str, taken: &str) -> String {
    format!("the message belongs to {}, but its receiver uses {taken}", sent.escape_debug())
}
