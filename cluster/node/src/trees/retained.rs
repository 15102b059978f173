//! The checkpoints of children that a tree has lost without being asked to remove them.
//!
//! Invariant **RZ-1**: when a deploy removes a child or changes its kind, the council keeps its newest
//! checkpoint for [`RETENTION`], unless somebody deletes it. A child that returns with the same id and kind
//! starts from that checkpoint.
//!
//! The next root may find any prefix of a council's writes. A checkpoint is therefore retained before
//! the records of its child are erased, and released only after the child has been recorded again.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::future::join_all;
use mobula_actors::id::NodeId;
use mobula_decisions::council::{Charter, Input};
use serde::{Deserialize, Serialize};

use crate::Node;
use crate::trees::Trees;
use crate::trees::councils::CouncilId;
use crate::trees::handle::ClusterTreeError;
use crate::trees::protocol::TreeMsg;
use crate::trees::records::{encoded, state_of};
use crate::trees::stored_spec::StoredChild;

/// How long a tree on the cluster keeps the checkpoint of a child that a deploy has removed.
pub const RETENTION: Duration = Duration::from_hours(7 * 24);

/// The prefix of the keys of retained checkpoints.
pub(super) const RETAINED: &str = "retained/";

/// The checkpoint of a child that a deploy has removed from a tree on the cluster, or of an actor that has ended at
/// the limit of restarts that its program has stated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RetainedState {
    /// The name of the tree.
    pub tree: String,
    /// The id of the child.
    pub child: String,
    /// The kind that the child had.
    pub kind: String,
    /// The size of the checkpoint.
    pub bytes: usize,
    /// The time until it is deleted.
    pub time_left: Duration,
}

/// What stands before a retained checkpoint in its fact.
#[derive(Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) child: String,
    pub(super) kind: String,
    /// By the clock of the root that has removed the child.
    expires: SystemTime,
}

impl Node {
    /// Lists the checkpoints that the trees on the cluster keep for a rollback, and the checkpoints of actors that
    /// have used up their restarts, by tree and child.
    /// [`ClusterTree::delete_retained`](crate::ClusterTree::delete_retained) deletes one before its time.
    ///
    /// # Errors
    /// Fails if a node does not answer, or if this node lacks the right `members`.
    ///
    /// # Examples
    /// ```
    /// # async fn show(node: mobula_node::Node) -> Result<(), mobula_node::ClusterTreeError> {
    /// for state in node.retained_states().await? {
    ///     println!("{} of {} is kept for {:?}", state.child, state.tree, state.time_left);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn retained_states(&self) -> Result<Vec<RetainedState>, ClusterTreeError> {
        let trees = &self.cluster().ok_or(ClusterTreeError::NoCluster)?.trees;
        let others = trees.peers.everybody_but_visitors().await;
        let modules = others.into_iter().filter_map(|node| trees.peers.module(node));
        let answers = modules.map(async |module| module.call(TreeMsg::Retained).await);
        let mut all = trees.retained_here();
        for answer in join_all(answers).await {
            all.extend(answer?);
        }
        all.sort_unstable();
        Ok(all)
    }
}

impl Trees {
    /// Retains the checkpoint of a child that is about to be removed, if it has one.
    pub(super) fn retain(&self, id: &CouncilId, child: &StoredChild) {
        let Some(state) = self.councils.fact(id, &state_of(&child.id)) else { return };
        let (key, fact) = retained_fact(&child.id, &child.kind, state);
        // The limit of the council does not apply, since the checkpoint is there twice only for a moment.
        self.step_council(id, Input::Write(key, fact));
    }

    /// Returns the retained checkpoint of a child.
    pub(super) fn retained(&self, id: &CouncilId, child: &str, kind: &str) -> Option<Bytes> {
        split(&self.councils.fact(id, &key_of(child, kind))?).map(|(_, state)| state)
    }

    /// Removes the retained checkpoint of a child that has returned, and has been recorded.
    pub(super) fn release_retained(&self, id: &CouncilId, child: &str, kind: &str) {
        self.remove_facts(id, &[key_of(child, kind)]);
    }

