//! Supervisors with up to millions of short-lived children of one kind, like OTP's
//! `simple_one_for_one`.
//!
//! Invariants:
//! - **DY-1** Nothing is kept of a child that has ended for good or was not needed: no id, no path,
//!   no arguments, no entry.
//! - **DY-2** All children are stopped at the same time. They share the longest of their shutdown
//!   timeouts; children without a timeout are awaited.

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::id::ActorId;
use mobula_actors::spawner::{IntoSeed, Seed};
use mobula_actors::{Exit, Reply, Settings, Shutdown};

use crate::administration::answer;
use crate::child_entry::KILL_GRACE;
use crate::directory::Reference;
use crate::error::TreeError;
use crate::reports::Report;
use crate::spec::{ChildSpec, SupervisorSpec};
use crate::strategy::{ChildState, Key, Strategy};
use crate::supervisor::Supervisor;

/// The maximum number of children of one dynamic supervisor.
pub const DYNAMIC_CHILDREN_MAX: usize = 10_000_000;

/// The factory for the children of a dynamic supervisor, with its types erased.
#[derive(Clone)]
pub struct Template(Arc<dyn Any + Send + Sync>);

/// The typed factory, for children that take `Msg`.
struct Typed<Args, Msg> {
    make: Box<dyn Fn(Args) -> (Arc<dyn Seed>, Settings) + Send + Sync>,
    takes: std::marker::PhantomData<fn(Msg)>,
}

impl Template {
    fn new<Args: Send + 'static, S: IntoSeed>(
        template: impl Fn(Args) -> S + Send + Sync + 'static,
    ) -> Self {
        let make = Box::new(move |args| template(args).into_seed());
        Self(Arc::new(Typed::<Args, S::Msg> { make, takes: std::marker::PhantomData }))
    }

    /// Creates the seed of a child; `None` if the template makes other children.
    pub(crate) fn make<Args: Send + 'static, Msg: Send + 'static>(
        &self,
        args: Args,
    ) -> Option<(Arc<dyn Seed>, Settings)> {
        Some((self.0.downcast_ref::<Typed<Args, Msg>>()?.make)(args))
    }
}

impl fmt::Debug for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Template")
    }
}

impl Supervisor {
    /// Describes a dynamic supervisor. `template` makes one child for each
    /// [`Tree::start_child`](crate::Tree::start_child).
    ///
    /// Children are identified by their reference; they have no id and no path. Permanent and
    /// transient children are restarted as their spec says, and their restarts count towards the
    /// intensity. Nothing is kept of a child that has ended. When the supervisor stops, all
    /// children are stopped at the same time, within the longest of their shutdown timeouts.
    ///
    /// # Examples
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// let spec = Supervisor::dynamic(Counter::spec);
    /// let tree = supervise(&engine, Arc::new(engine.clone()), spec).await?;
    /// let counter = tree.start_child::<Counter>(5).await?;
    /// assert_eq!(counter.call(CounterMsg::Get).await?, 5);
    /// tree.end_child(&counter).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn dynamic<Args: Send + 'static, S: IntoSeed>(
        template: impl Fn(Args) -> S + Send + Sync + 'static,
    ) -> SupervisorSpec {
        let mut spec = SupervisorSpec::new(Strategy::Dynamic);
        spec.template = Some(Template::new(template));
        spec
    }

    pub(crate) fn is_dynamic(&self) -> bool {
        self.args.spec.strategy == Strategy::Dynamic
    }

    pub(crate) fn start_child(
        &mut self,
        child: ChildSpec,
        reply: Reply<Result<Reference, TreeError>>,
    ) {
        if !self.is_dynamic() {
            return reply.send(Err(TreeError::NoTemplate));
        }
        // The settings of the child are known only now.
        let check = child.check(self.args.spec.auto_shutdown);
        if let Err(error) = check.map_err(TreeError::from) {
            return reply.send(Err(error));
        }
        if self.entries.len() >= DYNAMIC_CHILDREN_MAX {
            return reply.send(Err(TreeError::TooMany { max: DYNAMIC_CHILDREN_MAX }));
        }
        let key = self.add(child, answer(String::new(), reply));
        let decisions = self.plan.start(key);
        self.execute(decisions);
    }

    pub(crate) fn end_child(&mut self, actor: ActorId, reply: Reply<Result<(), TreeError>>) {
        if !self.is_dynamic() {
            return reply.send(Err(TreeError::NoTemplate));
        }
        let key = Key(actor.number);
        match self.entries.get_mut(&key).filter(|entry| entry.actor == actor) {
            Some(entry) => {
                entry.answer_when_stopped(reply);
                let decisions = self.plan.terminate(key);
                self.execute(decisions);
            }
            None => reply.send(Err(TreeError::Unknown(actor.to_string()))),
        }
    }

    /// Returns the key for a new child. Dynamic children use the number of their actor, which also
    /// only increases.
    pub(crate) fn next_key(&mut self, actor: ActorId) -> Key {
        if self.is_dynamic() {
            return Key(actor.number);
        }
        self.next_place()
    }

    /// Asks all children to end, with one timer for all of them (DY-2).
    pub(crate) fn stop_all(&mut self) {
        let mut longest = Duration::ZERO;
        for (_, entry) in self.entries.iter_mut() {
            entry.ask_to_stop();
            if let Shutdown::After(timeout) = entry.profile.shutdown {
                longest = longest.max(timeout);
            }
        }
        self.arm_timer(longest, Report::AllOverdue);
    }

    /// Lets all children handle their waiting messages, and stops those that remain after `time`.
    pub(crate) fn drain_all(&mut self, time: Duration) {
        for (_, entry) in self.entries.iter_mut() {
            if !entry.ask_to_drain() {
                entry.ask_to_stop();
            }
        }
        self.arm_timer(time, Report::AllUndrained);
    }

    pub(crate) fn all_overdue(&mut self) {
        let overdue = |shutdown| shutdown != Shutdown::Infinity;
        for entry in self.entries.values().filter(|entry| overdue(entry.profile.shutdown)) {
            entry.kill_now();
        }
        self.arm_timer(KILL_GRACE, Report::AllStillThere);
    }

    pub(crate) fn all_still_there(&mut self) {
        let killed = self.entries.values().filter(|entry| {
            entry.profile.shutdown != Shutdown::Infinity
                && self.plan.state(entry.key()) == Some(ChildState::Stopping)
        });
        let killed: Vec<Key> = killed.map(|entry| entry.key()).collect();
        for key in killed {
            self.zombie(key);
        }
    }

    /// Gives up on a killed run that has not ended: the supervisor continues without it.
    pub(crate) fn zombie(&mut self, key: Key) {
        let Some(entry) = self.entries.get(&key).filter(|entry| !entry.is_starting()) else {
            return;
        };
        let (actor, epoch) = (entry.actor, entry.epoch);
        self.args.emit(|| crate::Event::Zombie { id: self.args.name(entry), actor, epoch });
        self.ended(key, Exit::Killed);
    }
}
