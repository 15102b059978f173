//! The spec of a supervisor and its static children.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::Restart;
use mobula_actors::spawner::IntoSeed;

use crate::dynamic::Template;
use crate::event::Event;
use crate::stored::TreeStore;
use crate::strategy::{AutoShutdown, Strategy};

mod check;
mod child;
mod parts;

use child::Body;
pub(crate) use child::{ChildSpec, PreparedChild, Recipe};
pub use parts::{ChildParts, Parts};

/// The default number of restarts within [`PERIOD_DEFAULT`], as in OTP.
pub const INTENSITY_DEFAULT: u32 = 1;
/// The default period of the restart intensity.
pub const PERIOD_DEFAULT: Duration = Duration::from_secs(5);
/// The number of infrastructure failures within [`INFRA_PERIOD`] that a supervisor tolerates.
pub const INFRA_MAX: u32 = 100;
/// The period of the budget for infrastructure failures.
pub const INFRA_PERIOD: Duration = Duration::from_secs(60);

/// A warning is logged if a tree allows more restarts than this before it gives up. The limits of
/// nested supervisors multiply.
pub const RESTARTS_WARN: u64 = 1_000;

/// The maximum depth of nested supervisors in one spec, which is traversed recursively.
pub(crate) const LEVELS_MAX: usize = 64;

/// Returns whether a supervisor is needed.
pub(crate) type Needed = Arc<dyn Fn() -> bool + Send + Sync>;

/// An event hook. It is called in the supervisor's task, so it must not block.
pub type Hook = Arc<dyn Fn(&Event) + Send + Sync>;

/// Describes a supervisor and its static children, which are restarted with it.
///
/// # Examples
/// ```
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let engine = Engine::new(1, tokio::runtime::Handle::current());
/// let storage = Supervisor::spec(Strategy::RestForOne)
///     .child("index", Counter::spec(1))
///     .child("cache", Counter::spec(2));
/// let spec = Supervisor::spec(Strategy::OneForOne)
///     .intensity(3, Duration::from_secs(10))
///     .child("visitors", Counter::spec(0))
///     .supervisor("storage", storage);
///
/// let tree = supervise(&engine, Arc::new(engine.clone()), spec).await?;
/// let cache = tree.child("storage/cache").ok_or("no cache")?;
/// assert_eq!(cache.call(CounterMsg::Get).await?, 2);
/// tree.stop(Duration::from_secs(5)).await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct SupervisorSpec {
    pub(crate) strategy: Strategy,
    pub(crate) intensity: (u32, Duration),
    pub(crate) backoff: Option<(Duration, Duration)>,
    pub(crate) children: Vec<ChildSpec>,
    pub(crate) hook: Option<Hook>,
    pub(crate) auto_shutdown: AutoShutdown,
    pub(crate) template: Option<Template>,
    /// Checked before each start.
    pub(crate) needed: Option<Needed>,
    pub(crate) name: Option<String>,
    pub(crate) store: Option<Arc<dyn TreeStore>>,
    /// Whether it pauses when it gives up, instead of ending.
    pub(crate) has_pauses: bool,
    on_cluster: bool,
    is_fixed: bool,
    restart: Restart,
    significant: bool,
    /// The depth of nested supervisors, including this one.
    levels: usize,
    /// A child that was left out because it exceeds the depth limit.
    too_deep: Option<String>,
}

impl SupervisorSpec {
    pub(crate) fn new(strategy: Strategy) -> Self {
        Self {
            strategy,
            intensity: (INTENSITY_DEFAULT, PERIOD_DEFAULT),
            backoff: None,
            children: Vec::new(),
            hook: None,
            auto_shutdown: AutoShutdown::Never,
            template: None,
            needed: None,
            name: None,
            store: None,
            has_pauses: false,
            on_cluster: false,
            is_fixed: false,
            restart: Restart::Permanent,
            significant: false,
            levels: 1,
            too_deep: None,
        }
    }

