//! The messages between a node that watches actors and the nodes where they run.

use std::sync::Arc;

use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::{Down, Exit, protocol};
use serde::{Deserialize, Serialize};

use crate::access::authority::{Violation, speaks_for};
use crate::access::rights;
use crate::monitors::Monitors;
use crate::protocol::NodeProtocol;
use mobula_net::Verb;

#[derive(Serialize, Deserialize)]
pub(crate) enum MonitorMsg {
    /// Requests a notice to `watcher` when the current run of an actor ends.
    Watch { actor: ActorId, watcher: NodeId, number: u64 },
    /// `watcher` has received the end, or no longer needs it.
    Unwatch { watcher: NodeId, number: u64 },
    /// A watched run has ended.
    Fired { by: NodeId, number: u64, down: Down },
    /// The sender does not have the actor that is to be watched.
    Absent { number: u64 },
}

protocol!(MonitorMsg = "mobula.monitors/1", cold);

impl NodeProtocol for MonitorMsg {
    type Module = Monitors;

    fn check(&self, from: NodeId, monitors: &Monitors) -> Result<(), Violation> {
        match self {
            Self::Watch { watcher, .. } | Self::Unwatch { watcher, .. } => {
                speaks_for(from, *watcher)
            }
            Self::Fired { by, number, .. } => {
                speaks_for(from, *by)?;
                monitors.outgoing.is_asked(from, *number)
            }
            Self::Absent { number } => monitors.outgoing.is_asked(from, *number),
        }
    }

    async fn handle(self, from: NodeId, monitors: Arc<Monitors>) {
        match self {
            // The refusal is reported as the end of the watched run.
            Self::Watch { actor, number, .. } if !monitors.peers.grants(from, Verb::Watch) => {
                let exit = Exit::Denied(rights::denied(Verb::Watch).to_string());
                monitors.tell_not_watched(from, actor, number, exit);
            }
            Self::Watch { actor, watcher, number } => monitors.watch_for(actor, watcher, number),
            Self::Unwatch { watcher, number } => monitors.incoming.forget(watcher, number),
            Self::Fired { by, number, down } => monitors.watch_fired(by, number, down),
            Self::Absent { number } => monitors.watch_denied(number),
        }
    }
}
