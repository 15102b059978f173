//! Brings a running tree to the spec that its nodes have [declared](super::declarations).

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::SpawnBoxed;
use mobula_supervision::{Tree, TreeError};
use tokio::time::{Instant, timeout};

use crate::check::{Effect, Finding};
use crate::trees::Trees;
use crate::trees::changes::{Change, Elements, described};
use crate::trees::councils::CouncilId;
use crate::trees::declarations::Verdict;
use crate::trees::records::state_of;
use crate::trees::root::TreeRoot;
use crate::trees::stored_spec::{StoredChild, StoredSpec};

/// How long a child may take to restart with its new spec, before the root goes on with the next child.
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a child that is removed may take for its waiting messages.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before a spec that could not be applied is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// How far a root is from the declared spec.
#[derive(Default)]
pub(super) struct Following {
    /// The nodes need not be asked until one of them declares a spec.
    is_settled: bool,
    is_busy: bool,
    not_before: Option<Instant>,
    /// The reason why a declared spec is not applied.
    pub(super) differs: Option<String>,
    /// The spec that is being applied.
    pub(super) agreed: Option<Arc<StoredSpec>>,
}

impl Following {
    pub(super) fn settle(&mut self) {
        self.is_settled = true;
    }

    /// Has the root look at the declarations again, without waiting.
    pub(super) fn unsettle(&mut self) {
        (self.is_settled, self.not_before) = (false, None);
    }
}

impl Trees {
    /// Lets each root on this node that is not settled look at the declarations.
    pub(super) fn follow_declarations(self: &Arc<Self>) {
        for id in self.councils.ruled() {
            let Some(root) = self.councils.tree_root(&id).filter(|root| root.tree().is_some())
            else {
                continue;
            };
            let mut following = root.following.lock();
            let is_early = following.not_before.is_some_and(|time| Instant::now() < time);
            if following.is_settled || following.is_busy || is_early || self.hosting.is_draining() {
                continue;
            }
            // A declaration that arrives from here on unsettles the root again.
            (following.is_busy, following.is_settled) = (true, true);
            drop(following);
            let trees = self.clone();
            self.peers.system.runtime().spawn_boxed(async move {
                let is_settled = trees.follow(&id, &root).await;
                let mut following = root.following.lock();
                following.is_settled &= is_settled;
                following.is_busy = false;
            });
        }
    }

    /// Hears of a declaration. Returns the reason if it is not going to be applied yet.
    pub(super) async fn declared(self: &Arc<Self>, name: &str) -> Option<String> {
        let (id, root) = self.councils.root_named(name)?;
        let verdict = self.survey(&id, &root).await;
        root.following.lock().unsettle();
        self.follow_declarations();
        // A new node may have the program that a tree needs after it has given up.
        if let Some(tree) = root.tree() {
            tree.end_pause().await;
        }
        if let Verdict::Disputed(why) = verdict { Some(why) } else { None }
    }

    /// Says what a spec would do to a tree. Returns `None` unless its root is on this node.
    pub(crate) fn findings(&self, name: &str, spec: &[u8]) -> Option<Vec<Finding>> {
        let (id, root) = self.councils.root_named(name)?;
        let current = root.spec.lock().clone();
        let finding = |change: Change| {
            let has_state = |child: &str| self.councils.fact(&id, &state_of(child)).is_some();
            let loses =
                matches!(&change, Change::Remove(child) | Change::Kind(child) if has_state(child));
            Finding::new(
                if loses { Effect::Lost } else { Effect::Changed },
                format!("tree {name}"),
                change.to_string(),
            )
        };
        Some(match StoredSpec::decode(spec) {
            Ok(next) => {
                current.changes(&next, |_| Elements::InAnyOrder).into_iter().map(finding).collect()
            }
            Err(why) => vec![Finding::new(Effect::Unchecked, format!("tree {name}"), why)],
        })
    }

    /// Returns the names of the trees of programs whose roots are on this node.
    pub(crate) fn of_programs(&self) -> Vec<String> {
        self.names_of(|spec| !spec.is_internal())
    }

    /// Returns the names of the trees whose roots are on this node, and that have the kinds of `spec`.
    pub(crate) fn alike(&self, spec: &[u8]) -> Vec<String> {
        let Ok(kinds) = StoredSpec::decode(spec).map(|spec| spec.kinds()) else {
            return Vec::new();
        };
        self.names_of(|other| other.kinds() == kinds)
    }

    fn names_of(&self, is_selected: impl Fn(&StoredSpec) -> bool) -> Vec<String> {
        let has_such_spec = |id: &CouncilId| {
            self.councils.tree_root(id).is_some_and(|root| is_selected(&root.spec.lock()))
        };
        self.councils.ruled().into_iter().filter(has_such_spec).map(|id| id.name).collect()
    }

