//! The messages that nodes exchange about objects.

use std::sync::Arc;

use mobula_actors::id::NodeId;
use mobula_actors::{Reply, SpawnBoxed, protocol};
use serde::{Deserialize, Serialize};

use crate::access::authority::{Violation, speaks_for};
use crate::objects::Objects;
use crate::objects::broadcast::sources::Source;
use crate::objects::pulls::{Begun, Order, Refusal};
use crate::objects::shared_memory::Ticket;
use crate::protocol::NodeProtocol;
use mobula_resources::store::{Address, HostId, ObjectId};

#[derive(Serialize, Deserialize)]
pub(crate) enum ObjectMsg {
    /// The references that the sender holds to objects of `owner`.
    Hold { owner: NodeId, objects: Vec<Holding> },
    /// Requests a copy of an object of the sender, to be kept for as long as the sender holds it here.
    Copy { object: Address, kept: Reply<Result<(), String>> },
    /// Requests an object.
    Pull { order: Order, begun: Reply<Result<Begun, Refusal>> },
    /// Cancels the rest of the transfer with this number.
    Stop { number: u64 },
    /// Requests access to the socket for nodes on the same host.
    Connect { host: HostId, ticket: Reply<Option<Ticket>> },
    /// Requests the other node on this host that is transferring the object there. If there is none, the
    /// sender of this message transfers it.
    Beside { object: ObjectId, host: HostId, puller: Reply<Option<NodeId>> },
    /// Asks the owner of a large object from which node to pull it. The answer waits until one is free.
    Source { object: ObjectId, source: Reply<Source> },
    /// Tells the owner that the sender's transfer has ended, and whether others can pull from it now. The
    /// answer waits until none of them needs to.
    Pulled { object: ObjectId, forwards: bool, unneeded: Reply<()> },
}

protocol!(ObjectMsg = "mobula.objects/1", cold);

/// One object, as held by another node.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Holding {
    pub(crate) number: u64,
    pub(crate) held: bool,
    /// References that the receiver sent, and that have arrived since the last report.
    pub(crate) came: u32,
}

/// Every message requires the right to objects (LE-3).
impl NodeProtocol for ObjectMsg {
    type Module = Objects;

    fn check(&self, from: NodeId, _: &Objects) -> Result<(), Violation> {
        match self {
            Self::Copy { object, .. } => speaks_for(from, object.id.owner),
            Self::Hold { .. }
            | Self::Pull { .. }
            | Self::Stop { .. }
            | Self::Connect { .. }
            | Self::Beside { .. }
            | Self::Source { .. }
            | Self::Pulled { .. } => Ok(()),
        }
    }

    async fn handle(self, from: NodeId, objects: Arc<Objects>) {
        let store = &objects.store;
        match self {
            Self::Hold { owner, objects: holdings } => {
                for Holding { number, held, came } in holdings {
                    let id = ObjectId { owner, number };
                    if held {
                        store.lease(id, from, came);
                    } else {
                        store.end_lease(id, from, came);
                        objects.broadcasts.released(id, from);
                    }
                }
            }
            Self::Copy { object, kept } => {
                let copy = store.keep_copy(object);
                objects.peers.system.runtime().spawn_boxed(async move {
                    kept.send(copy.get().await.map(drop).map_err(|why| why.to_string()));
                });
            }
            Self::Pull { order, begun } => objects.send_object(from, order, begun),
            Self::Stop { number } => objects.pulls.stop(from, number),
            Self::Connect { host, ticket } => {
                ticket.send(objects.shared_memory.issue_ticket(from, host));
            }
            Self::Beside { object, host, puller } => {
                puller.send(store.puller(object, host, from));
            }
            Self::Source { object, source } => objects.name_source(object, from, source),
            Self::Pulled { object, forwards, unneeded } => {
                objects.broadcasts.pulled(object, from, forwards, unneeded);
            }
        }
    }
}
