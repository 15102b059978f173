//! The actors whose home is this node: those that the node, or one of its supervisors, started by placement
//! on any node. This module stores the current location of each.
//!
//! Invariants:
//! - **H-1** Only the home is asked where its children are. Its answer reflects the last reported start and
//!   the last reported end of a run.
//! - **H-2** The end of a run is reported once, to the supervisor of the child.
//! - **H-3** A report about a run that is older than the newest requested one changes nothing.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use mobula_actors::carrier::Monitor;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::spawner::{Notice, Watch};
use mobula_actors::{Down, Exit, Reply, Restart, SpawnError, Why};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::access::authority::Violation;
use crate::members::peer_events::PeerEvents;
use crate::members::peers::Changes;
use crate::routing::Routing;
use crate::routing::roots::TreeKey;

/// Requests for the location of one child that can wait. Beyond this number, the requesting nodes try again
/// later.
pub const WAITING_MAX: usize = 1_024;
/// Portable actors that can have the same node as their home.
pub const CHILDREN_MAX: usize = 1_048_576;

/// The location of an actor, as its home reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Located {
    At(NodeId, Epoch),
    Ended,
    /// This run was the last one so far, and another one will follow.
    Between(Epoch),
}

#[derive(Default)]
pub(crate) struct Children {
    table: Mutex<HashMap<ActorId, Child>>,
    changes: Arc<Changes>,
}

struct Child {
    epoch: Epoch,
    /// The node of the current run; `None` between runs, and while one starts.
    node: Option<NodeId>,
    /// The node that was asked to start the run. Reports about the run are accepted only from that node.
    host: Option<NodeId>,
    /// The node on which the last start has failed, and where the messages wait for the next one.
    failed_at: Option<NodeId>,
    starting: bool,
    /// The newest run that has ended.
    ended: Epoch,
    watch: Option<Arc<dyn Watch>>,
    /// Its tree, if that has a name.
    tree: Option<TreeKey>,
    restart: Restart,
    /// Whether a new run was expected at the last end.
    restarting: bool,
    /// Whether the last run ended because it was asked to move.
    was_moved: bool,
    /// Whether this node has taken over the child and has not requested a run yet.
    inherited: bool,
    waiting: Vec<Waiting>,
    monitors: Vec<Monitor>,
}

struct Waiting {
    /// Waits for the next run, even if the current one ends first.
    next: bool,
    reply: Reply<Located>,
}

/// The requests and monitors to notify of the end of a run.
struct Waiters {
    waiting: Vec<Waiting>,
    monitors: Vec<Monitor>,
}

impl Child {
    fn new(epoch: Epoch, restart: Restart) -> Self {
        Self {
            epoch,
            node: None,
            host: None,
            failed_at: None,
            starting: true,
            ended: Epoch(0),
            watch: None,
            tree: None,
            restart,
            restarting: true,
            was_moved: false,
            inherited: false,
            waiting: Vec::new(),
            monitors: Vec::new(),
        }
    }

    /// Records that no run exists or is starting.
    fn pause(&mut self, restarting: bool) -> Waiters {
        (self.starting, self.restarting) = (false, restarting);
        let waiting = self.waiting.extract_if(.., |waiting| !waiting.next).collect();
        Waiters { waiting, monitors: std::mem::take(&mut self.monitors) }
    }

    /// Prepares a new run. Returns the last run, and its monitors if its end was not reported.
    fn prepare_run(&mut self, epoch: Epoch) -> (Epoch, Vec<Monitor>) {
        // The run of an inherited child may be one that continues.
        let last = if std::mem::take(&mut self.inherited) { epoch } else { self.epoch };
        (self.node, self.starting, self.epoch) = (None, true, last.max(epoch));
        self.host = None;
        let watched = if last < epoch { std::mem::take(&mut self.monitors) } else { Vec::new() };
        (last, watched)
    }

    /// Notifies all waiting requests and monitors that no run will follow.
    fn end(self, actor: ActorId, exit: Exit) {
        let Self { epoch, waiting, monitors, .. } = self;
        let down = Down { actor, epoch, exit, restarting: false };
        Waiters { waiting, monitors }.notify(Located::Ended, &down);
    }
}

