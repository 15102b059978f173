//! Actors whose home is dead: how long they continue, and how their tree finds them again.
//!
//! A named tree can be started again. It then adopts those of its children that are still running,
//! identified by their position in the tree.
//!
//! Invariants:
//! - **OP-1** An orphan ends after [`ORPHAN_GRACE`], or as soon as its tree has started without it,
//!   unless it has been adopted. An orphan that a dead root started after that asks the living
//!   root.
//! - **OP-2** Only a run whose home is gone or has released its tree is adopted, and only if it is still active or
//!   waits to move. From then on, its end and its checkpoints are reported to the new home.
//! - **OP-3** A tree adopts no run if its council or its journal names another actor for that child, or has a
//!   checkpoint of a later run. It ends such a run before it starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::carrier::{Address, Carrier};
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::spawner::{Order, Request, Started, TreePath};
use mobula_actors::{Exit, SpawnBoxed, SpawnError};
use mobula_decisions::machine::SharedSort;
use mobula_supervision::PreviousChild;
use serde::{Deserialize, Serialize};

use crate::hosting::Hosting;
use crate::hosting::position::{TreeId, TreePosition};
use crate::hosting::protocol::HostingMsg;
use crate::placing::Placer;
use crate::placing::pending_start::PendingStart;
use crate::routing::HostedActors;
use crate::routing::children::Located;
use crate::routing::protocol::RoutingMsg;
use crate::routing::roots::{ORPHAN_GRACE, TreeKey};
use crate::trees::Trees;
use crate::trees::protocol::TreeMsg;
use crate::trees::stored_spec::StoredSpec;

/// How long a starting tree waits for the answer of a node about its orphans.
const FOUND_WITHIN: Duration = Duration::from_secs(3);
/// The same for a node that is connected, and so only slow. Without its answer, its orphans are replaced.
const SLOW_HOST_TIMEOUT: Duration = Duration::from_secs(10);
/// How often an orphan of a tree on the cluster asks whether the root has replaced it by another
/// run.
const ROOT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The largest number of orphans in one answer.
const ORPHANS_PER_ANSWER: usize = 2_048;

/// A child that continues without its supervisor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Orphan {
    pub(crate) child: String,
    pub(crate) actor: ActorId,
    pub(crate) epoch: Epoch,
    /// The node incarnation that created the actor.
    pub(crate) made_by: NodeId,
}

/// Returns the newest active run of each child.
pub(crate) fn previous_children(orphans: &[(NodeId, Orphan)]) -> Vec<PreviousChild> {
    let mut newest: BTreeMap<&str, &(NodeId, Orphan)> = BTreeMap::new();
    for found in orphans {
        let entry = newest.entry(&found.1.child).or_insert(found);
        if entry.1.epoch < found.1.epoch {
            *entry = found;
        }
    }
    let former = |(node, orphan): &(NodeId, Orphan)| PreviousChild {
        id: orphan.child.clone(),
        actor: orphan.actor,
        last: orphan.epoch,
        run: Some((orphan.epoch, *node)),
        state: None,
    };
    newest.into_values().map(former).collect()
}

impl Hosting {
    /// Returns the hosted actors with this home, each with its run.
    fn hosted_from(&self, home: NodeId) -> Vec<(ActorId, Epoch)> {
        let running = self.running();
        let hosted = running.iter().filter(|(_, hosted)| hosted.home == home);
        hosted.map(|(actor, hosted)| (*actor, hosted.epoch)).collect()
    }

    /// Returns the hosted actors with this home that belong to trees on the cluster, each with its tree.
    fn on_cluster_from(&self, home: NodeId) -> Vec<(TreeKey, ActorId, Epoch)> {
        let running = self.running();
        let hosted = running.iter().filter(|(_, hosted)| hosted.home == home);
        let in_tree = hosted.filter_map(|(actor, hosted)| {
            let position = hosted.position.as_ref().filter(|position| position.is_on_cluster())?;
            Some((position.tree.key(), *actor, hosted.epoch))
        });
        in_tree.collect()
    }

