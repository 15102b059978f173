//! The decisions of a supervisor as a pure state machine: events with their times go in, decisions
//! come out. It uses no clock, no task and no random numbers of its own, so simulations run the
//! same code.
//!
//! Invariants:
//! - **S-1** Every start of a child has a larger epoch than the previous one, even if it fails.
//! - **S-2** Children are stopped in reverse order of their start, one after the other.
//! - **S-3** Failures of a child's code count towards `intensity`, those of the infrastructure
//!   towards a separate budget. One dead node counts once.
//! - **S-4** Nothing is started once the plan is ending.
//! - **S-5** A child is `Stopping` until the end of its run, or of its start, has been reported.
//! - **S-6** An automatic shutdown happens only when a significant child ends by itself and is not
//!   restarted: not after an ordered stop, not during a group restart, and not before the plan is
//!   up.
//! - **S-7** `Dynamic` keeps nothing of a child that is not restarted, and stops all children at
//!   once.
//! - **S-8** A child whose node was drained continues at once. This does not count as a restart and
//!   affects no other child.
//! - **S-9** A child whose checkpoint no node can read is tried again for as long as that takes. This does
//!   not count as a restart either, since giving up would stop all other children.
//! - **S-10** A pause releases no child that can be restarted, so each keeps its checkpoints, its mailbox
//!   and its references. A child that was stopped before the pause stays stopped.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use mobula_actors::Exit;
use mobula_actors::id::{Epoch, NodeId};
use serde::{Deserialize, Serialize};

use crate::backoff::Backoff;
use crate::child_map::ChildMap;
use crate::intensity::Intensity;

mod child;
mod ending;
mod group;
mod pause;

pub use child::{ChildState, Rules};
pub use pause::{PAUSE_MAX, PAUSE_MIN};

use child::Child;
use pause::Pause;

/// The number of dead nodes that are remembered, so that each counts once.
pub const DEAD_NODES_MAX: usize = 256;
/// The pause before the next node is asked to read a checkpoint that one could not read (S-9).
const READ_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The children that are restarted when one of them ends.
///
/// # Examples
/// ```
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
/// use mobula_supervision::Event;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let engine = Engine::new(1, tokio::runtime::Handle::current());
/// # let (sender, mut started) = tokio::sync::mpsc::unbounded_channel();
/// # let hook = Arc::new(move |event: &Event| {
/// #     if let Event::Started { id, .. } = event { drop(sender.send(id.clone())) }
/// # });
/// let spec = Supervisor::spec(Strategy::OneForAll)
///     .child("index", Counter::spec(0))
///     .child("cache", Counter::spec(0));
/// # let spec = spec.on_event(hook);
/// let tree = supervise(&engine, Arc::new(engine.clone()), spec).await?;
///
/// // Both children are restarted when one of them fails.
/// tree.child("cache").ok_or("no cache")?.cast(CounterMsg::Fail)?;
/// # for id in ["index", "cache", "index", "cache"] {
/// #     assert_eq!(started.recv().await.as_deref(), Some(id));
/// # }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Strategy {
    /// Only the child that ended.
    #[default]
    OneForOne,
    /// All children. Those that are running are stopped first.
    OneForAll,
    /// The child that ended and those that were started after it. Those that are running are
    /// stopped first.
    RestForOne,
    /// Like `OneForOne`, for children of one kind that are started on demand. Nothing is kept of
    /// children that have ended, and all are stopped together. See
    /// [`Supervisor::dynamic`](crate::Supervisor::dynamic).
    Dynamic,
}

impl fmt::Display for Strategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::OneForOne => "one for one",
            Self::OneForAll => "one for all",
            Self::RestForOne => "rest for one",
            Self::Dynamic => "dynamic",
        })
    }
}

/// When a supervisor ends because of its significant children.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AutoShutdown {
    /// Never.
    #[default]
    Never,
    /// When one of them ends by itself and is not restarted.
    AnySignificant,
    /// When the last of them ends by itself and is not restarted.
    AllSignificant,
}

/// Identifies a child within its supervisor. Keys increase in start order and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(pub u64);

/// An action for the supervisor. Decisions are executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Decision {
    /// Start a run.
    Start {
        /// The child to start.
        child: Key,
        /// The number of the run.
        epoch: Epoch,
        /// The delay before the start.
        after: Duration,
        /// Whether the run takes over the cell of the previous one, and with it the mailbox.
        keep: bool,
        /// A node to use only if no other is available.
        avoid: Option<NodeId>,
    },
    /// End the run, or cancel the start.
    Stop {
        /// The child to stop.
        child: Key,
    },
    /// End all runs and cancel all starts, at once and in any order.
    StopAll,
    /// Release the cell of a child that has ended and is not restarted.
    Release {
        /// The child to release.
        child: Key,
    },
    /// Remove all that is kept of a child.
    Forget {
        /// The child to remove.
        child: Key,
    },
    /// End the supervisor: all its children have ended.
    GiveUp(Exit),
    /// Give up for this long: all children have ended, and none has been released.
    Pause(Duration),
}

