//! Serves programs that wait for the end of their tree, and then start it again.
//!
//! A tree that gives up only pauses, so such a program gets the same tree back. It finds what a new tree
//! would have: all children of the spec, and no others. A child that it adds again gets its retained
//! checkpoint.

use std::sync::Arc;

use mobula_supervision::{SuperviseError, Tree, TreeError};

use crate::trees::Trees;
use crate::trees::councils::CouncilId;
use crate::trees::root::{LOOK_AGAIN, TreeRoot};
use crate::trees::stored_spec::{StoredChild, StoredSpec};

impl Trees {
    /// Returns the tree with this name if its root is here, and the program has been told that it gave up.
    ///
    /// # Errors
    /// Fails if the children do not start. The tree then goes on trying by itself.
    pub(super) async fn start_again(
        &self,
        name: &str,
        given: &StoredSpec,
    ) -> Result<Option<Tree>, SuperviseError> {
        let Some((id, root)) = self.councils.root_named(name) else { return Ok(None) };
        let spec = StoredSpec::clone(&root.spec.lock());
        // Programs use a spec without children to ask where the root is.
        let only_asks = given.parts.children.is_empty() && !spec.parts.children.is_empty();
        let Some(tree) = root.tree().filter(|tree| !only_asks && tree.take_for_new_start()) else {
            return Ok(None);
        };
        self.remove_added(&id, &root, tree, spec.clone()).await;
        tree.end_pause().await;
        for child in spec.parts.children {
            self.start_if_ended(&root, tree, child).await?;
        }
        tokio::select! {
            biased;
            exit = tree.wait() => Err(SuperviseError::GaveUp(exit)),
            () = all_restarted(tree) => Ok(Some(tree.clone())),
        }
    }

    async fn remove_added(
        &self,
        id: &CouncilId,
        root: &TreeRoot,
        tree: &Tree,
        mut all: StoredSpec,
    ) {
        self.restore_added(id, &mut all);
        for added in tree.children().await.iter().filter(|child| !root.declares(&child.id)) {
            // The records of an added child end with it, whereas the records of a declared child are
            // retained.
            if let Some(stored) = all.take(&added.id) {
                Arc::make_mut(&mut root.spec.lock()).put(stored, None);
            }
            // This fails only if the tree has been stopped meanwhile.
            let _ = self.remove_declared(id, root, tree, &added.id).await;
        }
    }

    /// Starts a child of the spec that has been stopped, or is temporary and has been forgotten.
    async fn start_if_ended(
        &self,
        root: &TreeRoot,
        tree: &Tree,
        child: StoredChild,
    ) -> Result<(), SuperviseError> {
        let id = child.id.clone();
        let mut started = tree.restart(&id).await;
        if let Err(TreeError::Unknown(_)) = started {
            root.record(&id);
            let parts = child.into_parts(self).map_err(SuperviseError::Bound)?;
            started = tree.update_child(parts, None).await;
        }
        match started {
            Err(TreeError::Start(reason)) => Err(SuperviseError::FailedToStartChild { id, reason }),
            // The other errors say that it is running, is being restarted, or is not needed.
            _ => Ok(()),
        }
    }
}

async fn all_restarted(tree: &Tree) {
    while tree.count().await.restarting > 0 {
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}
