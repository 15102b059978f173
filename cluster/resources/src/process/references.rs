//! The numbers by which a node and its child process refer to actors.
//!
//! A node assigns numbers to the actors whose references it sends to its child; 0 is the child's
//! own actor, reached through its mailbox on the node. The child assigns numbers from [`OWN`] on to
//! its other actors. On the node, an actor represents each of them until it or the process ends, so
//! that they can be reached from everywhere.

use std::collections::HashMap;
use std::sync::Arc;

use mobula_actors::carrier::{Address, Monitor};
use mobula_actors::id::{ActorId, Epoch};
use mobula_actors::interchange::{AnyRef, Borrowed};
use mobula_actors::{Exit, Why};
use parking_lot::Mutex;

use super::frames::ProtocolError;
use super::link::THERE;

/// Running actors that a child process can hold references to.
pub const REFERENCES_MAX: usize = 65_536;

/// The first number of those that a child gives.
const OWN: u32 = 1 << 31;

/// The origin of the ids that actors beyond the link have in a child.
const REMOTE_ORIGIN: u64 = u64::MAX;

pub(super) enum References {
    Node(Mutex<NodeReferences>),
    Child(Mutex<ChildReferences>),
}

/// The references on the side of the node.
pub(super) struct NodeReferences {
    numbers: HashMap<ActorId, u32>,
    actors: HashMap<u32, Arc<dyn AnyRef>>,
    last: u32,
}

/// The references on the side of the child.
#[derive(Default)]
pub(super) struct ChildReferences {
    /// Its own actor.
    me: Option<ActorId>,
    /// Its other actors that the node has references to.
    lent: HashMap<u32, Arc<dyn AnyRef>>,
    numbers: HashMap<ActorId, u32>,
    last: u32,
    monitors: HashMap<u32, Vec<Monitor>>,
}

impl References {
    /// Those of a node, whose child is behind the actor `me`.
    pub(super) fn of_node(me: Arc<dyn AnyRef>) -> Self {
        let numbers = [(me.id(), 0)].into();
        Self::Node(Mutex::new(NodeReferences { numbers, actors: [(0, me)].into(), last: 0 }))
    }

    pub(super) fn of_child() -> Self {
        Self::Child(Mutex::default())
    }

    /// Says which actor the child is.
    pub(super) fn set_own_actor(&self, actor: ActorId) {
        if let Self::Child(known) = self {
            known.lock().me = Some(actor);
        }
    }

    /// The number of an actor, and whether it is a new one of the child's own.
    pub(super) fn lend(&self, actor: &dyn AnyRef) -> Result<(u32, bool), Why> {
        let id = actor.id();
        match self {
            Self::Node(given) => Ok((given.lock().lend(actor)?, false)),
            Self::Child(_) if id.origin == REMOTE_ORIGIN => Ok((id.number as u32, false)),
            Self::Child(known) => known.lock().lend(actor),
        }
    }

    pub(super) fn borrowed(&self, number: u32) -> Option<Borrowed> {
        let actor = ActorId { origin: REMOTE_ORIGIN, number: number.into() };
        let there = Address { actor, epoch: Epoch::default(), node: THERE, home: THERE };
        match (self.get(number), self) {
            (Some(actor), _) => Some(Borrowed::Here(actor)),
            (None, Self::Child(_)) => (number < OWN).then_some(Borrowed::There(there)),
            (None, Self::Node(given)) => {
                let is_new = number >= OWN && given.lock().has_room();
                is_new.then_some(Borrowed::Unknown(there))
            }
        }
    }

    /// On a node, `actor` stands in for the one that the child means by a number.
    pub(super) fn stand_in(&self, number: u32, actor: &dyn AnyRef) {
        if let Self::Node(given) = self {
            let mut given = given.lock();
            given.numbers.insert(actor.id(), number);
            given.actors.insert(number, actor.to_arc());
        }
    }

