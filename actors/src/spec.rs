//! The spec that describes an actor to be started.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use crate::actor::{Actor, Kind};
use crate::carrier::{Address, Carrier};
use crate::cell::Cell;
use crate::demand::{Demand, Near, Place, PlaceStrategy};
use crate::engine::Engine;
use crate::error::Why;
use crate::expansion::FirstState;
use crate::reference::ActorRef;
use crate::settings::{OnPartition, OnRestart, Restart, Run, Settings, Shutdown};
use crate::spawner::Arrivals;
use crate::wire::Outgoing;
use crate::wire::arguments::encode_args;

/// Marks a [`Spec`] whose actor can be started many times with cloned arguments.
#[derive(Debug)]
pub struct Again;
/// Marks a [`Spec`] whose actor is started once.
#[derive(Debug)]
pub struct Once;

/// The functions that make an actor available to other nodes.
pub(crate) struct Portable<A: Actor> {
    pub(crate) kind: &'static str,
    pub(crate) encode: fn(&Arc<dyn Carrier>, &A::Args) -> Result<Outgoing, Why>,
    pub(crate) export: fn(&Engine, &Arc<Cell<A::Msg>>, Option<&Arrivals>),
    pub(crate) refer: fn(&Engine, Arc<dyn Carrier>, Address) -> ActorRef<A::Msg>,
}

impl<A: Actor> Clone for Portable<A> {
    fn clone(&self) -> Self {
        Self { kind: self.kind, encode: self.encode, export: self.export, refer: self.refer }
    }
}

/// Describes an actor: its arguments, where it may run, and how it is supervised.
///
/// # Examples
/// ```
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let engine = Engine::new(1, tokio::runtime::Handle::current());
/// let spec = Counter::spec(0)
///     .mailbox(10_000)
///     .start_timeout(Duration::from_secs(1))
///     .backoff(Duration::from_millis(100), Duration::from_secs(10))
///     .transient();
/// let counter = engine.spawn(spec).await?;
/// # assert_eq!(counter.call(CounterMsg::Get).await?, 0);
/// # Ok(())
/// # }
/// ```
pub struct Spec<A: Actor, R = Again> {
    pub(crate) args: A::Args,
    pub(crate) settings: Settings,
    pub(crate) portable: Option<Portable<A>>,
    pub(crate) state: PhantomData<R>,
}

impl<A: Actor> Spec<A> {
    pub(crate) fn new(args: A::Args) -> Self {
        let settings = Settings { run: A::RUN, ..Settings::default() };
        Self { args, settings, portable: None, state: PhantomData }
    }
}

impl<A: Actor> Spec<A> {
    /// Sets when the actor is restarted, and keeps its arguments. Unlike an actor made with
    /// [`Spec::temporary`], a temporary child made with this method comes back when its supervisor
    /// is restarted.
    #[must_use]
    pub fn restart(self, restart: Restart) -> Self {
        self.restarted(restart)
    }
}

impl<A: Actor, R> Spec<A, R> {
    /// Sets the capacity of the mailbox (default 1,024 messages, at least 1).
    #[must_use]
    pub fn mailbox(mut self, messages: usize) -> Self {
        self.settings.mailbox_messages = messages.max(1);
        self
    }

    /// Removes the limit of the mailbox. A slow actor can then use up the memory of the node.
    #[must_use]
    pub fn mailbox_unbounded(mut self) -> Self {
        self.settings.mailbox_messages = usize::MAX;
        self
    }

    /// Sets the time limit for the start (default 30 s).
    #[must_use]
    pub fn start_timeout(mut self, timeout: Duration) -> Self {
        self.settings.start_timeout = timeout;
        self
    }

    /// Runs the actor on a dedicated operating-system thread.
    #[must_use]
    pub fn on_thread(mut self) -> Self {
        self.settings.run = Run::Thread;
        self
    }

    /// Runs the actor on the blocking threads of the runtime, so that its handlers may compute or
    /// block for a long time.
    #[must_use]
    pub fn blocking(mut self) -> Self {
        self.settings.run = Run::Blocking;
        self
    }

    /// Sets the resources that the actor needs on its node (default: none).
    #[must_use]
    pub fn needs(mut self, demand: Demand) -> Self {
        self.settings.demand = demand;
        self
    }

    /// Sets how long the actor has to stop before it is killed (default 5 s).
    #[must_use]
    pub fn shutdown(mut self, timeout: Duration) -> Self {
        self.settings.shutdown = Shutdown::After(timeout);
        self
    }

    /// Kills the actor immediately when it is stopped.
    #[must_use]
    pub fn shutdown_brutal(mut self) -> Self {
        self.settings.shutdown = Shutdown::Brutal;
        self
    }

    /// Waits without a time limit for the actor to stop.
    #[must_use]
    pub fn shutdown_infinity(mut self) -> Self {
        self.settings.shutdown = Shutdown::Infinity;
        self
    }

