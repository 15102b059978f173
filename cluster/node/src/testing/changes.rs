//! Adds, drains, replaces, kills, pauses and separates the nodes of a test.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mobula_actors::Fault;
use mobula_actors::carrier::BoxFuture;
use mobula_net::Identity;
use mobula_supervision::SuperviseError;
use tokio::task::JoinHandle;

use super::hosts::{Host, Lasting};
use super::{Cluster, PATIENCE, eventually};
use crate::{Node, NodeBuilder, Standing};

/// One version of the program that the nodes of a test run.
///
/// # Examples
/// ```
/// # mod mobula { pub use mobula_node::testing; }
/// use mobula::testing::{Cluster, Program};
///
/// # #[tokio::main]
/// # async fn main() {
/// let (cluster, program) = (Cluster::new(), Program::new(|node| node.label("shop")));
/// let (first, second) = (cluster.add(&program).await, cluster.add(&program).await);
/// let third = cluster.replace(&first, &program).await;
/// cluster.kill(&second);
/// assert_eq!(cluster.nodes()[0].id(), third.id());
/// # }
/// ```
#[derive(Clone)]
pub struct Program {
    configure: Arc<dyn Fn(NodeBuilder) -> NodeBuilder + Send + Sync>,
    main: Arc<dyn Fn(Node) -> BoxFuture<'static, Result<(), Fault>> + Send + Sync>,
}

/// A node that [`Cluster::add`] has started. Like a process, it can be paused and killed.
pub(super) struct Process {
    /// The fields are dropped in this order: the node resumes, and then ends with its host.
    pauses: Vec<Lasting>,
    pub(super) host: Box<dyn Host>,
    node: Node,
    #[cfg_attr(not(feature = "simulation"), expect(dead_code, reason = "only a restart needs it"))]
    pub(super) identity: Identity,
    pub(super) program: Program,
}

impl Program {
    /// Creates a program whose nodes `configure` builds.
    pub fn new(configure: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static) -> Self {
        Self { configure: Arc::new(configure), main: Arc::new(|_| Box::pin(async { Ok(()) })) }
    }

    /// Runs `main` on each node once it has joined.
    #[must_use]
    pub fn then<F>(self, main: impl Fn(Node) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), Fault>> + Send + 'static,
    {
        let (before, main) = (self.main, Arc::new(main));
        let both = move |node: Node| {
            let (before, main) = (before(node.clone()), main.clone());
            Box::pin(async move {
                before.await?;
                main(node).await
            }) as BoxFuture<'static, _>
        };
        Self { main: Arc::new(both), ..self }
    }

    /// Lets each node start or declare this tree on the cluster.
    #[must_use]
    pub fn with_tree(self, spec: mobula_supervision::SupervisorSpec) -> Self {
        self.then(move |node| {
            let spec = spec.clone();
            async move {
                match node.supervise(spec).await {
                    Ok(_) | Err(SuperviseError::Exists { .. }) => Ok(()),
                    Err(error) => Err(error.into()),
                }
            }
        })
    }

    pub(super) fn run_on(&self, node: &Node) -> JoinHandle<Result<(), Fault>> {
        node.0.engine.runtime().spawn((self.main)(node.clone()))
    }
}

impl Cluster {
    /// Starts a node that joins the nodes that were added before, and returns when its program has run.
    /// Its actors share one thread.
    ///
    /// # Panics
    /// Panics if the node does not start or join, or if its program fails.
    pub async fn add(&self, program: &Program) -> Node {
        self.check_undisturbed();
        let others = self.nodes();
        let join = |node: NodeBuilder| node.join(others.iter().flat_map(Node::addresses));
        let launched = self.launch(Identity::generate(), join, program).await;
        let node = launched.unwrap_or_else(|why| panic!("a node did not start: {why}"));
        eventually(async || {
            others
                .iter()
                .all(|other| other.is_fenced() || (knows(other, &node) && knows(&node, other)))
        })
        .await;
        match program.run_on(&node).await {
            Ok(Ok(())) => node,
            failed => panic!("the program of a node has failed: {failed:?}"),
        }
    }