/// The children of a supervisor and the state of their restarts.
#[derive(Debug)]
pub struct Plan {
    strategy: Strategy,
    pub(crate) intensity: Intensity,
    infra_budget: Intensity,
    dead: VecDeque<NodeId>,
    children: ChildMap<Key, Child>,
    auto_shutdown: AutoShutdown,
    /// All static children have been started.
    is_up: bool,
    /// The plan continues a previous incarnation of its tree.
    is_resumed: bool,
    /// An automatic shutdown is due once the plan is up.
    shuts_down: bool,
    ending: Option<Exit>,
    group: Option<group::Group>,
    /// The lengths of its pauses; `None` if it ends instead.
    pauses: Option<Backoff>,
    pause: Option<Pause>,
}

/// How and when a run ended, with a random number for the jitter of the delay.
#[derive(Clone, Debug)]
pub struct End {
    /// How the run ended.
    pub exit: Exit,
    /// The time since an arbitrary start.
    pub now: Duration,
    /// A random number in `0.0..1.0`.
    pub chance: f64,
}

impl Plan {
    /// Creates a plan without children.
    #[must_use]
    pub fn new(strategy: Strategy, intensity: Intensity, infra_budget: Intensity) -> Self {
        Self {
            strategy,
            intensity,
            infra_budget,
            dead: VecDeque::new(),
            children: ChildMap::new(),
            auto_shutdown: AutoShutdown::Never,
            is_up: false,
            is_resumed: false,
            shuts_down: false,
            ending: None,
            group: None,
            pauses: None,
            pause: None,
        }
    }

    /// Sets when the plan ends because of its significant children.
    #[must_use]
    pub fn auto_shutdown(mut self, auto_shutdown: AutoShutdown) -> Self {
        self.auto_shutdown = auto_shutdown;
        self
    }

    /// Reports that all static children have been started. From now on there can be an automatic
    /// shutdown, also for a child that has ended before (S-6).
    pub fn up(&mut self) -> Vec<Decision> {
        self.is_up = true;
        if self.shuts_down { self.end(Exit::Shutdown) } else { Vec::new() }
    }

    /// Adds a stopped child. The key must be unused, and gives its place in the start order.
    pub fn add(&mut self, key: Key, rules: Rules) {
        let sibling = self.children.values().next_back().map(|sibling| &sibling.rules);
        let shared = sibling.filter(|sibling| ***sibling == rules).cloned();
        self.children.insert(key, Child::new(shared.unwrap_or_else(|| rules.into())));
    }

    pub(crate) fn change(
        &mut self,
        strategy: Strategy,
        (max, period): (u32, Duration),
        auto_shutdown: AutoShutdown,
    ) {
        (self.strategy, self.auto_shutdown) = (strategy, auto_shutdown);
        self.intensity = Intensity::new(max, period);
    }

    pub(crate) fn change_rules(&mut self, key: Key, rules: Rules) {
        if let Some(child) = self.children.get_mut(&key) {
            child.rules = rules.into();
        }
    }

    /// Sets the epoch of the last run of a new child that the previous incarnation of the tree had.
    pub fn resume(&mut self, key: Key, last: Epoch) {
        if let Some(child) = self.children.get_mut(&key) {
            child.epoch = child.epoch.max(last);
            self.is_resumed = true;
        }
    }

    /// Removes a stopped child; a child in another state stays.
    pub fn remove(&mut self, key: Key) {
        if self.state(key) == Some(ChildState::Stopped) {
            self.children.remove(&key);
        }
    }

    /// Returns the state of a child; `None` for an unknown key.
    #[must_use]
    pub fn state(&self, key: Key) -> Option<ChildState> {
        self.children.get(&key).map(|child| child.state)
    }

    /// Returns the rules of a child.
    #[must_use]
    pub fn rules(&self, key: Key) -> Option<&Rules> {
        self.children.get(&key).map(|child| &*child.rules)
    }

    /// Returns the latest run of the child and the number of its restarts.
    #[must_use]
    pub fn runs(&self, key: Key) -> (Epoch, u64) {
        self.children.get(&key).map_or_else(Default::default, |child| (child.epoch, child.restarts))
    }