    /// Removes the retained checkpoints of a child, of whatever kind it was.
    pub(super) fn delete_retained(&self, id: &CouncilId, child: &str) {
        self.remove_retained_if(id, |header| header.child == child);
    }

    /// Removes the checkpoints whose time is up from the trees whose roots are here.
    pub(super) fn expire_retained(&self, now: SystemTime) {
        for id in self.councils.ruled() {
            self.remove_retained_if(&id, |header| header.expires <= now);
        }
    }

    /// Lists what the trees whose roots are here have retained.
    pub(super) fn retained_here(&self) -> Vec<RetainedState> {
        let (now, mut all) = (SystemTime::now(), self.ended.list());
        for id in self.councils.ruled() {
            for (Header { child, kind, expires }, state) in self.all_retained(&id) {
                let (tree, bytes) = (id.name.clone(), state.len());
                let time_left = expires.duration_since(now).unwrap_or_default();
                all.push(RetainedState { tree, child, kind, bytes, time_left });
            }
        }
        all
    }

    fn remove_retained_if(&self, id: &CouncilId, is_removed: impl Fn(&Header) -> bool) {
        let headers = self.all_retained(id).into_iter().map(|(header, _)| header);
        let keys = headers.filter(is_removed).map(|header| key_of(&header.child, &header.kind));
        self.remove_facts(id, &Vec::from_iter(keys));
    }

    pub(super) fn all_retained(&self, id: &CouncilId) -> Vec<(Header, Bytes)> {
        let all =
            self.councils.read(id, |council| council.facts(RETAINED).flat_map(split).collect());
        all.unwrap_or_default()
    }
}

/// Returns the kinds of the children whose checkpoints these records retain.
pub(super) fn retained_kinds(charter: &Charter<NodeId>) -> impl Iterator<Item = String> {
    charter.facts(RETAINED).flat_map(split).map(|(header, _)| header.kind)
}

/// Returns the key and the fact under which a checkpoint is retained from now on.
pub(super) fn retained_fact(child: &str, kind: &str, state: Bytes) -> (String, Bytes) {
    let expires = SystemTime::now() + RETENTION;
    let header = Header { child: child.to_owned(), kind: kind.to_owned(), expires };
    (key_of(child, kind), [encoded(&header), state].concat().into())
}

/// The id of a child has no slash, so no two pairs have the same key.
fn key_of(child: &str, kind: &str) -> String {
    format!("{RETAINED}{child}/{kind}")
}

fn split(fact: &Bytes) -> Option<(Header, Bytes)> {
    let (header, state) = postcard::take_from_bytes(fact).ok()?;
    Some((header, fact.slice_ref(state)))
}

#[cfg(test)]
mod tests {
    use mobula_supervision::{Strategy, Supervisor};

    use super::*;
    use crate::testing::Cluster;

    /// RZ-1.
    #[tokio::test]
    async fn a_checkpoint_is_retained_until_its_time_is_up() {
        let node = Cluster::new().member().start().await.unwrap();
        let spec = Supervisor::spec(Strategy::OneForOne).named("shop").on_cluster();
        node.supervise(spec).await.unwrap();
        let trees = &node.cluster().unwrap().trees;
        let id = trees.councils.ruled().remove(0);
        let expires = SystemTime::now() + RETENTION;
        let header = Header { child: "fax".into(), kind: "till".into(), expires };
        let fact = [&encoded(&header)[..], b"state"].concat();
        trees.step_council(&id, Input::Write(key_of("fax", "till"), fact.into()));

        trees.expire_retained(expires - Duration::from_secs(1));
        assert_eq!(trees.retained(&id, "fax", "till").unwrap(), b"state"[..]);
        assert_eq!(trees.retained(&id, "fax", "register"), None);
        trees.expire_retained(expires);
        assert_eq!(node.retained_states().await, Ok(Vec::new()));
    }
}
