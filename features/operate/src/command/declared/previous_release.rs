//! Shares a declared service with nodes of release 0.4.0. They have no roles, and leave it to the oldest node.

use mobula_actors::id::NodeId;
use mobula_node::roles::Role;
use mobula_node::{Node, extension};

use super::reconciler::{DeclarationDuty, ask};

/// Returns whether the oldest of the `declarers` is of 0.4.0, and therefore in charge. The holder of the role then records
/// what that node has applied. Returns `None` if it does not answer.
pub(super) async fn follow_oldest(
    node: &Node,
    declarers: &[NodeId],
    role: &Role<DeclarationDuty>,
) -> Option<bool> {
    let oldest = *declarers.first()?;
    if !extension::is_of_previous_release(node, oldest) {
        return Some(false);
    }
    let (_, applied) = ask(node, oldest, role.name()).await?;
    if role.is_held() && role.read(|recorded| *recorded != applied)? {
        role.change(|recorded| *recorded = applied).ok()?;
    }
    Some(true)
}
