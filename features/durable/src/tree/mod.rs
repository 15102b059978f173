//! Supervision trees that come back after a full stop.
//!
//! The program says what should run, and the journal what was: added children, checkpoints, nodes and
//! recent restarts. Like an entity, a tree is a fenced row with records. The node that holds the row
//! runs the `root`, and the other nodes with the same spec stand by.

mod child;
mod format;
mod recorder;
mod root;
mod site;
mod state;

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::SpawnBoxed;
use mobula_keyed::sharding::Directory;
use mobula_node::extension::StoredRoot;
use mobula_node::{Node, extension};
use mobula_supervision::{SuperviseError, SupervisorSpec, Tree};
use tokio::sync::{RwLock, SetOnce, oneshot};
use tokio::time::{Instant, sleep};

use self::root::{Ending, Root};
use self::site::Site;
use crate::codec::Name;
use crate::run::{Halt, Run};
use crate::runtime::Runtime;
use crate::status::Status;
use crate::store::sql;

/// How long a replaced root without a majority leaves the tree to the other side of a partition.
const YIELD_TIMEOUT: Duration = Duration::from_secs(60);
/// How often it looks for a majority in the meantime.
const MAJORITY_INTERVAL: Duration = Duration::from_secs(1);

/// The tree if its root has started on this node; `None` if another node has it.
type Outcome = Result<Option<Tree>, SuperviseError>;

/// The durable trees of a node.
pub(crate) struct Trees {
    runtime: Arc<Runtime>,
    directory: Arc<Directory>,
    stopping: Arc<SetOnce<()>>,
    /// Each root holds this for reading.
    roots: Arc<RwLock<()>>,
}

impl Trees {
    pub(crate) fn new(runtime: Arc<Runtime>, directory: Arc<Directory>) -> Self {
        Self { runtime, directory, stopping: Arc::default(), roots: Arc::default() }
    }

    pub(crate) async fn supervise(&self, node: &Node, spec: SupervisorSpec) -> Outcome {
        let site = Arc::new(self.site(node, &spec).map_err(SuperviseError::Bound)?);
        let (caller, outcome) = oneshot::channel();
        let candidate =
            Candidate { site: site.clone(), spec, caller: Some(caller), roots: self.roots.clone() };
        extension::engine(node).runtime().spawn_boxed(async move {
            tokio::select! {
                biased;
                () = site.node_ended() => {}
                () = Box::pin(candidate.run()) => {}
            }
        });
        outcome.await.unwrap_or_else(|_| Err(SuperviseError::Bound("its node has stopped".into())))
    }

    /// Stops the roots on this node, and waits until their last changes are stored.
    pub(crate) async fn stop(&self) {
        // A node can be stopped twice.
        let _ = self.stopping.set(());
        drop(self.roots.write().await);
    }

    fn site(&self, node: &Node, spec: &SupervisorSpec) -> Result<Site, String> {
        let name = spec.name().ok_or("it needs a name: add `.named(..)`")?;
        let taken = || format!("this node already runs {name:?}, or stands by for it");
        let (root, me) = StoredRoot::new(node, name).zip(node.id()).ok_or_else(taken)?;
        Ok(Site {
            name: Name::checked(format::KIND, name).map_err(|error| error.to_string())?,
            me,
            engine: extension::engine(node).clone(),
            root,
            runtime: self.runtime.clone(),
            directory: self.directory.clone(),
            stopping: self.stopping.clone(),
        })
    }
}

/// Runs the root of one tree whenever no other node does.
struct Candidate {
    site: Arc<Site>,
    spec: SupervisorSpec,
    /// Gets the outcome of the first attempt.
    caller: Option<oneshot::Sender<Outcome>>,
    roots: Arc<RwLock<()>>,
}

impl Candidate {
    async fn run(mut self) {
        let mut changes = self.site.changes();
        while !self.site.stopping.initialized() && self.site.directory.node().is_some() {
            if (self.caller.is_some() || self.is_vacant().await)
                && let Some(run) = Run::try_begin(&self.site.runtime, &self.site.name).await
                && let Err(error) = self.serve(run).await
                && self.caller.is_some()
            {
                self.site.root.release();
                return self.answer(Err(error));
            }
            self.answer(Ok(None));
            changes.next(None).await;
        }
    }

    /// Whether the tree should run and has no living root. A tree that has ended needs an operator.
    async fn is_vacant(&self) -> bool {
        let Site { runtime, name, .. } = &*self.site;
        let query = "SELECT node, status, wake_at FROM mobula_actor WHERE kind = $1 AND name = $2";
        let rows = runtime.committer.read(sql!(query, &*name.kind, &*name.name)).await;
        rows.first().is_some_and(|row| {
            let has_ended =
                matches!(row.text(1).map(Status::parse), Ok(Status::Stuck | Status::Completed));
            let has_root =
                row.text(0).is_ok_and(|node| node != runtime.me && runtime.is_living(node));
            !has_root && (!has_ended || row.optional(2).is_some())
        })
    }

    async fn serve(&mut self, mut run: Run) -> Result<(), SuperviseError> {
        let ending = self.term(&mut run).await;
        let (result, error) = match run.unless_fenced(ending).await {
            // The row is kept, because the next root can adopt children only once this node is gone.
            Ok(Ending::Left) => return Ok(()),
            Ok(Ending::Exited(exit)) => (Ok(()), SuperviseError::GaveUp(exit)),
            Ok(Ending::NotStarted(error)) => (Ok(()), error),
            Err(Halt::Stuck(why)) => (Err(Halt::Stuck(why.clone())), SuperviseError::Bound(why)),
            Err(Halt::Fenced) => {
                self.answer(Ok(None));
                run.end(Err(Halt::Fenced)).await;
                self.yield_to_majority().await;
                return Ok(());
            }
        };
        run.end(result).await;
        Err(error)
    }

    async fn term(&mut self, run: &mut Run) -> Result<Ending, Halt> {
        let _running = self.roots.clone().read_owned().await;
        let root = Root::load(&self.site, run).await?;
        root.run(run, self.spec.clone(), |tree| self.answer(Ok(Some(tree.clone())))).await
    }

    async fn yield_to_majority(&self) {
        let deadline = Instant::now() + YIELD_TIMEOUT;
        while Instant::now() < deadline && !self.site.runtime.reaches_majority().await {
            sleep(MAJORITY_INTERVAL).await;
        }
    }

    fn answer(&mut self, outcome: Outcome) {
        if let Some(caller) = self.caller.take() {
            // The tree continues even if the caller has stopped waiting.
            let _ = caller.send(outcome);
        }
    }
}
