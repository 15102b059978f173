//! The messages between nodes that register names and nodes that store them.

use std::sync::Arc;

use mobula_actors::id::NodeId;
use mobula_actors::{Reply, protocol};
use serde::{Deserialize, Serialize};

use crate::access::authority::{Violation, speaks_for};
use crate::names::NameEnd;
use crate::names::directory::{Entry, Refusal, Stamp};
use crate::names::state::Names;
use crate::protocol::NodeProtocol;

#[derive(Serialize, Deserialize)]
pub(crate) enum NameMsg {
    /// Claims a name that the receiving node stores for a new registration.
    Claim { entry: Entry, granted: Reply<Result<(), Refusal>> },
    /// Asks which actor has this name.
    Find { name: String, found: Reply<Result<Option<Entry>, Refusal>> },
    /// Removes names, and then enters names that were granted elsewhere.
    Update {
        enter: Vec<Entry>,
        leave: Vec<(String, Stamp)>,
        refused: Reply<Vec<(String, Refusal)>>,
    },
    /// Notifies the receiving node that its registration was replaced by an older one.
    Lost { name: String, lost: Stamp, winner: Stamp, known: Reply<()> },
}

protocol!(NameMsg = "mobula.names/1", cold);

impl NodeProtocol for NameMsg {
    type Module = Names;

    fn check(&self, from: NodeId, names: &Names) -> Result<(), Violation> {
        match self {
            Self::Claim { entry, .. } => speaks_for(from, entry.stamp.by),
            Self::Update { enter, leave, .. } => {
                let entered = enter.iter().map(|entry| entry.stamp);
                let mut stamps = entered.chain(leave.iter().map(|(_, stamp)| *stamp));
                stamps.try_for_each(|stamp| speaks_for(from, stamp.by))
            }
            Self::Lost { lost, .. } => speaks_for(names.peers.id, lost.by),
            Self::Find { .. } => Ok(()),
        }
    }

    async fn handle(self, from: NodeId, names: Arc<Names>) {
        match self {
            Self::Claim { entry, granted } => granted.send(names.enter_name(entry, true)),
            Self::Find { name, found } => found.send(names.find_name(&name)),
            Self::Update { enter, leave, refused } => {
                if let Some(those) = names.names_changed(enter, leave) {
                    refused.send(those);
                }
            }
            Self::Lost { name, lost, winner, known } => {
                if names.keeps(from, &name) {
                    names.registrar.end(&name, lost, NameEnd::Lost(winner.by));
                }
                known.send(());
            }
        }
    }
}
