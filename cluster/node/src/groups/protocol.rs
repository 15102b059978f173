//! The messages that nodes exchange about the members of groups, and send to them.

use std::sync::Arc;

use mobula_actors::id::NodeId;
use mobula_actors::{Reply, protocol};
use serde::{Deserialize, Serialize};

use crate::access::authority::{Violation, speaks_for};
use crate::groups::exchange::GroupMessage;
use crate::groups::exchange::Groups;
use crate::groups::roster::{Cursor, News};
use crate::protocol::NodeProtocol;

#[derive(Serialize, Deserialize)]
pub(crate) enum GroupMsg {
    /// Members have joined or left groups on the node `by`.
    Changed { by: NodeId },
    /// Requests the members that have joined and left since `cursor`.
    Since { cursor: Cursor, news: Reply<News> },
    /// A message to the members of a group.
    Spread(Box<GroupMessage>),
    /// Registers the sender as a user of a group in a large cluster, and requests the other users.
    Uses { group: String, has_members: bool, users: Reply<Option<Vec<NodeId>>> },
    /// From now on, sender and receiver notify each other of changes.
    Subscribe { done: Reply<()> },
}

protocol!(GroupMsg = "mobula.groups/1");

impl NodeProtocol for GroupMsg {
    type Module = Groups;

    fn check(&self, from: NodeId, _: &Groups) -> Result<(), Violation> {
        match self {
            Self::Changed { by } => speaks_for(from, *by),
            // A message may be forwarded by nodes other than its origin.
            Self::Since { .. } | Self::Spread(_) => Ok(()),
            Self::Uses { .. } | Self::Subscribe { .. } => Ok(()),
        }
    }

    async fn handle(self, from: NodeId, groups: Arc<Groups>) {
        match self {
            Self::Changed { by } => groups.hear_groups(by),
            Self::Since { cursor, news } => news.send(groups.groups_since(cursor)),
            Self::Spread(message) => groups.group_message_received(*message),
            Self::Uses { group, has_members, users } => {
                users.send(groups.enter_user(group, from, has_members))
            }
            Self::Subscribe { done } => {
                groups.add_partner(from);
                done.send(());
            }
        }
    }
}
