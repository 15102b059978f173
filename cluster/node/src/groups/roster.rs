//! The members of groups: those that joined on this node, and those that other nodes announce.
//!
//! A node announces only its own members, and numbers each change. Another node requests the changes after
//! the last one that it received. The next request therefore makes up for anything that was missed, and two
//! nodes cannot contradict each other.
//!
//! Invariants:
//! - **RO-1** A node that asks until there are no more changes has exactly the members of the other node.
//! - **RO-2** A node announces at most [`GROUP_JOINS_MAX`] members, in groups with names of at most 255
//!   bytes. Announcements beyond these limits are rejected.
//! - **RO-3** The known members of a node are removed when that incarnation of the node ends.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mobula_actors::GroupError;
use mobula_actors::carrier::Address;
use mobula_actors::id::ActorId;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::routing::shapes::NAME_BYTES_MAX;

/// Members on one node, over all cluster-wide groups.
pub const GROUP_JOINS_MAX: usize = 16_384;
/// Changes in one answer, few enough that the answer never counts as a large message.
const PAGE: usize = 64;
/// Departures that are remembered. A node that has missed more starts from the beginning.
const LEFT_MAX: usize = 4_096;

/// A member, as announced by the node on which it joined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Joined {
    /// The number of the change on that node.
    pub(crate) number: u64,
    pub(crate) group: String,
    pub(crate) protocol: String,
    pub(crate) member: Address,
}

/// The position up to which a node has received another node's changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    joined: u64,
    /// `None` before the first answer: a node without a list of members needs no departures.
    left: Option<u64>,
}

/// The changes after a cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct News {
    /// The requesting node has missed too much. Members that are not announced again have left.
    anew: bool,
    joined: Vec<Joined>,
    /// The numbers of the members that have left.
    left: Vec<u64>,
    cursor: Cursor,
    /// There are more changes after the cursor.
    pub(crate) more: bool,
}

/// The members that joined on this node.
#[derive(Default)]
pub(crate) struct Announced(Mutex<Own>);

#[derive(Default)]
struct Own {
    /// The number of the last change.
    last: u64,
    joined: BTreeMap<u64, Joined>,
    numbers: BTreeMap<(ActorId, String), u64>,
    /// The number of each departure, and the number of the member that left.
    left: VecDeque<(u64, u64)>,
    /// Departures up to this number have been dropped.
    forgotten: u64,
}

impl Announced {
    pub(crate) fn joined(
        &self,
        group: &str,
        protocol: &str,
        member: Address,
    ) -> Result<(), GroupError> {
        let mut own = self.own();
        if own.numbers.contains_key(&(member.actor, group.to_owned())) {
            return Ok(());
        }
        if own.joined.len() >= GROUP_JOINS_MAX {
            return Err(GroupError::TooMany);
        }
        own.last += 1;
        let number = own.last;
        own.numbers.insert((member.actor, group.to_owned()), number);
        let (group, protocol) = (group.to_owned(), protocol.to_owned());
        own.joined.insert(number, Joined { number, group, protocol, member });
        Ok(())
    }

    pub(crate) fn left(&self, group: &str, member: ActorId) {
        let mut own = self.own();
        let Some(number) = own.numbers.remove(&(member, group.to_owned())) else { return };
        own.joined.remove(&number);
        own.last += 1;
        let end = own.last;
        own.left.push_back((end, number));
        if own.left.len() > LEFT_MAX
            && let Some((end, _)) = own.left.pop_front()
        {
            own.forgotten = end;
        }
    }

    /// Returns the groups that an actor has joined here.
    pub(crate) fn groups_of(&self, actor: ActorId) -> Vec<String> {
        let own = self.own();
        let from_it = own.numbers.range((actor, String::new())..).map(|(key, _)| key);
        from_it.take_while(|(member, _)| *member == actor).map(|(_, group)| group.clone()).collect()
    }