    /// Whether the plan is ending.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        self.ending.is_some()
    }

    /// Starts a stopped child on request.
    pub fn start(&mut self, key: Key) -> Vec<Decision> {
        let child = self.children.get_mut(&key).filter(|child| child.state == ChildState::Stopped);
        match child {
            Some(child) if self.ending.is_none() => {
                child.state = ChildState::Starting;
                vec![child.order(key, Duration::ZERO)]
            }
            _ => Vec::new(),
        }
    }

    /// Reports that an ordered start has succeeded.
    pub fn started(&mut self, key: Key) -> Vec<Decision> {
        let Some(child) = self.children.get_mut(&key) else { return Vec::new() };
        child.ordered = false;
        match child.state {
            ChildState::Starting | ChildState::Restarting => {
                child.state = ChildState::Running;
                self.advance(key)
            }
            // The start was cancelled too late.
            ChildState::Stopping => vec![Decision::Stop { child: key }],
            ChildState::Running | ChildState::Stopped => Vec::new(),
        }
    }

    /// Reports that an ordered start has failed or was cancelled. A child that was started on
    /// request is then stopped; during a restart the failure counts as one more end. A child that
    /// is not needed ([`Exit::Ignored`]) stays without a run, which does not count.
    pub fn start_failed(&mut self, key: Key, end: End) -> Vec<Decision> {
        let Some(child) = self.children.get_mut(&key) else { return Vec::new() };
        child.ordered = false;
        match child.state {
            ChildState::Restarting if end.exit == Exit::Ignored => self.finish(key),
            ChildState::Restarting => self.start_again(key, end),
            ChildState::Starting => self.finish(key),
            // The previous run may have left a mailbox, unless its node has failed.
            ChildState::Stopping => self.stopped(key, &end.exit),
            ChildState::Stopped | ChildState::Running => Vec::new(),
        }
    }

    /// Reports that the run of a child has ended.
    pub fn ended(&mut self, key: Key, end: End) -> Vec<Decision> {
        let Some(child) = self.children.get(&key) else { return Vec::new() };
        match child.state {
            ChildState::Running if self.is_about_to_stop(key) => self.stopped_early(key, &end.exit),
            ChildState::Running
                if self.ending.is_none() && child.rules.restart.after(&end.exit) =>
            {
                self.start_again(key, end)
            }
            ChildState::Running => self.ended_for_good(key),
            ChildState::Stopping => self.stopped(key, &end.exit),
            _ => Vec::new(),
        }
    }

    /// Stops one child. It is kept as stopped, unless it is temporary.
    pub fn terminate(&mut self, key: Key) -> Vec<Decision> {
        let Some(child) = self.children.get_mut(&key) else { return Vec::new() };
        child.again = false;
        if let Some(group) = &mut self.group {
            group.leave(key);
        }
        match child.state {
            ChildState::Stopped | ChildState::Stopping => Vec::new(),
            // It is waiting for its group, so there is nothing to stop.
            ChildState::Restarting if !child.ordered => self.finish(key),
            _ => {
                child.state = ChildState::Stopping;
                vec![Decision::Stop { child: key }]
            }
        }
    }

    fn start_again(&mut self, key: Key, end: End) -> Vec<Decision> {
        let End { exit, now, chance } = end;
        if exit == Exit::Drained {
            return self.go_on(key, Duration::ZERO);
        }
        if exit.lacks_reader() {
            return self.go_on(key, READ_AGAIN_AFTER);
        }
        let lost = exit.is_infrastructure();
        let admitted = if lost { self.admit_loss(&exit, now) } else { self.intensity.add(now) };
        if !admitted {
            if let Some(decisions) = self.begin_pause(key, &exit, now, chance) {
                return decisions;
            }
            // The restart of the group is abandoned.
            self.group = None;
            let mut decisions = self.finish(key);
            decisions.extend(self.end(Exit::MaxIntensity));
            return decisions;
        }
        match self.strategy {
            Strategy::OneForOne | Strategy::Dynamic => self.restart_one(key, &exit, now, chance),
            Strategy::OneForAll => self.restart_from(Key(0), key, &exit, now, chance),
            Strategy::RestForOne => self.restart_from(key, key, &exit, now, chance),
        }
    }

    /// Starts the next run on another node (S-8, S-9).
    fn go_on(&mut self, key: Key, after: Duration) -> Vec<Decision> {
        let Some(child) = self.children.get_mut(&key) else { return Vec::new() };
        child.prepare_after(&Exit::Drained);
        child.state = ChildState::Restarting;
        vec![child.order(key, after)]
    }

    fn restart_one(&mut self, key: Key, exit: &Exit, now: Duration, chance: f64) -> Vec<Decision> {
        let Some(child) = self.children.get_mut(&key) else { return Vec::new() };
        child.prepare_after(exit);
        let after = child.wait_after(exit, now, chance);
        vec![child.order_again(key, after)]
    }

    fn admit_loss(&mut self, exit: &Exit, now: Duration) -> bool {
        if let Exit::NodeDead(node) = exit {
            if self.dead.contains(node) {
                return true;
            }
            if self.dead.len() == DEAD_NODES_MAX {
                self.dead.pop_front();
            }
            self.dead.push_back(*node);
        }
        self.infra_budget.add(now)
    }
}