    /// Gives up after more than `max` restarts within `period` (default: 1 in 5 s). Infrastructure
    /// failures have a separate budget of 100 in 60 s.
    ///
    /// A tree [on the cluster](Self::on_cluster) that gives up keeps the checkpoints of its children, and
    /// starts them again after a pause of 1 to 30 s.
    #[must_use]
    pub fn intensity(mut self, max: u32, period: Duration) -> Self {
        self.intensity = (max, period);
        self
    }

    /// Delays restarts by `min` to `max`, doubling each time, for children without a back-off of
    /// their own. By default, restarts after code faults have no delay, and those after repeated
    /// node failures wait 200 ms to 30 s.
    #[must_use]
    pub fn backoff(mut self, min: Duration, max: Duration) -> Self {
        self.backoff = Some((min, max.max(min)));
        self
    }

    /// Adds a child. Children are started in the order in which they are added, and stopped in
    /// reverse order.
    ///
    /// A permanent or transient child can be started many times, so its arguments are cloned. A
    /// child whose arguments are not `Clone` must be temporary:
    ///
    /// ```
    /// # use mobula_actors::{Actor, Context, Fault};
    /// # use mobula_supervision::{Strategy, Supervisor};
    /// struct Connection;
    /// # struct Feed;
    /// # impl Actor for Feed {
    /// #     type Args = Connection;
    /// #     type Msg = ();
    /// #     async fn start(_: Connection, _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Feed) }
    /// #     async fn handle(&mut self, _: (), _: &mut Context<Self>) -> Result<(), Fault> { Ok(()) }
    /// # }
    /// // `Feed` takes a `Connection` as its argument.
    /// let spec = Supervisor::spec(Strategy::OneForOne);
    /// let spec = spec.child("feed", Feed::spec(Connection).temporary());
    /// ```
    ///
    /// ```compile_fail
    /// # use mobula_actors::{Actor, Context, Fault};
    /// # use mobula_supervision::{Strategy, Supervisor};
    /// struct Connection;
    /// # struct Feed;
    /// # impl Actor for Feed {
    /// #     type Args = Connection;
    /// #     type Msg = ();
    /// #     async fn start(_: Connection, _: &mut Context<Self>) -> Result<Self, Fault> { Ok(Feed) }
    /// #     async fn handle(&mut self, _: (), _: &mut Context<Self>) -> Result<(), Fault> { Ok(()) }
    /// # }
    /// // `Feed` takes a `Connection` as its argument.
    /// let spec = Supervisor::spec(Strategy::OneForOne);
    /// let spec = spec.child("feed", Feed::spec(Connection));
    /// ```
    #[must_use]
    pub fn child(mut self, id: impl Into<String>, spec: impl IntoSeed) -> Self {
        let (seed, settings) = spec.into_seed();
        self.children.push(ChildSpec { id: id.into(), body: Body::Actor(seed, settings.into()) });
        self
    }

    /// Adds a supervisor as a child. It has as much time to stop as its children need. Their paths
    /// are `id/` followed by their own ids. When the supervisor is restarted, its children are new
    /// actors. A child made with `Spec::temporary` has used its arguments by then, and makes the
    /// restart fail; use `.restart(Restart::Temporary)` instead.
    ///
    /// Supervisors can be nested at most 64 levels deep; deeper specs are refused when the tree is
    /// started.
    #[must_use]
    pub fn supervisor(mut self, id: impl Into<String>, spec: Self) -> Self {
        let levels = spec.levels + 1;
        if levels > LEVELS_MAX {
            self.too_deep = Some(id.into());
            return self;
        }
        self.levels = self.levels.max(levels);
        self.children.push(ChildSpec { id: id.into(), body: Body::Supervisor(spec) });
        self
    }

    /// As a child of another supervisor: restarts this one only after an abnormal end, which
    /// includes giving up. The default is to restart it after every end.
    #[must_use]
    pub fn transient(mut self) -> Self {
        self.restart = Restart::Transient;
        self
    }