    /// Returns the members that have joined a group here.
    pub(crate) fn members_of(&self, group: &str) -> Vec<Joined> {
        self.own().joined.values().filter(|joined| joined.group == group).cloned().collect()
    }

    /// The groups that have members here.
    pub(crate) fn groups(&self) -> BTreeSet<String> {
        self.own().joined.values().map(|joined| joined.group.clone()).collect()
    }

    /// Returns the changes after `cursor`, or the first of them if there are many.
    pub(crate) fn since(&self, cursor: Cursor) -> News {
        let own = self.own();
        let anew = cursor.left.is_some_and(|left| left < own.forgotten);
        let heard = if anew { Cursor::default() } else { cursor };
        let joined = own.joined.range(heard.joined.saturating_add(1)..).map(|(_, joined)| joined);
        let joined: Vec<Joined> = joined.take(PAGE).cloned().collect();
        // Both numbers come from the requesting node, so they can have any value.
        let from = heard.left.unwrap_or(own.last);
        let ends = own.left.partition_point(|(end, _)| *end <= from);
        let left: Vec<(u64, u64)> = own.left.range(ends..).take(PAGE).copied().collect();
        let (all_joined, all_left) = (joined.len() < PAGE, left.len() < PAGE);
        let last = |page: Option<u64>, all: bool| page.filter(|_| !all).unwrap_or(own.last);
        let cursor = Cursor {
            joined: last(joined.last().map(|joined| joined.number), all_joined),
            left: Some(last(left.last().map(|(end, _)| *end), all_left)),
        };
        let left = left.into_iter().map(|(_, number)| number).collect();
        News { anew, joined, left, cursor, more: !(all_joined && all_left) }
    }

    fn own(&self) -> MutexGuard<'_, Own> {
        self.0.lock()
    }
}

/// The members of another node, as far as it has announced them.
#[derive(Default)]
pub(crate) struct Known {
    pub(crate) cursor: Cursor,
    members: BTreeMap<u64, Joined>,
    /// Members that have not been announced again since the list was restarted.
    stale: BTreeSet<u64>,
}

/// A change to the known members.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Entered(Joined),
    Left(Joined),
}

