//! Dissemination of membership updates: each one is piggybacked on a limited number of messages,
//! the least sent first.
//!
//! Messages to the own section and to other sections are counted separately.

use std::collections::{BTreeMap, BTreeSet};

use super::Peer;
use super::message::{Status, Update};

/// Most bytes of updates in one message.
pub(super) const UPDATE_BYTES_MAX: usize = 1_400;
/// The same in a large cluster, where many members join or die at a time.
pub(super) const LARGE_UPDATE_BYTES_MAX: usize = 16 << 10;
/// Most updates that are considered for one message.
const LOOKED_AT_MAX: usize = 256;

/// The neighbours that receive an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    /// The section.
    Near,
    /// The speakers of adjacent sections.
    Far,
}

type Id<P> = (P, Option<P>);

#[derive(Clone, Debug)]
struct Broadcast<P> {
    update: Update<P>,
    bytes: usize,
    /// How often it was sent to each side; `None` where that is finished.
    sent: [Option<u32>; 2],
}

/// The updates to send: the newest status of each member, and one suspicion per accuser.
#[derive(Clone, Debug)]
pub(super) struct Broadcasts<P> {
    broadcasts: BTreeMap<Id<P>, Broadcast<P>>,
    /// The same updates for each side, in sending order.
    order: [BTreeSet<(u32, Id<P>)>; 2],
}

impl<P: Peer> Broadcasts<P> {
    pub(super) fn new() -> Self {
        Self { broadcasts: BTreeMap::new(), order: [BTreeSet::new(), BTreeSet::new()] }
    }

    /// Passes `update` on to those sides. A new state of a member replaces all older updates about
    /// it.
    pub(super) fn add(&mut self, update: Update<P>, sides: &[Side]) {
        let accuser = match update.status {
            Status::Suspect { accuser, .. } => Some(accuser),
            _ => None,
        };
        let id = (update.key, accuser);
        match accuser {
            None => self.forget(update.key),
            Some(_) => self.remove(id),
        }
        if sides.is_empty() {
            return;
        }
        let mut sent = [None; 2];
        for &side in sides {
            sent[side as usize] = Some(0);
            self.order[side as usize].insert((0, id));
        }
        let bytes = update.size();
        self.broadcasts.insert(id, Broadcast { update, bytes, sent });
    }

    /// Stops passing on anything about `key`.
    pub(super) fn forget(&mut self, key: P) {
        let about = self.broadcasts.range((key, None)..).take_while(|(id, _)| id.0 == key);
        let ids: Vec<_> = about.map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.remove(id));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.broadcasts.is_empty()
    }

    pub(super) fn has_updates_for(&self, side: Side) -> bool {
        !self.order[side as usize].is_empty()
    }

    pub(super) fn has_only_joins(&self) -> bool {
        self.broadcasts.values().all(|each| each.update.is_join())
    }

    /// Stops sending to a side on which there are no neighbours.
    pub(super) fn skip(&mut self, side: Side) {
        while let Some(&(sent, id)) = self.order[side as usize].first() {
            self.tell(side, sent, id, 0);
        }
    }

    /// Takes the updates for one message to that side, the least sent first, and counts them as
    /// sent.
    pub(super) fn take(&mut self, side: Side, told_max: u32, bytes_max: usize) -> Vec<Update<P>> {
        let mut left = bytes_max;
        let mut chosen = Vec::new();
        for &(sent, id) in self.order[side as usize].iter().take(LOOKED_AT_MAX) {
            let Some(broadcast) =
                self.broadcasts.get(&id).filter(|broadcast| broadcast.bytes <= left)
            else {
                continue;
            };
            left -= broadcast.bytes;
            chosen.push((sent, id));
        }
        chosen.into_iter().filter_map(|(sent, id)| self.tell(side, sent, id, told_max)).collect()
    }

    fn tell(&mut self, side: Side, sent: u32, id: Id<P>, told_max: u32) -> Option<Update<P>> {
        let order = &mut self.order[side as usize];
        order.remove(&(sent, id));
        let broadcast = self.broadcasts.get_mut(&id)?;
        let next = (sent + 1 < told_max).then_some(sent + 1);
        broadcast.sent[side as usize] = next;
        if let Some(sent) = next {
            order.insert((sent, id));
        }
        let update = broadcast.update.clone();
        if broadcast.sent == [None, None] {
            self.broadcasts.remove(&id);
        }
        Some(update)
    }

    fn remove(&mut self, id: Id<P>) {
        let Some(broadcast) = self.broadcasts.remove(&id) else { return };
        for (order, sent) in self.order.iter_mut().zip(broadcast.sent) {
            if let Some(sent) = sent {
                order.remove(&(sent, id));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Side::{Far, Near};
    use super::*;

    fn dead(key: u32) -> Update<u32> {
        Update { key, boot: 1, status: Status::Dead }
    }

    #[test]
    fn a_rumor_is_told_so_often_to_each_side_and_no_more() {
        let mut broadcasts = Broadcasts::new();
        broadcasts.add(dead(1), &[Near, Far]);
        assert_eq!(broadcasts.take(Near, 2, UPDATE_BYTES_MAX), [dead(1)]);
        assert_eq!(broadcasts.take(Near, 2, UPDATE_BYTES_MAX), [dead(1)]);
        assert!(broadcasts.take(Near, 2, UPDATE_BYTES_MAX).is_empty() && !broadcasts.is_empty());
        assert_eq!(broadcasts.take(Far, 1, UPDATE_BYTES_MAX), [dead(1)]);
        assert!(broadcasts.is_empty());
    }

    #[test]
    fn a_claim_for_no_side_only_ends_the_older_ones() {
        let mut broadcasts = Broadcasts::new();
        let status = Status::Suspect { incarnation: 0, accuser: 2 };
        broadcasts.add(Update { key: 1, boot: 1, status }, &[Near]);
        broadcasts.add(dead(1), &[]);
        assert!(broadcasts.is_empty() && broadcasts.take(Near, 2, UPDATE_BYTES_MAX).is_empty());
    }

    #[test]
    fn claims_of_one_message_keep_the_byte_budget_and_the_rest_comes_next() {
        let mut broadcasts = Broadcasts::new();
        for key in 0..10 {
            let status = Status::alive(0, "a".repeat(250));
            broadcasts.add(Update { key, boot: 1, status }, &[Near]);
        }
        let first = broadcasts.take(Near, 9, UPDATE_BYTES_MAX);
        let second = broadcasts.take(Near, 9, UPDATE_BYTES_MAX);
        assert!(first.iter().map(Update::size).sum::<usize>() <= UPDATE_BYTES_MAX);
        assert_eq!((first.len(), second.len()), (5, 5));
        assert!(first.iter().all(|update| !second.contains(update)));
    }
}
