//! Strategies that select the member for a message.

use std::fmt;
use std::sync::Arc;

use crate::cell::{Cell, Control};
use crate::group::{Group, Member};
use crate::id::ActorId;
use crate::mailbox::sync::{AtomicUsize, Ordering};
use crate::reference::{ActorRef, Route, Router};

/// The number of members that [`LeastLoaded`] compares per message.
const COMPARED_MAX: usize = 16;

/// Selects the member that gets a message.
pub trait Balance<M>: Send + Sync + 'static {
    /// Returns the index of the selected member, modulo the number of members.
    fn choose(&self, message: &M, members: &Members<'_, M>) -> usize;
}

/// The members of a group that can get a message. There is at least one.
pub struct Members<'a, M> {
    members: &'a [Member<M>],
    turn: usize,
}

impl<M: Send + 'static> Members<'_, M> {
    /// Returns the number of members.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "there is always one")]
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns how many messages were sent through the address before this one.
    #[must_use]
    pub fn turn(&self) -> usize {
        self.turn
    }

    /// Returns the id of the member at `place`.
    #[must_use]
    pub fn id(&self, place: usize) -> ActorId {
        self.at(place).id()
    }

    /// Returns the number of messages waiting at the member; `None` if it runs on another node.
    #[must_use]
    pub fn backlog(&self, place: usize) -> Option<usize> {
        self.at(place).locate().ok().map(|cell| cell.backlog())
    }

    /// Like [`backlog`](Self::backlog), but counts one more if the member is at work.
    #[must_use]
    pub fn load(&self, place: usize) -> Option<usize> {
        let cell = self.at(place).locate().ok()?;
        Some(cell.backlog() + usize::from(!cell.queue().is_asleep()))
    }

    fn at(&self, place: usize) -> &ActorRef<M> {
        &self.members[place % self.members.len()].actor
    }
}

/// Selects one member after the other.
#[derive(Clone, Copy, Debug, Default)]
pub struct RoundRobin;

impl<M: Send + 'static> Balance<M> for RoundRobin {
    fn choose(&self, _: &M, members: &Members<'_, M>) -> usize {
        members.turn()
    }
}

/// Selects the member with the fewest messages among the next 16, counting the one that it is handling. The
/// mailboxes of other nodes are not visible and count as one message.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeastLoaded;

impl<M: Send + 'static> Balance<M> for LeastLoaded {
    fn choose(&self, _: &M, members: &Members<'_, M>) -> usize {
        let first = members.turn() % members.len();
        let compared = first..first + members.len().min(COMPARED_MAX);
        // The first of several equal ones.
        compared.min_by_key(|place| members.load(*place).unwrap_or(1)).unwrap_or(first)
    }
}

/// Selects the same member for the same key. When a member joins or leaves, only the keys that it
/// gets or had are reassigned (rendezvous hashing, Thaler and Ravishankar 1998). The time is
/// proportional to the number of members.
#[derive(Clone, Copy, Debug)]
pub struct ByKey<F>(
    /// Returns the key of a message.
    pub F,
);

impl<M: Send + 'static, F: Fn(&M) -> u64 + Send + Sync + 'static> Balance<M> for ByKey<F> {
    fn choose(&self, message: &M, members: &Members<'_, M>) -> usize {
        let key = mixed((self.0)(message));
        let weight = |place: &usize| {
            let id = members.id(*place);
            mixed(key ^ mixed(id.origin ^ mixed(id.number)))
        };
        (0..members.len()).max_by_key(weight).unwrap_or(0)
    }
}

/// Mixes the bits of a number (the finaliser of SplitMix64, Steele et al. 2014).
fn mixed(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

struct Balanced<M, B> {
    group: Group<M>,
    how: B,
    turns: AtomicUsize,
}

pub(super) fn router<M: Send + 'static>(
    group: &Group<M>,
    how: impl Balance<M>,
) -> Box<dyn Router<M>> {
    Box::new(Balanced { group: group.clone(), how, turns: AtomicUsize::new(0) })
}

/// Returns the member that gets a message, and counts the turn; `None` if there is no member.
pub(super) fn chosen<M: Send + 'static>(
    how: &impl Balance<M>,
    message: &M,
    members: &[Member<M>],
    turns: &AtomicUsize,
) -> Option<ActorRef<M>> {
    if members.is_empty() {
        return None;
    }
    let members = Members { members, turn: turns.fetch_add(1, Ordering::Relaxed) };
    Some(members.at(how.choose(message, &members)).clone())
}

impl<M: Send + 'static, B: Balance<M>> Router<M> for Balanced<M, B> {
    fn id(&self) -> ActorId {
        self.group.0.id
    }

    fn choose(&self, message: &M) -> ActorRef<M> {
        chosen(&self.how, message, &self.group.0.members(), &self.turns)
            .unwrap_or_else(|| ActorRef(Route::Local(self.nowhere())))
    }

    fn nowhere(&self) -> Arc<Cell<M>> {
        self.group.0.nowhere.clone()
    }
}

impl<M> fmt::Debug for Members<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Members").field("len", &self.members.len()).finish_non_exhaustive()
    }
}