impl Known {
    /// Applies an answer. Returns `None` if a correct node would never send it.
    pub(crate) fn hear(&mut self, news: News) -> Option<Vec<Change>> {
        let fits = |joined: &Joined| {
            joined.group.len() <= NAME_BYTES_MAX && joined.protocol.len() <= NAME_BYTES_MAX
        };
        let News { anew, joined, left, cursor, more } = news;
        if joined.len().max(left.len()) > PAGE || !joined.iter().all(fits) {
            return None;
        }
        if more && cursor == self.cursor {
            return None;
        }
        if anew {
            self.stale = self.members.keys().copied().collect();
        }
        let mut changes = Vec::new();
        for number in left {
            changes.extend(self.members.remove(&number).map(Change::Left));
        }
        for joined in joined {
            if !self.stale.remove(&joined.number) && !self.members.contains_key(&joined.number) {
                changes.push(Change::Entered(joined.clone()));
                self.members.insert(joined.number, joined);
            }
        }
        if !more {
            let stale = std::mem::take(&mut self.stale);
            let gone = stale.into_iter().filter_map(|number| self.members.remove(&number));
            changes.extend(gone.map(Change::Left));
        }
        if self.members.len() > 2 * GROUP_JOINS_MAX {
            return None;
        }
        self.cursor = cursor;
        Some(changes)
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &Joined> {
        self.members.values()
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::{Epoch, NodeId, PeerKey};

    use super::*;
    use mobula_decisions::machine::Rng;

    fn address(number: u64) -> Address {
        let node = NodeId { key: PeerKey([1; 32]), boot: 1 };
        Address { actor: ActorId { origin: 1, number }, epoch: Epoch(1), node, home: node }
    }

    fn join(own: &Announced, number: u64) {
        own.joined("group", "test/1", address(number)).unwrap();
    }

    fn leave(own: &Announced, number: u64) {
        own.left("group", address(number).actor);
    }

    /// Sends requests until there are no more changes, and returns their number.
    fn ask(own: &Announced, known: &mut Known) -> usize {
        for times in 1.. {
            let news = own.since(known.cursor);
            let more = news.more;
            known.hear(news).unwrap();
            if !more {
                return times;
            }
        }
        unreachable!()
    }

    fn numbers(known: &Known) -> Vec<u64> {
        let mut numbers: Vec<u64> =
            known.members().map(|joined| joined.member.actor.number).collect();
        numbers.sort_unstable();
        numbers
    }

    /// RO-1.
    #[test]
    fn a_node_that_asks_now_and_then_knows_the_members_in_the_end() {
        let mut rng = Rng::new(7);
        for round in 0..20 {
            let (own, mut present) = (Announced::default(), BTreeSet::new());
            let mut askers: Vec<Known> = (0..3).map(|_| Known::default()).collect();
            // The last rounds drop departures, so that a node that rarely asks starts from the beginning.
            for _ in 0..if round < 15 { 500 } else { 20_000 } {
                let number = rng.below(200);
                if present.remove(&number) {
                    leave(&own, number);
                } else {
                    present.insert(number);
                    join(&own, number);
                }
                for (often, asker) in [2, 40, 9_000].iter().zip(&mut askers) {
                    if rng.below(*often) == 0 {
                        // One request, which may return only part of the changes.
                        asker.hear(own.since(asker.cursor)).unwrap();
                    }
                }
            }
            askers.push(Known::default());
            for asker in &mut askers {
                ask(&own, asker);
                assert_eq!(numbers(asker), present.iter().copied().collect::<Vec<_>>());
            }
        }
    }

    #[test]
    fn a_change_is_sent_once() {
        let (own, mut known) = (Announced::default(), Known::default());
        join(&own, 1);
        let first = known.hear(own.since(known.cursor)).unwrap();
        assert!(matches!(&first[..], [Change::Entered(joined)] if joined.member == address(1)));
        assert_eq!(known.hear(own.since(known.cursor)), Some(vec![]));
        leave(&own, 1);
        join(&own, 1);
        let again = known.hear(own.since(known.cursor)).unwrap();
        assert!(matches!(&again[..], [Change::Left(_), Change::Entered(_)]), "{again:?}");
        leave(&own, 2);
        assert_eq!(known.hear(own.since(known.cursor)), Some(vec![]));
    }

    /// RO-2.
    #[test]
    fn members_are_limited_on_both_sides() {
        let own = Announced::default();
        (0..GROUP_JOINS_MAX as u64).for_each(|number| join(&own, number));
        let refused = own.joined("group", "test/1", address(u64::MAX));
        assert_eq!(refused, Err(GroupError::TooMany));
        let mut known = Known::default();
        assert_eq!(ask(&own, &mut known), GROUP_JOINS_MAX / PAGE + 1);
        leave(&own, 0);
        join(&own, u64::MAX);

        let joined = |number: u64, name: usize| Joined {
            number,
            group: "n".repeat(name),
            protocol: "test/1".into(),
            member: address(number),
        };
        let news = |joined: Vec<Joined>| News { joined, ..News::default() };
        let mut known = Known::default();
        assert_eq!(known.hear(news(vec![joined(1, NAME_BYTES_MAX + 1)])), None);
        let page = |page: u64| (0..PAGE as u64).map(move |n| joined(page * PAGE as u64 + n, 1));
        assert_eq!(known.hear(news(page(0).chain(page(1)).collect())), None);
        // A node that never reaches the end of its changes.
        assert_eq!(known.hear(News { more: true, ..News::default() }), None);
        let told = (0..).take_while(|&number| known.hear(news(page(number).collect())).is_some());
        assert_eq!(told.count(), 2 * GROUP_JOINS_MAX / PAGE);
    }
}