impl Waiters {
    fn notify(self, located: Located, down: &Down) {
        answer(self.waiting, located);
        self.monitors.into_iter().for_each(|monitor| monitor.tell(down.clone()));
    }
}

fn answer(waiting: Vec<Waiting>, located: Located) {
    waiting.into_iter().for_each(|waiting| waiting.reply.send(located));
}

impl Children {
    pub(crate) fn new(changes: Arc<Changes>) -> Self {
        Self { changes, ..Self::default() }
    }

    /// Records that a run of a child has been requested.
    ///
    /// # Errors
    /// Returns [`SpawnError::Refused`] if the node has reached the limit of children; nothing has changed.
    pub(crate) fn ordered(
        &self,
        actor: ActorId,
        epoch: Epoch,
        restart: Restart,
        watch: Option<Arc<dyn Watch>>,
        tree: Option<TreeKey>,
    ) -> Result<(), SpawnError> {
        let mut children = self.children();
        if children.len() >= CHILDREN_MAX && !children.contains_key(&actor) {
            return Err(SpawnError::Refused(format!(
                "this node is already the home of {CHILDREN_MAX} portable actors, the limit: stop one first"
            )));
        }
        let child = children.entry(actor).or_insert_with(|| Child::new(epoch, restart));
        child.restart = restart;
        let (last, monitors) = child.prepare_run(epoch);
        (child.watch, child.tree) = (watch, tree);
        drop(children);
        let exit = Exit::Fenced(epoch);
        let down = Down { actor, epoch: last, exit, restarting: true };
        Waiters { waiting: Vec::new(), monitors }.notify(Located::Between(last), &down);
        Ok(())
    }

    /// Records a child that this node takes over from a dead home. Requests for its location wait until
    /// a run is [`ordered`](Self::ordered), or the child is [dropped](Self::drop_inherited).
    pub(crate) fn inherit(&self, actor: ActorId, tree: TreeKey) {
        let inherited = || Child {
            inherited: true,
            tree: Some(tree),
            ..Child::new(Epoch(0), Restart::Permanent)
        };
        self.children().entry(actor).or_insert_with(inherited);
    }

    /// Removes the given children if no run of them has been requested.
    pub(crate) fn drop_inherited(&self, actors: impl IntoIterator<Item = ActorId>) {
        for actor in actors {
            let is_inherited = self.table().get(&actor).is_some_and(|child| child.inherited);
            if is_inherited {
                self.forget(actor);
            }
        }
    }

    /// Records that `node` is about to be asked to start the requested run.
    pub(crate) fn asks(&self, actor: ActorId, epoch: Epoch, node: NodeId) {
        let mut children = self.children();
        if let Some(child) = children.get_mut(&actor).filter(|child| child.epoch == epoch) {
            child.host = Some(node);
            child.failed_at = None;
        }
    }

    /// Records that `node` has tried to start a run, and keeps its cell.
    pub(crate) fn start_failed_at(&self, actor: ActorId, epoch: Epoch, node: NodeId) {
        let mut children = self.children();
        if let Some(child) = children.get_mut(&actor).filter(|child| child.epoch == epoch) {
            child.failed_at = Some(node);
        }
    }

    /// Returns the node that has kept the cell of a child after a failed start.
    pub(crate) fn failed_at(&self, actor: ActorId) -> Option<NodeId> {
        self.table().get(&actor)?.failed_at
    }

    /// Returns an error if `node` cannot report on a run. A report about a run that is over changes nothing
    /// (H-3).
    pub(crate) fn is_host(
        &self,
        node: NodeId,
        actor: ActorId,
        epoch: Epoch,
    ) -> Result<(), Violation> {
        let children = self.table();
        match children.get(&actor) {
            Some(Child { epoch: known, .. }) if epoch > *known => {
                Err(Violation::Epoch { actor, claimed: epoch, known: *known })
            }
            Some(child) if epoch == child.epoch && child.host != Some(node) => {
                Err(Violation::NotHost(actor))
            }
            _ => Ok(()),
        }
    }

