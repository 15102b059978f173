//! Shares the files of detached actors with nodes of release 0.4.0, which have no roles.
//!
//! A run on such a node fills the blob stores of other nodes itself, and can read from any node. For the other
//! direction, those nodes get the files whenever they change, and when their holder is drained.

use futures::future::join_all;
use mobula_node::{WeakNode, extension};

use super::address::Address;
use super::blob_store::{Contents, EntryGuard};
use super::copies::fill;
use super::kind::keeps_actors;
use super::lasting_files::roles_of;
use crate::limits::COPIES;

/// Copies the files of an actor to some nodes of 0.4.0, if there are any.
pub(super) async fn share(weak: &WeakNode, contents: &Contents) {
    let Some(node) = weak.upgrade() else { return };
    let mut members = node.members();
    members.retain(|member| {
        keeps_actors(member)
            && member.is_available()
            && extension::is_of_previous_release(&node, member.node)
    });
    drop(node);
    for filled in
        join_all(members.iter().take(COPIES).map(|member| fill(weak, member.node, contents))).await
    {
        if let Err(error) = filled {
            tracing::debug!(target: "mobula::tasks", %error, "a node of 0.4.0 keeps no copy of an actor's files");
        }
    }
}

/// Copies the files of all detached actors whose roles this node holds.
pub(super) async fn share_all(node: &WeakNode) {
    let roles = roles_of(node).map(|roles| roles.all()).unwrap_or_default();
    let all = Vec::from_iter(
        roles.iter().filter(|role| role.is_held()).filter_map(|role| role.read(Contents::clone)),
    );
    join_all(all.iter().map(|contents| share(node, contents))).await;
}

/// Keeps the files that a run on a node of 0.4.0 has sent, until their actor has ended.
pub(super) async fn keep(entry: EntryGuard, address: Address, node: WeakNode) {
    address.until_ended(&node).await;
    drop(entry);
}