    /// Returns the nodes that were [added](Self::add) and have not ended, the oldest first.
    #[must_use]
    pub fn nodes(&self) -> Vec<Node> {
        self.processes.lock().iter().map(|process| process.node.clone()).collect()
    }

    /// [Shuts a node down](Node::shut_down) as SIGTERM does, with all the time that it needs.
    ///
    /// # Panics
    /// Like all methods that take a node, this panics unless it is one of [`nodes`](Self::nodes).
    pub async fn drain(&self, node: &Node) {
        self.check_undisturbed();
        let (runtime, own) = (self.with(node, |_| node.0.engine.runtime().clone()), node.clone());
        if let Err(error) = runtime.spawn(async move { own.shut_down(PATIENCE).await }).await {
            panic!("a node did not shut down: {error}");
        }
        self.kill(node);
    }

    /// Adds a node with `program` and then drains `node`, as one step of a rolling deploy does.
    pub async fn replace(&self, node: &Node, program: &Program) -> Node {
        let new = self.add(program).await;
        self.drain(node).await;
        new
    }

    /// Ends a node at once and without a word to the others, as SIGKILL does.
    pub fn kill(&self, node: &Node) {
        self.check_undisturbed();
        self.end(node);
    }

    /// Stops the threads of a node until [`heal`](Self::heal), as SIGSTOP does. Its connections stay open.
    pub fn pause(&self, node: &Node) {
        self.with(node, |process| process.pauses.push(process.host.pause(node)));
    }

    /// Separates `side` from all other nodes until [`heal`](Self::heal). The connections between them are
    /// closed, and new connections are refused.
    pub fn partition(&self, side: &[Node]) {
        for node in side {
            self.with(node, |_| cut_off(node, Some(side)));
        }
    }

    /// Ends all pauses and partitions. A node that the others have declared dead meanwhile is
    /// [fenced](Node::is_fenced) when it hears of that.
    pub fn heal(&self) {
        for process in self.processes.lock().iter_mut() {
            process.pauses.clear();
            process
                .node
                .cluster()
                .and_then(|cluster| cluster.peers.net(|net| net.admit_only(None)));
        }
    }

    /// Starts a node on a host of its own, without running its program.
    pub(super) async fn launch(
        &self,
        identity: Identity,
        locate: impl FnOnce(NodeBuilder) -> NodeBuilder,
        program: &Program,
    ) -> Result<Node, Fault> {
        let (host, builder) = (self.site.new_host(), locate(self.member_with(identity.clone())));
        let node = host
            .runtime()
            .spawn(self.site.configure(builder, &*program.configure).start())
            .await??;
        let (pauses, program) = (Vec::new(), program.clone());
        self.processes.lock().push(Process { pauses, host, node: node.clone(), identity, program });
        Ok(node)
    }

    pub(super) fn end(&self, node: &Node) {
        self.with(node, |_| cut_off(node, None));
        let ended =
            Vec::from_iter(self.processes.lock().extract_if(.., |it| it.node.id() == node.id()));
        drop(ended);
    }

    pub(super) fn check_undisturbed(&self) {
        assert!(
            !self.is_disturbed.load(Ordering::Relaxed),
            "while `disturb` runs, it alone starts and ends nodes: do this before or after it"
        );
    }

    pub(super) fn with<R>(&self, node: &Node, change: impl FnOnce(&mut Process) -> R) -> R {
        match self.processes.lock().iter_mut().find(|process| process.node.id() == node.id()) {
            Some(process) => change(process),
            None => panic!("{node:?} has ended, or was not started by `Cluster::add`"),
        }
    }
}

/// Whether `node` sees that `other` lives, and what it offers.
pub(super) fn knows(node: &Node, other: &Node) -> bool {
    let is_other = |it: &crate::NodeStatus| {
        Some(it.node) == other.id() && it.standing == Standing::Alive && it.record_age.is_some()
    };
    node.statuses().iter().any(is_other)
}

pub(super) fn cut_off(node: &Node, side: Option<&[Node]>) {
    let kept = side.unwrap_or_default().iter().filter_map(Node::id).map(|id| id.key).collect();
    node.cluster().and_then(|cluster| cluster.peers.net(|net| net.admit_only(Some(kept))));
}

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Program")
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt(f)
    }
}
