//! Starts the children of a durable tree from their records, and keeps the records up to date.
//!
//! The recorder stands between the supervisors of the tree and the ordinary spawner. A child is
//! either *declared* in the spec of the program or *added* while the tree runs. The record of an
//! added child also has its kind and arguments, since no program would start it again.
//!
//! Invariants:
//! - **DT-1** An added child whose spec cannot be stored is refused before it starts, unless it is
//!   temporary and so needs no record.
//! - **DT-2** An added child that cannot be restored keeps its record, and the tree starts without
//!   it.
//! - **DT-3** A child that may run anywhere prefers the node on which it last ran.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use mobula_actors::demand::{Neighbour, Place};
use mobula_actors::id::{ActorId, NodeId};
use mobula_actors::spawner::{Request, Spawner, Started, TreePath};
use mobula_actors::{Exit, Restart, SpawnError};
use mobula_supervision::{ChildParts, Replication, TreeStore};
use parking_lot::Mutex;

use super::child::{CheckpointWriter, Departure, DurableChild};
use super::format::{Added, ChildRecord};
use super::site::Site;
use super::state::TreeState;
use crate::time::duration;

/// The number of restarts that are stored for one supervisor.
const RESTARTS_MAX: usize = 1_000;

#[derive(Clone)]
pub(super) struct Recorder {
    site: Arc<Site>,
    pub(super) state: Arc<TreeState>,
    pub(super) departure: Arc<OnceLock<Departure>>,
    paths: Arc<Mutex<KnownPaths>>,
}

#[derive(Default)]
struct KnownPaths {
    /// The children that the spec of the program has.
    declared: BTreeSet<String>,
    /// The added children that have been read from the journal and have not started yet.
    restoring: BTreeSet<String>,
    /// The supervisors that have started under this root.
    supervisors: BTreeSet<String>,
}

impl Recorder {
    pub(super) fn new(site: Arc<Site>, state: TreeState) -> Self {
        Self { site, state: Arc::new(state), departure: Arc::default(), paths: Arc::default() }
    }

    async fn start_and_record(self, mut request: Request) -> Result<Started, SpawnError> {
        // A child that needs no record starts as in any other tree.
        let Some((path, supervisor)) = self.stored_path(&request).zip(request.order.watch.clone())
        else {
            return self.site.root.spawner().start(request).await;
        };
        let added = self.spec_if_new(&path, &request)?;
        self.prepare(&path, &mut request);
        let run = (request.order.id, request.order.epoch);
        // The notices of the child pass through the writer, which stores its checkpoints.
        let state = self.state.clone();
        let writer = CheckpointWriter { state, path: path.clone(), supervisor: supervisor.clone() };
        request.order.watch = Some(Arc::new(writer));
        let started = self.site.root.spawner().start(request).await;
        let Started { child, reference } =
            started.map_err(|error| self.ignore_if_restoring(&path, error))?;
        let node = child.node().unwrap_or(self.site.me);
        self.record_start(&path, node, added);
        let is_remote = node != self.site.me;
        let engine = self.site.engine.clone();
        let child =
            DurableChild { child, run, supervisor, is_remote, departure: self.departure, engine };
        Ok(Started { child: Arc::new(child), reference })
    }

    /// Returns the path of the record, or `None` for a child that the next root would not start.
    fn stored_path(&self, request: &Request) -> Option<String> {
        let path = &request.order.path.as_ref()?.child;
        (request.settings.restart != Restart::Temporary || self.is_declared(path))
            .then(|| path.clone())
    }

    fn is_declared(&self, path: &str) -> bool {
        self.paths.lock().declared.contains(path)
    }

    /// Returns the spec to store for a child that has just been added (DT-1).
    fn spec_if_new(&self, path: &str, request: &Request) -> Result<Option<Added>, SpawnError> {
        let is_stored = self
            .state
            .read(|tree| tree.children.get(path).is_some_and(|child| child.added.is_some()));
        if is_stored || self.is_declared(path) {
            return Ok(None);
        }
        let Request { seed, settings, .. } = request.clone();
        let kind = seed.kind().to_owned();
        let encoded_by = self.site.me;
        let parts = ChildParts { id: path.to_owned(), seed, settings: settings.clone() };
        let refuse =
            |why: String| SpawnError::Refused(format!("a durable tree cannot store it: {why}"));
        let args = self.site.root.encode(parts).map_err(refuse)?;
        let order = self.state.position();
        // The seed is not needed. Making it shows now whether this node could restore the child.
        self.site.root.seed(&kind, encoded_by, args.clone()).map_err(refuse)?;
        Ok(Some(Added { order, kind, args: args.into(), encoded_by, settings }))
    }

