//! Creates seeds from specs, and from the requests of other nodes.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::oneshot;

use super::{Order, Planted, Seed, Site};
use crate::actor::{Actor, Kind};
use crate::carrier::Carrier;
use crate::cell::{Cell, Control};
use crate::engine::Engine;
use crate::error::{SpawnError, Why};
use crate::id::NodeId;
use crate::reference::{ActorRef, Route};
use crate::runtime::launch::launch;
use crate::runtime::run::Start;
use crate::settings::{Restart, Run, Settings};
use crate::spec::{Again, Once, Spec};
use crate::wire::arguments::decode_args;
use crate::wire::{Analysis, Outgoing, Protocol, Schema};

/// The seed of a spec. Its arguments are cloned for each run, or used once.
struct SpecSeed<A: Actor> {
    /// Arguments are `Send` but need not be `Sync`.
    args: Mutex<Option<A::Args>>,
    clone: Option<fn(&A::Args) -> A::Args>,
    portable: Option<Box<crate::spec::Portable<A>>>,
    run: Run,
}

impl<A: Actor> SpecSeed<A> {
    fn args(&self) -> Result<A::Args, SpawnError> {
        // Only `clone` runs under this lock, so the arguments are intact even if it has panicked.
        let mut args = self.args.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = match (self.clone, args.as_ref()) {
            (Some(clone), Some(original)) => Some(clone(original)),
            _ => args.take(),
        };
        taken.ok_or_else(|| {
            SpawnError::Refused("the arguments were used by an earlier start".into())
        })
    }
}

impl<A: Actor> Seed for SpecSeed<A> {
    fn kind(&self) -> &'static str {
        self.portable.as_ref().map_or_else(std::any::type_name::<A>, |portable| portable.kind)
    }

    fn plant(&self, engine: &Engine, order: Order) -> Result<Planted, SpawnError> {
        let arrivals = order.arrivals.clone();
        let cell = launch::<A>(engine, self.args()?, order, self.run)?;
        if let Some(portable) = &self.portable {
            (portable.export)(engine, &cell, arrivals.as_ref());
        }
        Ok(Planted { started: cell.watch_start(), control: cell })
    }

    fn replant(&self, control: &Arc<dyn Control>, order: Order) -> Result<Planted, SpawnError> {
        let last = control.epoch();
        if order.epoch <= last {
            let text = format!("run {} is not newer than the last run {last}", order.epoch);
            return Err(SpawnError::Refused(text));
        }
        let (told, started) = oneshot::channel();
        control.start_again(Box::new(Start::<A>::new(self.args()?, order, Some(told))));
        Ok(Planted { control: control.clone(), started })
    }

    fn refer(&self, engine: &Engine, site: &Site<'_>) -> Option<Box<dyn Any + Send + Sync>> {
        if let (Some(portable), Some((carrier, address))) = (&self.portable, &site.cluster) {
            return Some(Box::new((portable.refer)(engine, carrier.clone(), *address)));
        }
        let cell = Arc::clone(site.control?).as_any_arc().downcast::<Cell<A::Msg>>().ok()?;
        Some(Box::new(ActorRef(Route::Local(cell))))
    }

    fn encode(&self, carrier: &Arc<dyn Carrier>) -> Option<Result<Outgoing, Why>> {
        let portable = self.portable.as_ref()?;
        let args = self.args.lock().unwrap_or_else(PoisonError::into_inner);
        let args = args.as_ref()?;
        Some((portable.encode)(carrier, args))
    }
}

/// A spec that can be a child of a supervisor: its arguments are `Clone` unless it is temporary.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be a child",
    note = "permanent and transient children are restarted, so their arguments must be `Clone`; otherwise add `.temporary()`"
)]
pub trait IntoSeed {
    /// The messages of the child.
    type Msg: Send + 'static;
    /// Returns the seed and the settings of the child.
    fn into_seed(self) -> (Arc<dyn Seed>, Settings);
}

impl<A: Actor<Args: Clone>> IntoSeed for Spec<A, Again> {
    type Msg = A::Msg;

    fn into_seed(self) -> (Arc<dyn Seed>, Settings) {
        seed_of(self, Some(Clone::clone))
    }
}

impl<A: Actor> IntoSeed for Spec<A, Once> {
    type Msg = A::Msg;

