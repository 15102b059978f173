//! Continues a tree on the node that its council has elected, with the children that are still running (RE-2).

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::id::ActorId;
use mobula_actors::{ExponentialBackoff, Restart};
use mobula_supervision::{PreviousChild, Tree};

use crate::placing::Placer;
use crate::trees::Trees;
use crate::trees::councils::CouncilId;
use crate::trees::orphans::previous_children;
use crate::trees::root::{SPEC, TreeRoot};
use crate::trees::stored_spec::StoredSpec;

/// The first pause between two attempts to take a tree over; it doubles after each attempt.
const RETRY_MIN: Duration = Duration::from_millis(200);
/// The longest pause between two attempts.
const RETRY_MAX: Duration = Duration::from_secs(30);

impl Placer {
    /// Continues a tree whose root has died or resigned. Failed attempts are repeated as long as this node is
    /// the elected root.
    pub(crate) async fn take_over(self: Arc<Self>, id: CouncilId, term: u64) {
        let (mut wait, mut inherited) = (RETRY_MIN, Vec::new());
        while self.trees.councils.ruled().contains(&id) {
            match self.succeed(&id, term, &mut inherited).await {
                Ok(tree) => {
                    self.trees.started.add(tree, &self.trees.peers.engine);
                    break;
                }
                Err(_)
                    if self
                        .trees
                        .councils
                        .tree_root(&id)
                        .is_some_and(|it| it.has_stepped_down()) =>
                {
                    break;
                }
                Err(why) => {
                    tracing::warn!(
                        target: "mobula::node", tree = id.name, why,
                        "a tree could not be taken over yet; this node tries again"
                    );
                }
            }
            tokio::time::sleep(wait).await;
            wait = ExponentialBackoff::new(RETRY_MIN, RETRY_MAX).pause_after(wait);
        }
        self.trees.routing.children.drop_inherited(inherited);
    }

    /// Starts the root of a tree whose root has died. `inherited` receives its children, to which
    /// messages wait until they run.
    async fn succeed(
        self: &Arc<Self>,
        id: &CouncilId,
        term: u64,
        inherited: &mut Vec<ActorId>,
    ) -> Result<Tree, String> {
        let trees = &self.trees;
        if trees.councils.ruled().iter().any(|other| other.name == id.name && other != id) {
            trees.end_duplicates();
            return Err("this node is the root of another tree of the same name".into());
        }
        let spec = trees.councils.fact(id, SPEC).ok_or("the council does not hold its spec")?;
        let mut spec = StoredSpec::decode(&spec)?;
        if let Some(declared) = trees.declarations.of(id) {
            let removed = spec.mend(trees, &declared);
            trees.store_spec(id, &spec, &removed);
        }
        let mut stored = spec.clone();
        trees.restore_added(id, &mut stored);
        let root = TreeRoot::new(spec, &stored, term);
        // The members stay until this root has asked what they declare.
        let members = trees.councils.read(id, |council| council.concerns()).unwrap_or_default();
        root.declarers.lock().extend(members.into_iter().map(|member| (member, BTreeSet::new())));
        trees.councils.set_root(id, root.clone());
        let recorded = trees.recorded_children(id, term, &stored, inherited);
        let found = trees.find_orphans_of(&id.name, &stored).await;
        let orphans = trees.end_outdated(&id.name, found, |it| trees.is_outdated(id, it)).await;
        let running = previous_children(&orphans);
        inherited.extend(trees.inherit_orphans(&id.name, &orphans, &running).await);
        let former = trees.newest(id, term, recorded, running);
        trees.leave_out_lost(id, &root, &mut stored, &former);
        let tree = self.raise(id, &root, &stored, stored.spec(trees)?, former).await;
        let tree = tree.map_err(|error| error.to_string())?;
        trees.follow_declarations();
        trees.end_others(orphans);
        Ok(tree)
    }
}

impl Trees {
    /// Removes the children that a new root cannot continue: temporary ones that have ended, and added ones
    /// whose kind is missing here, because the root died before it could replace this member.
    fn leave_out_lost(
        &self,
        id: &CouncilId,
        root: &TreeRoot,
        stored: &mut StoredSpec,
        former: &[PreviousChild],
    ) {
        let running = former.iter().filter(|child| child.run.is_some());
        let running: HashSet<&String> = running.map(|child| &child.id).collect();
        stored.parts.children.retain(|child| {
            let has_ended =
                child.settings.restart == Restart::Temporary && !running.contains(&child.id);
            let is_known =
                root.declares(&child.id) || self.hosting.kinds.contains_key(child.kind.as_str());
            if !has_ended && !is_known {
                self.retain(id, child);
            }
            if has_ended || !is_known {
                self.erase_child(id, &child.id);
            }
            is_known && !has_ended
        });
    }
}