    /// Delays restarts after code faults by `min` to `max`, doubling each time.
    #[must_use]
    pub fn backoff(mut self, min: Duration, max: Duration) -> Self {
        self.settings.backoff = Some((min, max.max(min)));
        self
    }

    /// Sets what happens to waiting messages when the actor is restarted (default: they are kept).
    #[must_use]
    pub fn on_restart(mut self, on_restart: OnRestart) -> Self {
        self.settings.on_restart = on_restart;
        self
    }

    /// Sets what happens when the supervisor may be separated from most nodes (default: it restarts
    /// the actor on its own side).
    #[must_use]
    pub fn on_partition(mut self, on_partition: OnPartition) -> Self {
        self.settings.on_partition = on_partition;
        self
    }

    /// Allows the end of this actor to end its supervisor, if that has an automatic shutdown
    /// (default: off).
    #[must_use]
    pub fn significant(mut self) -> Self {
        self.settings.significant = true;
        self
    }

    /// Guarantees that the actor never has two runs at the same time, whatever happens to nodes and
    /// network. In a cluster, this needs the leases of a journal (feature `durable`); without one,
    /// only a node that is alone starts such an actor.
    #[must_use]
    pub fn exclusive(mut self) -> Self {
        self.settings.exclusive = true;
        self
    }

    /// Restarts the actor only after an abnormal end.
    #[must_use]
    pub fn transient(self) -> Spec<A, Again> {
        self.restarted(Restart::Transient)
    }

    /// Never restarts the actor. Its arguments need not be `Clone`.
    #[must_use]
    pub fn temporary(self) -> Spec<A, Once> {
        self.restarted(Restart::Temporary)
    }

    /// Allows the actor to start on any node that supports its kind and has capacity.
    #[must_use]
    pub fn anywhere(self) -> Self
    where
        A: Kind,
    {
        self.placed(Place::Anywhere)
    }

    /// Starts the actor on this node only.
    #[must_use]
    pub fn on(self, node: crate::id::NodeId) -> Self
    where
        A: Kind,
    {
        self.placed(Place::On(node))
    }

    /// Allows any node that supports the kind and has capacity, and prefers the fullest, so that
    /// other nodes stay empty. The default prefers the least loaded node.
    #[must_use]
    pub fn pack(mut self) -> Self
    where
        A: Kind,
    {
        self.settings.strategy = PlaceStrategy::Pack;
        self.movable()
    }

    /// Allows any node that supports the kind and has capacity, and prefers the node of `other`,
    /// which is an actor or an object, each time the actor is placed. A node with a quarter more
    /// free capacity is preferred to that.
    #[must_use]
    pub fn near(mut self, other: &impl Near) -> Self
    where
        A: Kind,
    {
        self.settings.near = Some(other.neighbour());
        self.movable()
    }

    /// Allows any node that supports the kind and has capacity, and uses the node of `other` only
    /// if no other is available.
    #[must_use]
    pub fn away_from<M: Send + 'static>(mut self, other: &ActorRef<M>) -> Self
    where
        A: Kind,
    {
        self.settings.away = Some(other.neighbour());
        self.movable()
    }

    /// Sets how long to search for a node with capacity (default 5 s). A demand that no node could
    /// ever satisfy fails immediately.
    #[must_use]
    pub fn placement_timeout(mut self, timeout: Duration) -> Self {
        self.settings.placed_within = Some(timeout);
        self
    }

    /// Keeps the place that was set, or allows any node if none was.
    #[doc(hidden)]
    #[must_use]
    pub fn movable(self) -> Self
    where
        A: Kind,
    {
        let place = match self.settings.place {
            Place::Here => Place::Anywhere,
            place => place,
        };
        self.placed(place)
    }

    pub(crate) fn placed(mut self, place: Place) -> Self
    where
        A: Kind,
    {
        self.settings.place = place;
        self.portable = Some(Portable {
            kind: A::kind(&self.args),
            encode: encode_args::<A>,
            export: Engine::export_movable,
            refer: ActorRef::at,
        });
        self
    }

    pub(crate) fn restarted<S>(mut self, restart: Restart) -> Spec<A, S> {
        self.settings.restart = restart;
        Spec {
            args: self.args,
            settings: self.settings,
            portable: self.portable,
            state: PhantomData,
        }
    }
}

/// Describes an actor whose argument is its first state, as is the case for `#[mobula::actor]` without `new`.
impl<A: Actor<Args: FirstState<A>>> From<A> for Spec<A> {
    fn from(actor: A) -> Self {
        A::spec(FirstState::of(actor))
    }
}

impl<A: Actor<Args: Clone>, R> Clone for Spec<A, R> {
    fn clone(&self) -> Self {
        let (args, settings) = (self.args.clone(), self.settings.clone());
        Self { args, settings, portable: self.portable.clone(), state: PhantomData }
    }
}

impl<A: Actor, R> std::fmt::Debug for Spec<A, R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Spec")
            .field("actor", &std::any::type_name::<A>())
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}