    /// Returns the runs of a tree on this node that can be adopted, each with its home.
    fn running_of(&self, tree: &TreeId) -> Vec<(NodeId, Orphan)> {
        let running = self.running();
        let runs = running.iter().filter_map(|(actor, hosted)| {
            let position = hosted.position.as_ref().filter(|position| position.tree == *tree)?;
            let TreePosition { child, made_by, .. } = (**position).clone();
            let orphan = Orphan { child, actor: *actor, epoch: hosted.epoch, made_by };
            (hosted.has_moved || self.is_running(*actor, hosted)).then_some((hosted.home, orphan))
        });
        runs.collect()
    }

    /// Assigns a new home to a run. Returns `false` if it has ended, other than by a move.
    fn adopt(self: &Arc<Self>, successor: NodeId, actor: ActorId, epoch: Epoch) -> bool {
        let mut running = self.running();
        let Some(hosted) = running.get_mut(&actor).filter(|hosted| hosted.epoch == epoch) else {
            return false;
        };
        let continues = hosted.has_moved || self.is_running(actor, hosted);
        if continues {
            hosted.home = successor;
        }
        if hosted.sending {
            self.peers.changed.notify_waiters();
        }
        if hosted.has_moved {
            let report = self.clone().report_end(successor, actor, epoch, Exit::Drained);
            self.peers.system.runtime().spawn_boxed(report);
        }
        continues
    }

    pub(crate) fn home_of(&self, actor: ActorId) -> Option<NodeId> {
        self.running().get(&actor).map(|hosted| hosted.home)
    }
}

impl Trees {
    /// Collects from all nodes the orphans of a tree whose home is dead.
    pub(crate) async fn find_orphans(&self, tree: &TreeId) -> Vec<(NodeId, Orphan)> {
        let others = self.peers.everybody().await;
        let asked = others.iter().map(|node| self.ask_for_orphans(*node, tree));
        let mut found: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        let here = self.orphans_here(tree, None).await;
        found.extend(here.into_iter().map(|orphan| (self.peers.id, orphan)));
        found
    }

    /// Collects the orphans of a tree on the cluster. An adopted run sends the checkpoints from which
    /// its successors start, so a tree with code believes only members that have the right to it (CR-2).
    pub(super) async fn find_orphans_of(
        &self,
        name: &str,
        stored: &StoredSpec,
    ) -> Vec<(NodeId, Orphan)> {
        let mut found = self.find_orphans(&TreeId { founder: None, name: name.into() }).await;
        if stored.has_code() {
            found.retain(|(node, _)| self.peers.has_code_right(*node));
        }
        found
    }

    /// Makes this node the home of the children of a tree, which dead nodes have created. Messages
    /// to them wait from now on until the tree has started. Returns the children.
    pub(crate) fn inherit(
        &self,
        tree: &str,
        makers: BTreeSet<NodeId>,
        children: &[PreviousChild],
    ) -> Vec<ActorId> {
        let tree = TreeKey::of(tree);
        for child in children {
            self.routing.children.inherit(child.actor, tree);
        }
        for maker in makers {
            self.routing.successors.enter(maker, self.peers.id);
        }
        self.routing.announce_successions_to(self.peers.membership.living());
        children.iter().map(|child| child.actor).collect()
    }

    /// Like [`inherit`](Self::inherit), for the `running` ones of these orphans. Their hosts would take an
    /// order to end one for a violation, so this waits until they know of the succession (HE-2).
    pub(crate) async fn inherit_orphans(
        &self,
        tree: &str,
        orphans: &[(NodeId, Orphan)],
        running: &[PreviousChild],
    ) -> Vec<ActorId> {
        let makers = orphans.iter().map(|(_, orphan)| orphan.made_by).collect();
        let inherited = self.inherit(tree, makers, running);
        let mut hosts = BTreeSet::from_iter(orphans.iter().map(|(host, _)| *host));
        hosts.remove(&self.peers.id);
        join_all(hosts.into_iter().map(|host| self.routing.announce_successions(host))).await;
        inherited
    }

    async fn ask_for_orphans(&self, node: NodeId, tree: &TreeId) -> Vec<(NodeId, Orphan)> {
        let mut found = Vec::new();
        let Some(service) = self.peers.module(node) else { return found };
        loop {
            let after = found.last().map(|(_, orphan): &(_, Orphan)| orphan.child.clone());
            let tree = tree.clone();
            let asked = service.call(|orphans| TreeMsg::Orphans { tree, after, orphans });
            let Ok(more) = asked.timeout(self.timeout_for_host(node)).await else { return found };
            let is_all = more.len() < ORPHANS_PER_ANSWER;
            found.extend(more.into_iter().map(|orphan| (node, orphan)));
            if is_all {
                return found;
            }
        }
    }