    /// An actor of the child has ended. On the node, the one that stood in for it ends too.
    pub(super) fn withdraw(&self, number: u32, exit: Exit) -> Result<(), ProtocolError> {
        if number < OWN {
            return Err(ProtocolError::Reference(number));
        }
        let actor = match self {
            Self::Node(given) => {
                let given = &mut *given.lock();
                removed(&mut given.actors, &mut given.numbers, number)
            }
            Self::Child(known) => {
                let known = &mut *known.lock();
                removed(&mut known.lent, &mut known.numbers, number)
            }
        };
        if let (Some(actor), Self::Node(_)) = (actor, self) {
            actor.stop(exit);
        }
        Ok(())
    }

    /// The child has ended, with all its actors.
    pub(super) fn end(&self) {
        let Self::Node(given) = self else { return };
        let own = given.lock().actors.extract_if(|number, _| *number >= OWN).collect::<Vec<_>>();
        own.into_iter().for_each(|(_, actor)| actor.stop(Exit::Killed));
    }

    /// The actor on this side that the other one was given under this number.
    pub(super) fn get(&self, number: u32) -> Option<Arc<dyn AnyRef>> {
        match self {
            Self::Node(given) => given.lock().actors.get(&number).cloned(),
            Self::Child(known) => known.lock().lent.get(&number).cloned(),
        }
    }

    /// Keeps a monitor of the child's until [`ended`](Self::ended).
    pub(super) fn await_end(&self, number: u32, monitor: Monitor) {
        if let Self::Child(known) = self {
            known.lock().monitors.entry(number).or_default().push(monitor);
        }
    }

    /// The monitor that was set first, of those that wait for that actor.
    pub(super) fn ended(&self, number: u32) -> Option<Monitor> {
        let Self::Child(known) = self else { return None };
        let mut known = known.lock();
        let monitors = known.monitors.get_mut(&number)?;
        let monitor = (!monitors.is_empty()).then(|| monitors.remove(0));
        if monitors.is_empty() {
            known.monitors.remove(&number);
        }
        monitor
    }
}

impl NodeReferences {
    fn lend(&mut self, actor: &dyn AnyRef) -> Result<u32, Why> {
        if let Some(number) = self.numbers.get(&actor.id()) {
            return Ok(*number);
        }
        if !self.has_room() {
            let text = format!(
                "a process can hold references to at most {REFERENCES_MAX} running actors: drop some"
            );
            return Err(Why::Incompatible(text));
        }
        self.last = next(self.last)?;
        self.numbers.insert(actor.id(), self.last);
        self.actors.insert(self.last, actor.to_arc());
        Ok(self.last)
    }

    fn has_room(&mut self) -> bool {
        if self.actors.len() >= REFERENCES_MAX {
            self.forget_ended();
        }
        self.actors.len() < REFERENCES_MAX
    }

    fn forget_ended(&mut self) {
        self.actors.retain(|number, actor| *number == 0 || !actor.has_ended());
        let actors = &self.actors;
        self.numbers.retain(|_, number| actors.contains_key(number));
    }
}

impl ChildReferences {
    fn lend(&mut self, actor: &dyn AnyRef) -> Result<(u32, bool), Why> {
        let id = actor.id();
        if self.me == Some(id) {
            return Ok((0, false));
        }
        if let Some(number) = self.numbers.get(&id) {
            return Ok((*number, false));
        }
        if actor.inbound().is_none() {
            return Err(Why::Incompatible(
                "the reference to a group cannot leave its process".into(),
            ));
        }
        self.last = next(self.last)?;
        let number = OWN + self.last;
        self.numbers.insert(id, number);
        self.lent.insert(number, actor.to_arc());
        Ok((number, true))
    }
}

fn removed(
    actors: &mut HashMap<u32, Arc<dyn AnyRef>>,
    numbers: &mut HashMap<ActorId, u32>,
    number: u32,
) -> Option<Arc<dyn AnyRef>> {
    let actor = actors.remove(&number)?;
    numbers.remove(&actor.id());
    Some(actor)
}

/// A number is not used again. There are more than a process can use up.
fn next(last: u32) -> Result<u32, Why> {
    if last + 1 < OWN { Ok(last + 1) } else { Err(Why::TooManyCalls) }
}