    /// Records the identity of the child, and gives its run the stored checkpoint and node.
    fn prepare(&self, path: &str, Request { order, settings, .. }: &mut Request) {
        let actor = order.id;
        let made_by = self.site.root.maker(actor);
        let mut last_node = None;
        self.state.update(path, |known| {
            let writer = known.as_ref().filter(|it| it.actor == actor).and_then(|it| it.writer);
            let (node, stored, added) = known
                .map_or((None, None, None), |known| (known.node, known.checkpoint, known.added));
            // A checkpoint that the supervisor has goes before the stored one.
            let checkpoint =
                order.checkpoint.as_ref().map(|state| state.to_vec().into()).or(stored);
            order.checkpoint = checkpoint.as_ref().map(|state| state.to_vec().into());
            last_node = node;
            Some(ChildRecord { actor, made_by, node, checkpoint, writer, added })
        });
        // The node may have restarted since, and then has another id (DT-3).
        if let Some(node) = last_node.and_then(|node| self.site.incarnation(node))
            && settings.place == Place::Anywhere
        {
            settings.near.get_or_insert(Neighbour { actor: None, node: Some(node) });
        }
    }

    fn record_start(&self, path: &str, node: NodeId, added: Option<Added>) {
        self.paths.lock().restoring.remove(path);
        self.state.update(path, |child| {
            child.map(|child| ChildRecord {
                node: Some(node),
                added: added.or(child.added),
                ..child
            })
        });
    }

    /// An added child that cannot start stays stopped, instead of keeping the whole tree down (DT-2).
    fn ignore_if_restoring(&self, path: &str, error: SpawnError) -> SpawnError {
        if !self.paths.lock().restoring.contains(path) {
            return error;
        }
        self.site.report_left_out(path, &error.to_string());
        SpawnError::Start(Exit::Ignored)
    }

    /// Turns a record into a child. Reports it and returns `None` if this node cannot do that
    /// (DT-2).
    fn restore(&self, supervisor: &str, id: String, added: Added) -> Option<ChildParts> {
        let Added { kind, args, encoded_by, mut settings, .. } = added;
        let path = format!("{supervisor}{id}");
        let seed = self.site.root.seed(&kind, encoded_by, args.into_vec());
        let seed = seed.inspect_err(|why| self.site.report_left_out(&path, why)).ok()?;
        if let Place::On(node) = &mut settings.place {
            *node = self.site.incarnation(*node).unwrap_or(*node);
        }
        self.paths.lock().restoring.insert(path);
        Some(ChildParts { id, seed, settings })
    }
}

impl Spawner for Recorder {
    fn next_id(&self) -> ActorId {
        self.site.engine.next_id()
    }

    fn start(&self, request: Request) -> BoxFuture<'static, Result<Started, SpawnError>> {
        Box::pin(self.clone().start_and_record(request))
    }

    fn child_stopped(&self, TreePath { child, .. }: &TreePath) {
        // Only a child that has finished loses its record. A child that could not be restored, or that
        // stops because its node does, must be started by the next root.
        let is_kept = self.paths.lock().restoring.contains(child) || self.site.engine.is_stopping();
        if !is_kept && !self.is_declared(child) {
            self.state.update(child, |_| None);
        }
    }
}

impl TreeStore for Recorder {
    fn added_children(&self, supervisor: &str, declared: &[&str]) -> Vec<ChildParts> {
        self.paths.lock().declared.extend(declared.iter().map(|id| format!("{supervisor}{id}")));
        // A child that the program declares by now is started from its spec, not from its record.
        let added_here = |(path, child): (&String, &ChildRecord)| {
            let id = path.strip_prefix(supervisor).filter(|id| !id.contains('/'))?;
            Some((id.to_owned(), child.added.clone().filter(|_| !declared.contains(&id))?))
        };
        let mut added: Vec<_> =
            self.state.read(|tree| tree.children.iter().filter_map(added_here).collect());
        added.sort_by_key(|(_, added)| added.order);
        added.into_iter().filter_map(|(id, added)| self.restore(supervisor, id, added)).collect()
    }

    fn restarts(&self, supervisor: &str) -> Vec<Duration> {
        // As in any tree, a supervisor that its parent restarts has its whole budget again.
        if !self.paths.lock().supervisors.insert(supervisor.to_owned()) {
            self.state.update_restarts(supervisor, Vec::clear);
        }
        let now = self.site.runtime.clock.now();
        let times = self.state.read(|tree| tree.restarts.get(supervisor).cloned());
        times.into_iter().flatten().map(|time| duration(now.saturating_sub(time))).collect()
    }

    fn restarted(&self, supervisor: &str, max: u32) {
        // What fails while the node stops must not use up the restarts of the next root.
        if self.site.engine.is_stopping() {
            return;
        }
        self.state.update_restarts(supervisor, |times| {
            times.push(self.site.runtime.clock.now());
            times.drain(..times.len().saturating_sub(RESTARTS_MAX.min(max as usize)));
        });
    }

    fn deleted(&self, child: &str) {
        let below = format!("{child}/");
        let mut paths: Vec<_> = self.state.read(|tree| {
            let later = tree.children.range(below.clone()..).map(|(path, _)| path);
            later.take_while(|path| path.starts_with(&below)).cloned().collect()
        });
        paths.push(child.to_owned());
        for path in paths {
            self.paths.lock().declared.remove(&path);
            self.paths.lock().restoring.remove(&path);
            self.state.update(&path, |_| None);
        }
    }
}

impl Replication for Recorder {
    fn replicas(&self) -> usize {
        self.site.directory.view().hosts.len()
    }

    fn flush(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.state.flushed())
    }
}