    /// Records that a run has started. Returns false if it was replaced by a newer one, or if the child is
    /// gone.
    pub(crate) fn started(&self, actor: ActorId, epoch: Epoch, node: NodeId) -> bool {
        let mut children = self.children();
        let Some(child) = children.get_mut(&actor) else { return false };
        if child.epoch != epoch {
            return false;
        }
        child.starting = false;
        if child.ended < epoch {
            child.node = Some(node);
            let waiting = std::mem::take(&mut child.waiting);
            drop(children);
            answer(waiting, Located::At(node, epoch));
        }
        true
    }

    /// Records that a run failed to start. The child is removed if it has never run, or if it has no
    /// supervisor to start it again.
    pub(crate) fn not_started(&self, actor: ActorId, epoch: Epoch) {
        let mut children = self.children();
        let child = children.get_mut(&actor).filter(|child| child.epoch == epoch);
        let Some(child) = child else { return };
        if child.watch.is_none() || epoch <= Epoch(1) {
            drop(children);
            return self.forget(actor);
        }
        let waiters = child.pause(true);
        drop(children);
        waiters.notify(
            Located::Between(epoch),
            &Down { actor, epoch, exit: Exit::NoProc, restarting: true },
        );
    }

    /// Removes a child that will have no more runs.
    pub(crate) fn forget(&self, actor: ActorId) {
        let child = self.children().remove(&actor);
        if let Some(child) = child {
            child.end(actor, Exit::NoProc);
        }
    }

    /// Removes the children of a tree that gets another home. Returns them, each with its current run.
    pub(super) fn release(&self, tree: TreeKey) -> Vec<(ActorId, Option<(NodeId, Epoch)>)> {
        let released = Vec::from_iter(self.children().extract_if(|_, it| it.tree == Some(tree)));
        let release = |(actor, child): (ActorId, Child)| {
            answer(child.waiting, Located::Between(child.epoch));
            (actor, child.node.map(|node| (node, child.epoch)))
        };
        released.into_iter().map(release).collect()
    }

    /// Returns the nodes that have children of a tree.
    pub(crate) fn hosts_of(&self, tree: TreeKey) -> BTreeSet<NodeId> {
        let children = self.table();
        children.values().filter(|child| child.tree == Some(tree)).flat_map(|it| it.host).collect()
    }

    /// Returns the newest run of a child that was ordered.
    pub(crate) fn epoch(&self, actor: ActorId) -> Option<Epoch> {
        self.table().get(&actor).map(|child| child.epoch)
    }

    /// Returns the location of a child, or `None` if the actor is not a child of this node.
    pub(crate) fn find(&self, actor: ActorId) -> Option<Result<(NodeId, Epoch), Why>> {
        let children = self.table();
        let child = children.get(&actor)?;
        Some(child.node.map(|node| (node, child.epoch)).ok_or(Why::NoRoute))
    }

    /// Whether the last run of a child ended because it was asked to move.
    pub(crate) fn was_moved(&self, actor: ActorId) -> bool {
        self.table().get(&actor).is_some_and(|child| child.was_moved)
    }

    /// Monitors the current run of a child, or the one that is starting. If there is neither, `monitor`
    /// fires at once.
    ///
    /// # Errors
    /// Returns the monitor if the actor is not a child of this node.
    pub(crate) fn monitor(&self, actor: ActorId, monitor: Monitor) -> Result<(), Monitor> {
        let mut children = self.children();
        let Some(child) = children.get_mut(&actor) else { return Err(monitor) };
        if child.starting || child.node.is_some() {
            let forgotten = monitor.join(&mut child.monitors);
            drop(children);
            drop(forgotten);
            return Ok(());
        }
        let (epoch, restarting) = (child.epoch, child.restarting);
        drop(children);
        monitor.tell(Down { actor, epoch, exit: Exit::NoProc, restarting });
        Ok(())
    }