    fn timeout_for_host(&self, node: NodeId) -> Duration {
        if self.peers.link(node).is_some() { SLOW_HOST_TIMEOUT } else { FOUND_WITHIN }
    }

    /// Returns the orphans of a tree on this node, ordered by child. If a home may just have died,
    /// this waits for the notification of its death.
    pub(crate) async fn orphans_here(&self, tree: &TreeId, after: Option<&str>) -> Vec<Orphan> {
        let homes: BTreeSet<NodeId> =
            self.hosting.running_of(tree).into_iter().map(|(home, _)| home).collect();
        let key = tree.key();
        self.peers
            .hears_soon(|| homes.iter().all(|home| self.routing.has_vacated(*home, key)))
            .await;
        let mut orphans = self.hosting.running_of(tree);
        orphans.retain(|(home, orphan)| {
            after.is_none_or(|after| *orphan.child > *after) && self.routing.has_vacated(*home, key)
        });
        orphans.shared_sort_by(|(_, a), (_, b)| a.child.cmp(&b.child));
        orphans.truncate(ORPHANS_PER_ANSWER);
        orphans.into_iter().map(|(_, orphan)| orphan).collect()
    }

    /// Assigns a new home to an active run on this node if it is an orphan (OP-2).
    pub(crate) fn adopt_here(&self, successor: NodeId, actor: ActorId, epoch: Epoch) -> bool {
        let is_permitted = !self.hosting.runs_code(actor) || self.peers.has_code_right(successor);
        self.hosting.is_orphan(actor) && is_permitted && self.hosting.adopt(successor, actor, epoch)
    }