    /// As a child of another supervisor: never restarts this one.
    #[must_use]
    pub fn temporary(mut self) -> Self {
        self.restart = Restart::Temporary;
        self
    }

    /// As a child of another supervisor: allows the end of this one to end its parent.
    #[must_use]
    pub fn significant(mut self) -> Self {
        self.significant = true;
        self
    }

    /// Ends the supervisor with [`Exit::Shutdown`](mobula_actors::Exit) when its significant
    /// children have ended by themselves (default: never).
    #[must_use]
    pub fn auto_shutdown(mut self, auto_shutdown: AutoShutdown) -> Self {
        self.auto_shutdown = auto_shutdown;
        self
    }

    /// Starts the supervisor only if `needed` returns `true`, which is checked before each start.
    /// Otherwise it is not started: as a child it is kept as stopped, unless it is temporary, and
    /// can be restarted later; for a root, [`supervise`](crate::supervise) returns
    /// [`SuperviseError::Ignored`](crate::SuperviseError::Ignored).
    ///
    /// `needed` is called in the supervisor's task, so it must not block.
    #[must_use]
    pub fn only_if(mut self, needed: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        self.needed = Some(Arc::new(needed));
        self
    }

    /// Registers the supervisor under a name on its node while it runs;
    /// [`Tree::named`](crate::Tree::named) finds it. It does not start if the name is taken. The
    /// name of a root also identifies its tree when it is started again after its node has died:
    /// see `Node::supervise`.
    #[must_use]
    pub fn named(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Makes the tree outlive the node on which it is started. This needs a cluster of at least
    /// three nodes and a [name](Self::named), which is then the name of the tree in the whole
    /// cluster. Up to five nodes that host the kinds of all children keep the spec, the arguments
    /// and the newest checkpoints. When the node of the root dies or leaves, one of them takes over
    /// the tree. Running children continue, and the others start from their checkpoints. References
    /// to all of them stay valid.
    ///
    /// Each node that starts the tree, or is told that it exists, declares a spec for it. When all of
    /// them declare the same new one, as at the end of a deploy, the tree takes it. Unchanged children
    /// keep running, and changed ones restart with their state.
    ///
    /// Such a tree cannot contain other supervisors or use [`only_if`](Self::only_if), and its
    /// children must be able to run on other nodes. Children that are added at run time outlive
    /// the root if they can, too. The hook of [`on_event`](Self::on_event) stays on the first node.
    ///
    /// There is no consensus about which nodes are dead. If the node of the root is only
    /// disconnected, the old root continues next to the new one until the network heals, and then
    /// ends with [`Exit::Fenced`](mobula_actors::Exit::Fenced).
    #[must_use]
    pub fn on_cluster(mut self) -> Self {
        self.on_cluster = true;
        self
    }

    /// Keeps this spec from changing a tree on the cluster that exists. Internal: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    pub fn fixed(mut self) -> Self {
        self.is_fixed = true;
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn is_fixed(&self) -> bool {
        self.is_fixed
    }

    /// Whether the tree outlives the node on which it is started.
    #[must_use]
    pub fn is_on_cluster(&self) -> bool {
        self.on_cluster
    }

    /// The name of the supervisor, if it has one.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Calls `hook` with every event of this supervisor and of those below it that have no hook of
    /// their own.
    ///
    /// # Examples
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
    /// use mobula_supervision::Event;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// let spec = Supervisor::spec(Strategy::OneForOne)
    ///     .child("visitors", Counter::spec(0))
    ///     .on_event(Arc::new(|event: &Event| println!("{event}")));
    /// # supervise(&engine, Arc::new(engine.clone()), spec).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn on_event(mut self, hook: Hook) -> Self {
        self.hook = Some(hook);
        self
    }
}

impl fmt::Debug for SupervisorSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SupervisorSpec")
            .field("strategy", &self.strategy)
            .field("children", &self.children.iter().map(|child| &child.id).collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}