    fn into_seed(self) -> (Arc<dyn Seed>, Settings) {
        seed_of(self, None)
    }
}

impl<A: Actor, R> Spec<A, R> {
    /// Returns the seed of an actor that is started once, and its settings.
    #[must_use]
    pub fn into_seed_once(self) -> (Arc<dyn Seed>, Settings) {
        let (seed, settings) = seed_of(self, None);
        (seed, Settings { restart: Restart::Temporary, ..settings })
    }
}

fn seed_of<A: Actor, R>(
    spec: Spec<A, R>,
    clone: Option<fn(&A::Args) -> A::Args>,
) -> (Arc<dyn Seed>, Settings) {
    let seed = SpecSeed::<A> {
        args: Mutex::new(Some(spec.args)),
        clone,
        portable: spec.portable.map(Box::new),
        run: spec.settings.run,
    };
    (Arc::new(seed), spec.settings)
}

/// An actor type that other nodes can start on this one.
#[derive(Clone)]
pub struct Hosted {
    /// The name of the kind.
    pub kind: &'static str,
    /// The protocol of its actors.
    pub protocol: &'static str,
    /// Whether a run that has a checkpoint ignores its arguments. Internal: no promise of stability.
    #[doc(hidden)]
    pub is_restored_whole: bool,
    decode: Arc<Decode>,
    analyse: fn(&Engine) -> Analyses,
}

/// The analyses of the types of a kind. Internal: no promise of stability.
#[derive(Debug)]
pub struct Analyses {
    /// Its messages, with their answers.
    pub messages: Arc<Analysis>,
    /// Whether those stand for methods.
    pub has_methods: bool,
    /// Its arguments.
    pub arguments: Arc<Analysis>,
    /// The arguments as a struct, if they have names.
    pub named_arguments: Option<Arc<Analysis>>,
    /// Its saved state, if it has one.
    pub state: Option<Arc<Analysis>>,
}

type Decode =
    dyn Fn(&Arc<dyn Carrier>, NodeId, &[u8]) -> Result<Arc<dyn Seed>, String> + Send + Sync;

impl Hosted {
    /// Creates the entry for the actor type `A`.
    #[must_use]
    pub fn of<A: Kind>() -> Self {
        Self::named::<A>(A::NAME, |args| args)
    }

    /// Creates an entry with another name, for an actor type that stands for several kinds.
    /// `complete` adds the arguments that are not sent.
    #[must_use]
    pub fn named<A: Kind>(
        name: &'static str,
        complete: impl Fn(A::Args) -> A::Args + Send + Sync + 'static,
    ) -> Self {
        let decode = move |carrier: &_, from, bytes: &_| {
            let args = decode_args::<A>(carrier, from, bytes);
            let args = complete(args.map_err(|why| unreadable_args(name, &why))?);
            // `anywhere` makes the actor reachable from other nodes.
            Ok(seed_of::<A, Once>(A::spec(args).temporary().anywhere(), None).0)
        };
        let protocol = A::Msg::NAME;
        let analyse = |engine: &Engine| Analyses {
            messages: Schema::of::<A::Msg>().analysis(engine),
            has_methods: A::Msg::HAS_METHODS,
            arguments: Analysis::of::<A::Args>(engine),
            named_arguments: A::NAMED_ARGUMENTS.map(|named| (named.analyse)(engine)),
            state: Analysis::of_state::<A>(engine),
        };
        let is_restored_whole = A::IS_RESTORED_WHOLE;
        Self { kind: name, protocol, is_restored_whole, decode: Arc::new(decode), analyse }
    }

    /// Internal: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    pub fn analyses(&self, engine: &Engine) -> Analyses {
        (self.analyse)(engine)
    }

    /// Creates the seed for a request of another node.
    ///
    /// # Errors
    /// Returns a description of the problem if the arguments cannot be decoded.
    pub fn seed(
        &self,
        carrier: &Arc<dyn Carrier>,
        from: NodeId,
        args: &[u8],
    ) -> Result<Arc<dyn Seed>, String> {
        (self.decode)(carrier, from, args)
    }
}

impl fmt::Debug for Hosted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hosted({})", self.kind)
    }
}

fn unreadable_args(kind: &str, why: &str) -> String {
    format!("the arguments of {kind} cannot be read: {why}")
}
