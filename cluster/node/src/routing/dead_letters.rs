//! Reports the casts that are lost between two nodes. A call is no dead letter there, since its caller
//! learns that it was refused.

use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{DeadLetter, Why};
use mobula_net::Message;

use crate::routing::Routing;
use crate::routing::frames::{self, REFUSED, RefusedHead};

/// The longest text that is taken from another node's report.
const TEXT_BYTES_MAX: usize = 4 << 10;

impl Routing {
    /// Reports a cast from `from` that this node refuses, here and to its sender.
    #[cold]
    pub(crate) fn cast_refused(
        &self,
        from: NodeId,
        actor: ActorId,
        protocol: Option<&str>,
        why: &Why,
    ) {
        if self.cast_lost(actor, protocol, why) && from != self.peers.id {
            let head =
                RefusedHead { actor, protocol: protocol.map(str::to_owned), why: why.clone() };
            self.push_control(from, frames::bare(REFUSED, &head));
        }
    }

    /// Reports a cast that this node cannot deliver. Returns `false` for casts between parts of Mobula,
    /// which expect such losses.
    pub(crate) fn cast_lost(&self, actor: ActorId, protocol: Option<&str>, why: &Why) -> bool {
        let is_reported =
            actor.number != 0 && protocol.is_none_or(|name| !name.starts_with("mobula."));
        if is_reported {
            self.peers.engine.report_dead_letter(letter(actor, protocol, why.clone()));
        }
        is_reported
    }

    /// Handles the report that `by` has refused a cast of this node.
    pub(super) fn refused_there(&self, by: NodeId, message: &Message) -> Option<()> {
        let RefusedHead { actor, protocol, why } = frames::whole(message)?;
        if message.head.len() <= TEXT_BYTES_MAX {
            let mut letter = letter(actor, protocol.as_deref(), why);
            letter.refused_by = Some(by);
            self.peers.engine.report_dead_letter(letter);
        }
        Some(())
    }
}

fn letter(actor: ActorId, protocol: Option<&str>, why: Why) -> DeadLetter {
    let receiver =
        protocol.map_or_else(|| actor.to_string(), |name| name.escape_debug().to_string());
    DeadLetter::new(actor, receiver, why, 1)
}