    /// Returns whether the tree has the spec that all nodes declare.
    async fn follow(self: &Arc<Self>, id: &CouncilId, root: &TreeRoot) -> bool {
        let (tree, Some(running)) = (&id.name, root.tree()) else { return false };
        let differs = match self.survey(id, root).await {
            Verdict::Unknown => return false,
            Verdict::Unchanged => None,
            Verdict::Disputed(why) => {
                if root.following.lock().differs.as_ref() != Some(&why) {
                    tracing::warn!(target: "mobula::node", tree, "{why}");
                }
                Some(why)
            }
            Verdict::Agreed(next, changes) => {
                tracing::info!(target: "mobula::node", tree, "a tree takes a new spec: {}", described(&changes));
                if let Some(why) = &mut root.following.lock().differs {
                    *why = format!(
                        "the tree is taking the spec that all nodes declare: {}",
                        described(&changes)
                    );
                }
                root.following.lock().agreed = Some(next.clone());
                let failure = self.apply(id, root, running, &next, &changes).await.err();
                root.following.lock().agreed = None;
                running.end_pause().await;
                let failure = failure.map(|why| {
                    format!("the spec that all nodes declare could not be applied: {why}")
                });
                if let Some(why) = &failure {
                    tracing::error!(target: "mobula::node", tree, "{why}");
                    root.following.lock().not_before = Some(Instant::now() + RETRY_AFTER);
                }
                failure
            }
        };
        let is_settled = differs.is_none();
        root.following.lock().differs = differs;
        is_settled
    }

    /// Makes the changes in their order, up to one that fails. The council stores the changes that were
    /// made.
    async fn apply(
        self: &Arc<Self>,
        id: &CouncilId,
        root: &TreeRoot,
        tree: &Tree,
        next: &StoredSpec,
        changes: &[Change],
    ) -> Result<(), String> {
        Tree::check_spec(&next.spec(self)?).map_err(|error| error.to_string())?;
        root.kinds.lock().extend(next.kinds());
        let mut result = Ok(());
        for change in changes {
            // The next root goes on from here.
            if self.hosting.is_draining() {
                self.store_spec_of(id, root, &[]);
                return Ok(());
            }
            result = self
                .make(id, root, tree, next, change)
                .await
                .map_err(|why| format!("{change}, but {why}"));
            if result.is_err() || root.has_stepped_down() {
                break;
            }
        }
        if result.is_ok() && !root.has_stepped_down() {
            *root.spec.lock() = Arc::new(next.clone());
        }
        self.store_spec_of(id, root, &[]);
        let mut stored = StoredSpec::clone(&root.spec.lock());
        self.restore_added(id, &mut stored);
        *root.kinds.lock() = stored.kinds();
        self.councils.flush(id).await;
        result
    }

    async fn make(
        &self,
        id: &CouncilId,
        root: &TreeRoot,
        tree: &Tree,
        next: &StoredSpec,
        change: &Change,
    ) -> Result<(), String> {
        if let Change::Remove(child) | Change::Kind(child) = change {
            self.remove_declared(id, root, tree, child).await.map_err(|error| error.to_string())?;
        }
        match change {
            Change::Order | Change::Remove(_) => {}
            Change::Rules => {
                tree.update_rules(next.rules()).await.map_err(|error| error.to_string())?;
                Arc::make_mut(&mut root.spec.lock()).take_rules_of(next);
            }
            Change::Add(child)
            | Change::Kind(child)
            | Change::Args(child)
            | Change::Settings(child) => {
                let mut from_child =
                    next.parts.children.iter().skip_while(|other| other.id != *child);
                let (Some(child), current) = (from_child.next(), root.spec.lock().clone()) else {
                    return Ok(());
                };
                let before = from_child
                    .find(|later| current.child(&later.id).is_some())
                    .map(|it| it.id.clone());
                let is_new = root.record(&child.id);
                let updated = tree.update_child(child.clone().into_parts(self)?, before.clone());
                match timeout(RESTART_TIMEOUT, updated).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => {
                        if is_new {
                            root.forget(&child.id);
                            self.erase_child(id, &child.id);
                        }
                        return Err(match self.retained(id, &child.id, &child.kind) {
                            Some(_) => {
                                format!("{error}; `mobula retained` can delete its earlier state")
                            }
                            None => error.to_string(),
                        });
                    }
                    Err(_) => return Err("it has not restarted in time".into()),
                }
                if matches!(change, Change::Args(_))
                    && self.councils.fact(id, &state_of(&child.id)).is_some()
                {
                    child.report_ignored_args(self, &id.name, current.child(&child.id));
                }
                Arc::make_mut(&mut root.spec.lock()).put(child.clone(), before.as_deref());
                if matches!(change, Change::Add(_) | Change::Kind(_)) {
                    // The next root would not adopt a child that it does not know.
                    self.store_spec_of(id, root, &[]);
                    self.release_retained(id, &child.id, &child.kind);
                }
                self.erase_added(id, &child.id);
            }
        }
        Ok(())
    }

    /// Removes a child from a tree and from its spec, and retains its checkpoint.
    pub(super) async fn remove_declared(
        &self,
        id: &CouncilId,
        root: &TreeRoot,
        tree: &Tree,
        child: &str,
    ) -> Result<(), TreeError> {
        tree.remove_child(child, REMOVE_TIMEOUT).await?;
        let lost = Arc::make_mut(&mut root.spec.lock()).take(child);
        root.forget(child);
        self.store_spec_of(id, root, lost.as_slice());
        Ok(())
    }

    fn store_spec_of(&self, id: &CouncilId, root: &TreeRoot, lost: &[StoredChild]) {
        let spec = root.spec.lock().clone();
        self.store_spec(id, &spec, lost);
    }
}
