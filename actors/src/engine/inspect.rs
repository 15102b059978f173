//! Information about running actors.
//!
//! Invariants:
//! - **IN-1** Inspecting an actor never waits for its mailbox or its handler.
//! - **IN-2** A message is counted before it is passed to the handler, so a caller with an answer
//!   finds its call counted.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use crate::cell::Control;
use crate::engine::{Core, Engine};
use crate::exit::Exit;
use crate::id::{ActorId, Epoch};
use crate::reference::ActorRef;

/// The current state of an actor. The fields are read one after the other while the actor
/// continues, so they may reflect slightly different moments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Inspection {
    /// The id of the actor.
    pub id: ActorId,
    /// The name of its type, or that as which it is [shown](crate::Actor::shown_as).
    pub kind: &'static str,
    /// The names of its current run on this node.
    pub names: Vec<String>,
    /// Its supervisor, or the actor that started it with its context. `None` if it was started from
    /// outside an actor, or if the supervisor is on another node.
    pub parent: Option<ActorId>,
    /// The current or the last run.
    pub epoch: Epoch,
    /// The state of that run.
    pub state: RunState,
    /// The number of waiting messages. For a mailbox with a capacity of 128 or more, this may be up
    /// to 31 too high while the actor handles messages.
    pub mailbox_messages: usize,
    /// The capacity of the mailbox; `None` if it is unbounded.
    pub mailbox_capacity: Option<usize>,
    /// The number of messages that were passed to the handler, over all runs since the actor last
    /// moved to this node.
    pub handled: u64,
    /// How long the actor kept a thread busy, over the same runs and without waiting times. The
    /// first 64 turns of a run are measured, then one in 61, so this is an estimate unless
    /// [metrics](crate::observe) are recorded.
    pub busy: Duration,
    /// The number of restarts and moves on all nodes. It begins again at 0 with the first run after a
    /// take-over of the actor's tree.
    pub restarts: u64,
    /// The last abnormal exit on this node.
    pub last_exit: Option<Exit>,
}

/// The state of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub enum RunState {
    /// `start` has not returned yet.
    Starting,
    /// It handles messages or waits for them.
    Running,
    /// The last run has ended, and the supervisor decides about the next.
    Between,
    /// The actor has ended for good.
    Ended,
}

impl fmt::Display for RunState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Between => "between runs",
            Self::Ended => "ended",
        })
    }
}

impl fmt::Display for Inspection {
    /// Formats the inspection as one line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.id, self.epoch, self.kind)?;
        for name in &self.names {
            write!(f, " {name:?}")?;
        }
        write!(f, ", {}, mailbox {}", self.state, self.mailbox_messages)?;
        if let Some(capacity) = self.mailbox_capacity {
            write!(f, "/{capacity}")?;
        }
        write!(f, ", handled {}, busy {:.1?}", self.handled, self.busy)?;
        if self.restarts > 0 {
            write!(f, ", restarts {}", self.restarts)?;
        }
        if let Some(exit) = &self.last_exit {
            write!(f, ", last exit: {exit}")?;
        }
        match self.parent {
            Some(parent) => write!(f, ", child of {parent}"),
            None => Ok(()),
        }
    }
}

impl Engine {
    /// Inspects an actor by id or reference. Returns `None` if it has ended for good or runs on
    /// another node.
    #[must_use]
    pub fn inspect(&self, actor: impl Into<ActorId>) -> Option<Inspection> {
        self.core().actors.get(actor.into()).map(|cell| cell.inspect())
    }

    /// Internal: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    pub fn control(&self, actor: ActorId) -> Option<Arc<dyn Control>> {
        self.core().actors.get(actor)
    }

    /// Iterates over all actors of this node, including supervisors, ports and the actor of the
    /// node itself. The order is that of the ids, which for actors that were started here is the
    /// order of their starts. Actors that start or end during the iteration may be missing.
    #[must_use]
    pub fn actors(&self) -> Actors {
        Actors::of(self.core().clone())
    }

    /// Returns the number of actors on this node.
    #[must_use]
    pub fn actors_count(&self) -> usize {
        self.core().actors.len()
    }
}

impl<M: Send + 'static> ActorRef<M> {
    /// Inspects the actor, even if it has ended. Returns `None` if it is on another node.
    #[must_use]
    pub fn inspect(&self) -> Option<Inspection> {
        self.cell().map(|cell| cell.inspect())
    }
}

impl<M: Send + 'static> From<&ActorRef<M>> for ActorId {
    fn from(reference: &ActorRef<M>) -> Self {
        reference.id()
    }
}

/// An iterator over the actors of a node: see [`Engine::actors`].
pub struct Actors {
    core: Arc<Core>,
    last: Option<ActorId>,
    block: std::vec::IntoIter<Arc<dyn Control>>,
}

impl Actors {
    pub(crate) fn of(core: Arc<Core>) -> Self {
        Self { core, last: None, block: Vec::new().into_iter() }
    }

    /// Returns the next actor.
    pub(crate) fn next_cell(&mut self) -> Option<Arc<dyn Control>> {
        loop {
            if let Some(cell) = self.block.next() {
                return Some(cell);
            }
            let (last, block) = self.core.actors.after(self.last)?;
            self.last = Some(last);
            self.block = block.into_iter();
        }
    }
}

impl Iterator for Actors {
    type Item = Inspection;

    fn next(&mut self) -> Option<Inspection> {
        self.next_cell().map(|cell| cell.inspect())
    }
}

impl fmt::Debug for Actors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Actors").field("last", &self.last).finish_non_exhaustive()
    }
}
