//! Runs a tree on this node for one term.

use std::collections::BTreeSet;
use std::sync::Arc;

use mobula_actors::Exit;
use mobula_actors::id::{Epoch, NodeId};
use mobula_node::STOP_TIMEOUT;
use mobula_supervision::{PreviousChild, SuperviseError, SupervisorSpec, Tree};
use tokio::sync::SetOnce;

use super::child::Departure;
use super::format::{ChildRecord, Record};
use super::recorder::Recorder;
use super::site::Site;
use super::state::TreeState;
use crate::run::{Halt, Run};
use crate::status::{Condition, Status};

/// How a term has ended.
#[derive(Clone)]
pub(super) enum Ending {
    NotStarted(SuperviseError),
    Exited(Exit),
    /// The node stops, and the tree is to continue.
    Left,
}

/// Dropping this kills what is left of the tree.
pub(super) struct Root {
    site: Arc<Site>,
    recorder: Recorder,
    term: u64,
    tree: SetOnce<Tree>,
    ending: SetOnce<Ending>,
}

impl Root {
    /// Reads the tree and stores its next term.
    pub(super) async fn load(site: &Arc<Site>, run: &mut Run) -> Result<Self, Halt> {
        let tree = Record::load(run).await?;
        site.wait_for_nodes(&tree).await;
        let (term, reason) = (tree.term + 1, format!("its root is on node {}", site.me));
        let state = TreeState::new(Record { term, root: Some(site.me), ..tree });
        run.set_condition(Condition::new(Status::Running, &reason, None));
        state.save(run).await?;
        let recorder = Recorder::new(site.clone(), state);
        Ok(Self {
            site: site.clone(),
            recorder,
            term,
            tree: SetOnce::new(),
            ending: SetOnce::new(),
        })
    }

    /// Starts the tree, passes it to `started`, and stores its changes until it ends.
    pub(super) async fn run(
        &self,
        run: &mut Run,
        spec: SupervisorSpec,
        started: impl FnOnce(&Tree),
    ) -> Result<Ending, Halt> {
        let live = async {
            let ending = self.live(spec, started).await.unwrap_or_else(Ending::NotStarted);
            // This is the only place that sets it.
            let _ = self.ending.set(ending);
            std::future::pending().await
        };
        tokio::select! {
            ended = self.keep_saved(run) => ended,
            never = live => never,
        }
    }

    async fn keep_saved(&self, run: &mut Run) -> Result<Ending, Halt> {
        let (state, mut changes) = (&self.recorder.state, self.site.changes());
        loop {
            tokio::select! {
                () = state.changed.notified() => state.save(run).await?,
                _ = changes.next(None) => run.check().await?,
                ending = self.ending.wait() => {
                    run.set_condition(ending.condition());
                    return state.save(run).await.map(|()| ending.clone());
                }
            }
        }
    }

    async fn live(
        &self,
        spec: SupervisorSpec,
        started: impl FnOnce(&Tree),
    ) -> Result<Ending, SuperviseError> {
        let tree = Box::pin(self.start(spec)).await?;
        let leave = async {
            self.recorder.state.flushed().await;
            started(&tree);
            self.site.stopping.wait().await;
        };
        tokio::select! {
            biased;
            exit = tree.wait() => if !self.site.engine.is_stopping() {
                return Ok(Ending::Exited(exit));
            },
            () = leave => self.leave(&tree).await,
        }
        Ok(Ending::Left)
    }

    async fn start(&self, spec: SupervisorSpec) -> Result<Tree, SuperviseError> {
        let (recorder, (children, makers)) =
            (Arc::new(self.recorder.clone()), self.previous_children());
        let spec = spec.stored_in(recorder.clone());
        let is_outdated = |path: &str, actor, epoch| {
            let is_later = |child: &ChildRecord| child.actor != actor || child.writer > Some(epoch);
            self.recorder.state.read(|tree| tree.children.get(path).is_some_and(is_later))
        };
        let tree =
            self.site.root.resume_after(spec, recorder, children, makers, is_outdated).await?;
        tree.replicate_with(self.recorder.clone());
        // This is the only place that sets it.
        let _ = self.tree.set(tree.clone());
        Ok(tree)
    }

    /// A child keeps its id, and so its references, if other nodes can confirm that its maker is dead.
    fn previous_children(&self) -> (Vec<PreviousChild>, BTreeSet<NodeId>) {
        let state = &self.recorder.state;
        let mut makers: BTreeSet<_> =
            state.read(|tree| tree.children.values().map(|child| child.made_by).collect());
        makers.retain(|maker| self.site.has_ended(*maker));
        let previous = |(path, child): (&String, &ChildRecord)| PreviousChild {
            id: path.clone(),
            actor: if makers.contains(&child.made_by) {
                child.actor
            } else {
                self.site.engine.next_id()
            },
            last: Epoch::before_term(self.term),
            run: None,
            state: None,
        };
        (state.read(|tree| tree.children.iter().map(previous).collect()), makers)
    }

    async fn leave(&self, tree: &Tree) {
        let is_last = self.site.directory.view().staying.iter().all(|node| *node == self.site.me);
        let departure = if is_last { Departure::Suspend } else { Departure::HandOver };
        self.recorder.departure.get_or_init(|| departure);
        tree.stop(STOP_TIMEOUT).await;
    }
}

impl Drop for Root {
    fn drop(&mut self) {
        if let Some(tree) = self.tree.get() {
            tree.fence(Epoch::before_term(self.term + 1).next());
        }
        self.recorder.state.close();
    }
}

impl Ending {
    fn condition(&self) -> Condition {
        let (status, reason) = match self {
            Self::NotStarted(error) => (Status::Failing, error.to_string()),
            Self::Exited(exit) if exit.is_abnormal() => (
                Status::Stuck,
                format!("it has ended: {exit}\ncorrect the cause, then use `mobula flows retry`"),
            ),
            Self::Exited(_) => (Status::Completed, String::new()),
            Self::Left => (Status::Waiting, "a node for its root".into()),
        };
        Condition::new(status, &reason, None)
    }
}