    /// Kills the orphans that are outdated, since their successors may need their resources, and returns the
    /// others (OP-3).
    pub(super) async fn end_outdated(
        &self,
        tree: &str,
        found: Vec<(NodeId, Orphan)>,
        is_outdated: impl Fn(&Orphan) -> bool,
    ) -> Vec<(NodeId, Orphan)> {
        let (outdated, current): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|(_, orphan)| is_outdated(orphan));
        if !outdated.is_empty() {
            self.inherit_orphans(tree, &outdated, &[]).await;
        }
        for (host, Orphan { child, actor, epoch, .. }) in outdated {
            tracing::warn!(
                target: "mobula::node", tree, child, %host,
                "a run of a child is ended instead of adopted, because the records of its tree name another run"
            );
            let exit = Exit::Fenced(epoch.next());
            self.peers.tell(host, HostingMsg::End { actor, epoch: Some(epoch), exit, kill: true });
            self.peers.tell(host, HostingMsg::Retire { actor, epoch });
        }
        current
    }

    /// Ends the orphans that a tree has not adopted by the time it has started (OP-1).
    pub(crate) fn end_others(&self, found: Vec<(NodeId, Orphan)>) {
        let newest =
            BTreeSet::from_iter(previous_children(&found).into_iter().map(|it| (it.actor, it.run)));
        for (node, Orphan { actor, epoch, .. }) in found {
            // An adopted run may have ended since, and its messages then wait for the next one.
            let is_adopted = newest.contains(&(actor, Some((epoch, node))))
                && self.routing.children.epoch(actor) >= Some(epoch);
            if !is_adopted {
                let exit = Exit::Shutdown;
                self.peers
                    .tell(node, HostingMsg::End { actor, epoch: Some(epoch), exit, kill: false });
                self.peers.tell(node, HostingMsg::Retire { actor, epoch });
            }
        }
    }

    /// Lets actors whose home is dead continue for a while, and then ends them (OP-1).
    pub(crate) fn home_is_dead(&self, home: NodeId) {
        let Some(trees) = self.me.upgrade() else { return };
        if self.hosting.hosted_from(home).is_empty() {
            return;
        }
        self.peers.system.runtime().spawn_boxed(async move {
            let replaced = trees.end_replaced(home);
            let _ = tokio::time::timeout(ORPHAN_GRACE, replaced).await;
            for (actor, epoch) in trees.hosting.hosted_from(home) {
                tracing::warn!(
                    target: "mobula::node", %actor, %home,
                    "ending an actor: its home is dead and no tree has adopted it; trees with `.on_cluster()` outlive their node"
                );
                trees.hosting.end_hosted(actor, Some(epoch), Exit::Shutdown, false);
                trees.hosting.retire_hosted(actor, epoch);
            }
        });
    }

    /// Ends the actors of a dead home that their tree on the cluster has replaced by other runs.
    /// Returns when no actor of that home is left here.
    async fn end_replaced(&self, home: NodeId) {
        let mut looks = tokio::time::interval(ROOT_CHECK_INTERVAL);
        while !self.hosting.hosted_from(home).is_empty() {
            looks.tick().await;
            for (tree, actor, epoch) in self.hosting.on_cluster_from(home) {
                let address = Address { actor, epoch, node: self.peers.id, home };
                if self.hosting.is_orphan(actor) && self.is_replaced(tree, address).await {
                    self.hosting.end_hosted(actor, Some(epoch), Exit::Fenced(epoch.next()), true);
                    self.hosting.retire_hosted(actor, epoch);
                }
            }
        }
    }

    /// Whether the tree of an orphan has started without it, or a successor of its home knows another run. One that
    /// knows no run may not have looked for it yet.
    async fn is_replaced(&self, tree: TreeKey, orphan: Address) -> bool {
        let Address { actor, epoch, node, home } = orphan;
        if self.routing.has_started_without(tree, home, actor) {
            return true;
        }
        for home in self.routing.homes(&orphan).into_iter().filter_map(|it| self.peers.module(it)) {
            let answer = home.call(|reply| RoutingMsg::Locate { actor, next: false, reply }).await;
            if let Ok(Located::At(newest_node, newest)) = answer {
                return (newest_node, newest) != (node, epoch);
            }
        }
        false
    }

    /// Returns the position of a child in its named tree, to be sent to other nodes.
    pub(crate) fn position(&self, order: &Order) -> Option<TreePosition> {
        let TreePath { tree, child } = order.path.clone()?;
        let made_by = self.routing.successors.maker(order.id).unwrap_or(self.peers.id);
        let is_shared = self.councils.has_root_of(&tree) || self.stored.lock().contains_key(&tree);
        let founder = (!is_shared).then_some(self.peers.id.key);
        Some(TreePosition { tree: TreeId { founder, name: tree }, child, made_by })
    }

    /// Has a host make this node the home of a run. If the run has ended in the meantime, that is reported like any
    /// other end.
    async fn confirm_adoption(self: Arc<Self>, node: NodeId, actor: ActorId, epoch: Epoch) {
        let adopted = match self.peers.module(node).filter(|_| node != self.peers.id) {
            Some(service) => {
                let asked = service.call(|adopted| TreeMsg::Adopt { actor, epoch, adopted });
                asked.timeout(self.timeout_for_host(node)).await.unwrap_or(false)
            }
            None => self.adopt_here(self.peers.id, actor, epoch),
        };
        if !adopted {
            // If the run is still active after all, it no longer belongs to this tree.
            let exit = Exit::Fenced(epoch.next());
            self.peers.tell(node, HostingMsg::End { actor, epoch: Some(epoch), exit, kill: true });
            // For its supervisor, the run ended together with its home.
            let lost = self.routing.successors.maker(actor).unwrap_or(node);
            self.routing.child_ended(actor, epoch, Exit::NodeDead(lost));
        }
        if self.unconfirmed_adoptions.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.councils.changed.notify_waiters();
        }
    }
}

impl Placer {
    /// Takes over a run that continues without its supervisor. This does not wait for its host, so that the adoption of
    /// a whole tree takes one round trip.
    pub(crate) fn adopt(
        &self,
        node: NodeId,
        request: &Request,
        mut pending_start: PendingStart,
    ) -> Result<Started, SpawnError> {
        let (actor, epoch) = (request.order.id, request.order.epoch);
        pending_start.asks(node);
        self.settled(actor, epoch, node)?;
        pending_start.finished();
        self.trees.unconfirmed_adoptions.fetch_add(1, Ordering::SeqCst);
        self.peers
            .system
            .runtime()
            .spawn_boxed(self.trees.clone().confirm_adoption(node, actor, epoch));
        self.peers.changed.notify_waiters();
        let carrier: Arc<dyn Carrier> = self.routing.clone();
        Ok(self.started(&carrier, request, node))
    }
}