    /// Answers as soon as the location of the child is known. A child between two runs has no location;
    /// with `next`, the answer waits for the next run.
    pub(crate) fn locate(&self, actor: ActorId, next: bool, reply: Reply<Located>) {
        let mut children = self.children();
        let located = match children.get_mut(&actor) {
            None => Located::Ended,
            Some(Child { node: Some(node), epoch, .. }) => Located::At(*node, *epoch),
            Some(child) if !next && !child.starting => Located::Between(child.epoch),
            Some(child) => {
                child.waiting.retain(|waiting| !waiting.reply.is_abandoned());
                if child.waiting.len() < WAITING_MAX {
                    child.waiting.push(Waiting { next, reply });
                }
                return;
            }
        };
        drop(children);
        reply.send(located);
    }

    /// Records the end of a run, and returns the supervisor's watch if it must be notified (H-2, H-3).
    fn ended(&self, actor: ActorId, epoch: Epoch, exit: &Exit) -> Option<Arc<dyn Watch>> {
        let mut children = self.children();
        let child = children.get_mut(&actor)?;
        if epoch < child.epoch || child.ended >= epoch {
            return None;
        }
        let Some(watch) = child.watch.clone() else {
            // There is no supervisor to start it again.
            let child = children.remove(&actor)?;
            drop(children);
            child.end(actor, exit.clone());
            return None;
        };
        child.ended = epoch;
        child.was_moved = *exit == Exit::Drained;
        child.node = None;
        let restarting = child.restart.after(exit);
        let waiters = child.pause(restarting);
        drop(children);
        waiters.notify(
            Located::Between(epoch),
            &Down { actor, epoch, exit: exit.clone(), restarting },
        );
        Some(watch)
    }

    /// Notifies the supervisor that a run has ended.
    fn run_ended(&self, actor: ActorId, epoch: Epoch, exit: Exit) {
        if let Some(watch) = self.ended(actor, epoch, &exit) {
            watch.notice(Notice::Ended { actor, epoch, exit });
        }
    }

    /// Passes the state of a child to its supervisor.
    pub(crate) fn checkpoint(
        &self,
        actor: ActorId,
        epoch: Epoch,
        sequence: u64,
        state: Bytes,
        stored: Box<dyn FnOnce() + Send>,
    ) {
        if let Some(watch) = self.watch_of(actor, epoch) {
            watch.notice(Notice::Checkpoint { actor, epoch, sequence, state, stored });
        }
    }

    fn watch_of(&self, actor: ActorId, epoch: Epoch) -> Option<Arc<dyn Watch>> {
        let children = self.table();
        children.get(&actor).filter(|child| child.epoch == epoch)?.watch.clone()
    }

    /// Removes the monitors of all runs on nodes other than `me`, and returns them with the notices that
    /// report these nodes as dead.
    pub(crate) fn elsewhere(&self, me: NodeId) -> Vec<(Down, Vec<Monitor>)> {
        let mut children = self.children();
        let there = children.iter_mut().filter_map(|(actor, child)| {
            let exit = Exit::NodeDead(child.node.filter(|node| *node != me)?);
            let down = Down { actor: *actor, epoch: child.epoch, exit, restarting: false };
            Some((down, std::mem::take(&mut child.monitors)))
        });
        there.collect()
    }

    fn on_node(&self, node: NodeId) -> Vec<(ActorId, Epoch)> {
        let children = self.table();
        let there = children.iter().filter(|(_, child)| child.node == Some(node));
        there.map(|(actor, child)| (*actor, child.epoch)).collect()
    }

    /// Locks the table for a change.
    fn children(&self) -> MutexGuard<'_, HashMap<ActorId, Child>> {
        let children = self.table();
        self.changes.note();
        children
    }

    /// Locks the table for reading, which leaves cached routes valid.
    fn table(&self) -> MutexGuard<'_, HashMap<ActorId, Child>> {
        self.table.lock()
    }
}

impl PeerEvents for Children {
    fn died(&self, peer: NodeId) {
        for (actor, epoch) in self.on_node(peer) {
            self.run_ended(actor, epoch, Exit::NodeDead(peer));
        }
    }
}

impl Routing {
    /// Handles the end of a child's run on any node.
    pub(crate) fn child_ended(&self, actor: ActorId, epoch: Epoch, exit: Exit) {
        self.children.run_ended(actor, epoch, exit);
        self.peers.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests;
