//! The handle of a running tree.

use std::any::Any;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use mobula_actors::id::{ActorId, Epoch};
use mobula_actors::spawner::{IntoSeed, Spawner};
use mobula_actors::{Actor, ActorRef, CallError, Engine, NameError, Reply};
use tokio::sync::oneshot;

use crate::directory::{Directory, Reference, Replication};
use crate::dynamic::Template;
use crate::error::{SuperviseError, TreeError};
use crate::giving_up::Pauses;
use crate::info::{ChildInfo, Counts};
use crate::previous::PreviousChild;
use crate::spec::{ChildSpec, SupervisorSpec};
use crate::supervisor::{Msg, Supervisor};
use crate::supervisor_args::SupervisorArgs;

/// The timeout for answers. Starts and stops have shorter limits of their own.
const ANSWER_WITHIN: Duration = Duration::from_secs(86_400);

/// How long the children of a tree may take to stop when the time of its drain is up.
const STOP_AFTER_DRAIN: Duration = Duration::from_secs(25);

/// Starts a tree on `engine`. `spawner` starts its children, on this node or on others. Returns
/// when all static children have started.
///
/// # Errors
/// Returns [`SuperviseError`]; the children that had started have been stopped in reverse order.
///
/// # Cancel safety
/// If the future is dropped, the tree and its children are killed.
pub async fn supervise(
    engine: &Engine,
    spawner: Arc<dyn Spawner>,
    spec: SupervisorSpec,
) -> Result<Tree, SuperviseError> {
    resume(engine, spawner, spec, Vec::new()).await
}

/// Restarts a tree whose root was lost. `former` lists its children as they were left. Those that
/// are also in the spec keep their actor ids, and are adopted where they are still running.
///
/// # Errors
/// As for [`supervise`]. Adopted children have been stopped with the others.
///
/// # Cancel safety
/// As for [`supervise`].
pub async fn resume(
    engine: &Engine,
    spawner: Arc<dyn Spawner>,
    spec: SupervisorSpec,
    previous: Vec<PreviousChild>,
) -> Result<Tree, SuperviseError> {
    spec.check()?;
    spec.warn_of_restarts();
    let args = SupervisorArgs::root(spec, spawner, previous);
    let (directory, failure) = (args.directory.clone(), args.failure.clone());
    match engine.spawn(Supervisor::actor(args)).await {
        Ok(supervisor) => {
            directory.previous_children.clear();
            Ok(Tree::new(supervisor, directory, String::new()))
        }
        Err(error) => Err(failure.get().cloned().unwrap_or(SuperviseError::Spawn(error))),
    }
}

/// A handle to a running tree. Dropping it does not stop the tree.
#[derive(Clone)]
pub struct Tree {
    supervisor: ActorRef<Msg>,
    pub(crate) directory: Arc<Directory>,
    /// Empty for the root; otherwise it ends with a slash.
    path: String,
    /// The template of a dynamic supervisor, once it is known.
    template: Arc<OnceLock<Template>>,
}

impl Tree {
    fn new(supervisor: ActorRef<Msg>, directory: Arc<Directory>, path: String) -> Self {
        Self { supervisor, directory, path, template: Arc::default() }
    }

    /// Finds the tree whose supervisor has this name on the node of `engine`
    /// ([`SupervisorSpec::named`]). It can be a part of a larger tree.
    ///
    /// # Errors
    /// Returns [`NameError::Unknown`], [`NameError::Ended`], or [`NameError::OtherProtocol`] if
    /// another actor has the name.
    pub async fn named(engine: &Engine, name: &str) -> Result<Self, NameError> {
        let supervisor = engine.lookup::<Msg>(name)?;
        let place = supervisor.call(Msg::Place).timeout(ANSWER_WITHIN).await;
        let (directory, path) = place.map_err(|_: CallError| NameError::Ended(name.into()))?;
        Ok(Self::new(supervisor, directory, path))
    }

    /// Returns the part of the tree under the supervisor with this path; `None` if there is none.
    /// Requests go to that supervisor. If it is stopped, its parent restarts it as its spec says.
    /// The handle stays valid over all runs of the supervisor.
    #[must_use]
    pub fn below(&self, id: &str) -> Option<Self> {
        let path = format!("{}{id}", self.path);
        let supervisor = self.directory.get::<Msg>(&path)?;
        Some(Self::new(supervisor, self.directory.clone(), path + "/"))
    }

