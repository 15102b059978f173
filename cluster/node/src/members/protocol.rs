//! The messages that nodes exchange about members.

use std::sync::Arc;

use mobula_actors::id::NodeId;
use mobula_actors::{Reply, protocol};
use serde::{Deserialize, Serialize};

use crate::access::authority::Violation;
use crate::members::joining::JoinState;
use crate::members::member::Member;
use crate::members::peers::Peers;
use crate::members::retirement::Fate;
use crate::members::samples::Sample;
use crate::protocol::NodeProtocol;

#[derive(Serialize, Deserialize)]
pub(crate) enum MemberMsg {
    /// Requests the members in the view of the receiver.
    List { reply: Reply<Vec<Member>> },
    /// Checks that the receiver answers.
    Ping { reply: Reply<()> },
    /// Requests the records of the receiver's section.
    Section { reply: Reply<Vec<Sample>> },
    /// Prevents the receiver from closing the connection as idle.
    KeepAlive,
    /// Asks how far the receiver is with joining.
    JoinState(Reply<JoinState>),
    /// Says what the sender knows of these members, and asks what the receiver does.
    Fates { fates: Vec<(NodeId, Fate)>, reply: Reply<Vec<Fate>> },
    /// Retires the dead members that have this name.
    Retire { name: String, reply: Reply<Vec<NodeId>> },
}

protocol!(MemberMsg = "mobula.members/1", cold);

impl NodeProtocol for MemberMsg {
    type Module = Peers;

    fn check(&self, _: NodeId, _: &Peers) -> Result<(), Violation> {
        Ok(())
    }

    async fn handle(self, from: NodeId, peers: Arc<Peers>) {
        match self {
            Self::List { reply } => reply.send(peers.membership.members()),
            Self::Ping { reply } => reply.send(()),
            Self::Section { reply } => reply.send(peers.membership.section()),
            Self::KeepAlive => {}
            Self::JoinState(reply) => reply.send(peers.join_state()),
            Self::Fates { fates, reply } => {
                // Scripts and commands need the right to `Retire`.
                let is_trusted = !peers.membership.is_visitor(from);
                let learn = |(node, fate)| {
                    peers.learn_fate(node, if is_trusted { fate } else { Fate::Open })
                };
                reply.send(fates.into_iter().map(learn).collect());
            }
            Self::Retire { name, reply } => reply.send(peers.retire_named(&name)),
        }
    }
}