    /// Returns the number of living nodes that store what is needed to continue the tree after the
    /// loss of its root, the root's node included. As long as there are 3 or more, any one node can
    /// be lost. It is 1 for a tree that is not [on the cluster](SupervisorSpec::on_cluster).
    ///
    /// A node that has just joined stores the tree within milliseconds. Before you take down the
    /// next node of a cluster, wait until this returns at least 3:
    ///
    /// ```
    /// # async fn wait(tree: mobula_supervision::Tree) {
    /// while tree.copies() < 3 {
    ///     tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn copies(&self) -> usize {
        self.directory.replicas().unwrap_or(1)
    }

    /// Returns the number of replicas for the root of a tree that can outlive its node.
    pub(crate) fn recorded_replicas(&self) -> Option<usize> {
        self.directory.replicas().filter(|_| self.path.is_empty())
    }

    /// Connects the tree with its copies on other nodes. Internal: no promise of stability.
    #[doc(hidden)]
    pub fn replicate_with(&self, replication: impl Replication + 'static) {
        // Only the node that starts the root calls this, once.
        let _ = self.directory.replication.set(Box::new(replication));
    }

    /// Starts a child of a dynamic supervisor, made by its template. Stop it with
    /// [`Tree::end_child`].
    ///
    /// # Errors
    /// Returns [`TreeError::NoTemplate`] if the supervisor is not dynamic or its children are not
    /// `A`s, [`TreeError::Spec`] if the template made a significant child, or the reason why the
    /// child did not start. The child is not kept.
    ///
    /// # Cancel safety
    /// As for [`Tree::spawn`].
    pub async fn start_child<A: Actor>(
        &self,
        args: A::Args,
    ) -> Result<ActorRef<A::Msg>, TreeError> {
        let template = match self.template.get() {
            Some(template) => template.clone(),
            None => {
                let template = self.ask(Msg::Template).await?.ok_or(TreeError::NoTemplate)?;
                self.template.get_or_init(|| template).clone()
            }
        };
        let made = template.make::<A::Args, A::Msg>(args);
        let (seed, settings) = made.ok_or(TreeError::NoTemplate)?;
        let child = ChildSpec::new(String::new(), seed, settings);
        let reference = self.ask(|reply| Msg::StartChild { child, reply }).await??;
        typed(&reference).ok_or(TreeError::NoTemplate)
    }

    /// Stops a child of a dynamic supervisor and waits until it has ended.
    ///
    /// # Errors
    /// Returns [`TreeError::Unknown`] if the child has ended, [`TreeError::NoTemplate`] if the
    /// supervisor is not dynamic, or [`TreeError::Stopped`].
    pub async fn end_child<M: Send + 'static>(&self, child: &ActorRef<M>) -> Result<(), TreeError> {
        let actor = child.id();
        self.ask(|reply| Msg::EndChild { actor, reply }).await?
    }

    /// Starts another supervisor after the existing children. Like every child that is added at run
    /// time, it is not restarted with its parent.
    ///
    /// # Errors
    /// As for [`Tree::spawn`], and [`TreeError::Spec`].
    pub async fn spawn_supervisor(
        &self,
        id: impl Into<String>,
        spec: SupervisorSpec,
    ) -> Result<Self, TreeError> {
        let id = id.into();
        spec.warn_of_restarts();
        let path = format!("{}{id}/", self.path);
        let child = ChildSpec::supervisor(id.clone(), spec);
        let reference = self.ask(|reply| Msg::Spawn { child, reply }).await??;
        let supervisor = typed(&reference).ok_or(TreeError::Unreachable(id))?;
        Ok(Self::new(supervisor, self.directory.clone(), path))
    }

    /// Counts the children of the supervisor; all counts are zero once it has stopped.
    pub async fn count(&self) -> Counts {
        self.ask(Msg::Count).await.unwrap_or_default()
    }

    /// Starts another child after the existing ones. It ends when its supervisor ends, and is not
    /// restarted with it.
    ///
    /// In a tree [on the cluster](SupervisorSpec::on_cluster), a child that can run on other nodes outlives
    /// the root like the children of the spec. The call waits up to 5 s until other nodes store the child.
    ///
    /// # Errors
    /// Returns [`TreeError::AlreadyStarted`], [`TreeError::AlreadyPresent`], [`TreeError::Spec`],
    /// [`TreeError::Dynamic`], or the reason why the child did not start.
    ///
    /// # Cancel safety
    /// If the future is dropped, the child may still be started, and is then supervised.
    ///
    /// # Examples
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// let spec = Supervisor::spec(Strategy::OneForOne);
    /// let tree = supervise(&engine, Arc::new(engine.clone()), spec).await?;
    /// let counter = tree.spawn("visitors", Counter::spec(1)).await?;
    /// assert_eq!(counter.call(CounterMsg::Get).await?, 1);
    /// tree.terminate("visitors").await?;
    /// tree.delete("visitors").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn spawn<S: IntoSeed>(
        &self,
        id: impl Into<String>,
        spec: S,
    ) -> Result<ActorRef<S::Msg>, TreeError> {
        let (id, (seed, settings)) = (id.into(), spec.into_seed());
        let name = id.clone();
        let child = ChildSpec::new(id, seed, settings);
        let reference = self.ask(|reply| Msg::Spawn { child, reply }).await??;
        self.directory.flush().await;
        typed(&reference).ok_or(TreeError::Unreachable(name))
    }

    /// Returns a reference to a child by its path: its id, or `supervisor/id` for a nested child.
    /// The reference stays valid when the child is restarted. Returns `None` if there is no such
    /// child or it takes other messages.
    ///
    /// # Examples
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// let spec = Supervisor::spec(Strategy::OneForOne).child("visitors", Counter::spec(0));
    /// let tree = supervise(&engine, Arc::new(engine.clone()), spec).await?;
    /// let visitors = tree.child("visitors").ok_or("no such child")?;
    /// visitors.cast(CounterMsg::Add(1))?;
    /// visitors.cast(CounterMsg::Fail)?;
    ///
    /// // The same reference reaches the restarted child.
    /// assert_eq!(visitors.call(CounterMsg::Get).await?, 0);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn child<M: Send + 'static>(&self, id: &str) -> Option<ActorRef<M>> {
        if self.path.is_empty() {
            return self.directory.get(id);
        }
        self.directory.get(&format!("{}{id}", self.path))
    }

    /// Lists the children of the supervisor in start order; empty once the tree has stopped.
    pub async fn children(&self) -> Vec<ChildInfo> {
        let snapshot = self.ask(|reply| Msg::Snapshot { dynamic_max: usize::MAX, reply }).await;
        snapshot.map_or_default(|snapshot| snapshot.children)
    }

    /// Stops a child and waits until it has ended. The child is kept, unless it is temporary, and
    /// can be restarted or deleted. Does nothing if the child is already stopped.
    ///
    /// # Errors
    /// Returns [`TreeError::Unknown`] or [`TreeError::Stopped`].
    pub async fn terminate(&self, id: &str) -> Result<(), TreeError> {
        self.ask(|reply| Msg::Terminate { id: id.into(), reply }).await??;
        self.directory.flush().await;
        Ok(())
    }

    /// Starts a stopped child. Existing references to it only stay valid if the child can move
    /// between nodes; get a new one with [`Tree::child`].
    ///
    /// # Errors
    /// Returns [`TreeError::Running`], [`TreeError::Busy`], [`TreeError::Unknown`], or the reason
    /// why the child did not start. It then stays stopped.
    pub async fn restart(&self, id: &str) -> Result<(), TreeError> {
        let restarted = self.ask(|reply| Msg::Restart { id: id.into(), reply }).await?;
        self.directory.flush().await;
        match restarted {
            Ok(_) | Err(TreeError::Unreachable(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Removes a stopped child. In a durable tree, the call waits until the journal has that change.
    ///
    /// # Errors
    /// Returns [`TreeError::Running`], [`TreeError::Busy`] or [`TreeError::Unknown`].
    pub async fn delete(&self, id: &str) -> Result<(), TreeError> {
        self.ask(|reply| Msg::Delete { id: id.into(), reply }).await??;
        self.directory.flush().await;
        Ok(())
    }

    /// Stops the children in reverse order, then the supervisor, and waits until it has ended.
    /// After `timeout`, the remaining actors are killed, each at the next point where it waits. The
    /// call returns when they have ended, at most 5 s later.
    pub async fn stop(&self, timeout: Duration) {
        let mut ended = self.ended();
        self.supervisor.stop();
        if tokio::time::timeout(timeout, &mut ended).await.is_err() {
            self.supervisor.kill();
            // The sender is dropped with the run of the supervisor.
            let _ = ended.await;
            self.directory.orphans.wait_until_ended().await;
        }
    }

    /// Like [`stop`](Self::stop), but each child first handles the messages that it has accepted, and its
    /// pipes. It accepts no more from the moment when its turn has come. After `timeout`, the remaining
    /// children are stopped as usual, and their waiting messages are dead letters.
    pub async fn drain(&self, timeout: Duration) {
        let timeout = timeout.min(mobula_actors::DEADLINE_MAX);
        self.draining(timeout, self.stop(timeout + STOP_AFTER_DRAIN)).await;
    }

    /// Gives the children that stop during `work` up to `timeout` for their waiting messages.
    pub(crate) async fn draining<T>(&self, timeout: Duration, work: impl Future<Output = T>) -> T {
        let entry = (self.path.clone(), tokio::time::Instant::now() + timeout);
        self.directory.drains.lock().push(entry.clone());
        let result = work.await;
        self.directory.drains.lock().retain(|other| *other != entry);
        result
    }

    /// Ends the supervisor because a newer root has taken its place. Its children are killed.
    pub fn fence(&self, newer: Epoch) {
        self.supervisor.fence(newer);
    }

    /// Waits until the supervisor has ended and returns its exit:
    /// [`Exit::MaxIntensity`](mobula_actors::Exit) if it gave up,
    /// [`Exit::NoProc`](mobula_actors::Exit) if it had already ended.
    ///
    /// A tree [on the cluster](SupervisorSpec::on_cluster) that gives up reports that here too, although it
    /// starts its children again after a pause.
    pub async fn wait(&self) -> mobula_actors::Exit {
        let (mut ended, mut paused) = (pin!(self.wait_past_pauses()), pin!(self.pauses().wait()));
        poll_fn(|cx| match ended.as_mut().poll(cx) {
            Poll::Pending if self.path.is_empty() => {
                paused.as_mut().poll(cx).map(|()| mobula_actors::Exit::MaxIntensity)
            }
            ended => ended,
        })
        .await
    }

    /// Like [`wait`](Self::wait), but a pause is no end. Internal: no promise of stability.
    #[doc(hidden)]
    pub async fn wait_past_pauses(&self) -> mobula_actors::Exit {
        self.ended().await.unwrap_or(mobula_actors::Exit::NoProc)
    }

    /// Returns the actor id of the supervisor.
    #[must_use]
    pub fn actor(&self) -> ActorId {
        self.supervisor.id()
    }

    /// The id of the supervisor; `tree` for the root.
    pub(crate) fn name(&self) -> String {
        let path = self.path.trim_end_matches('/');
        if path.is_empty() { "tree".into() } else { path.into() }
    }

    pub(crate) fn pauses(&self) -> &Pauses {
        &self.directory.pauses
    }

    /// Converts a path from the root into one from here.
    pub(crate) fn within<'a>(&self, id: &'a str) -> &'a str {
        id.trim_prefix(&self.path)
    }

    fn ended(&self) -> oneshot::Receiver<mobula_actors::Exit> {
        let (told, ended) = oneshot::channel();
        self.supervisor.on_down(Box::new(move |down| {
            // The waiting future may have been dropped.
            let _ = told.send(down.exit);
        }));
        ended
    }

    pub(crate) async fn ask<T: Send + 'static>(
        &self,
        request: impl FnOnce(Reply<T>) -> Msg,
    ) -> Result<T, TreeError> {
        let answer = self.supervisor.call(request).timeout(ANSWER_WITHIN).await;
        answer.map_err(|_: CallError| TreeError::Stopped)
    }
}

fn typed<M: Send + 'static>(reference: &Reference) -> Option<ActorRef<M>> {
    let reference: &(dyn Any + Send + Sync) = &**reference;
    reference.downcast_ref::<ActorRef<M>>().cloned()
}

impl fmt::Debug for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tree({})", self.supervisor.id())
    }
}
