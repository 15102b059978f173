//! The table through which the users of a group find each other in a large cluster.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use mobula_actors::id::NodeId;

/// How often a node renews its entries. They expire after three times as long.
pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(60);
/// Entries that one node stores, over all groups.
const ENTRIES_MAX: usize = 65_536;

/// The users of the groups whose names hash to this node.
#[derive(Default)]
pub(super) struct Rendezvous {
    groups: HashMap<String, HashMap<NodeId, User>>,
    entries: usize,
}

struct User {
    has_members: bool,
    renewed: Instant,
}

impl Rendezvous {
    /// Enters a user of a group and returns the users with which it must exchange members, or
    /// `None` if the table is full.
    pub(super) fn enter(
        &mut self,
        group: String,
        node: NodeId,
        has_members: bool,
        now: Instant,
    ) -> Option<Vec<NodeId>> {
        if !self.groups.get(&group).is_some_and(|users| users.contains_key(&node)) {
            self.entries = Some(self.entries + 1).filter(|entries| *entries <= ENTRIES_MAX)?;
        }
        let users = self.groups.entry(group).or_default();
        users.insert(node, User { has_members, renewed: now });
        let others = users
            .iter()
            .filter(|(other, user)| **other != node && (has_members || user.has_members));
        Some(others.map(|(other, _)| *other).collect())
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.groups.retain(|_, users| {
            users.retain(|_, user| now.duration_since(user.renewed) < 3 * RENEW_INTERVAL);
            !users.is_empty()
        });
        self.entries = self.groups.values().map(HashMap::len).sum();
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::PeerKey;

    use super::*;

    fn node(boot: u64) -> NodeId {
        NodeId { key: PeerKey([1; 32]), boot }
    }

    #[test]
    fn users_are_introduced_only_if_one_of_them_has_members() {
        let (mut table, now) = (Rendezvous::default(), Instant::now());
        let mut enter =
            |boot, has_members| table.enter("pool".into(), node(boot), has_members, now).unwrap();
        assert_eq!([enter(1, false), enter(2, false)], [[], []]);
        assert_eq!(enter(2, true), [node(1)]);
        assert_eq!(enter(3, false), [node(2)]);
    }

    #[test]
    fn a_full_table_refuses_until_entries_expire() {
        let (mut table, now) = (Rendezvous::default(), Instant::now());
        let entered = (0..=ENTRIES_MAX)
            .filter_map(|group| table.enter(group.to_string(), node(1), true, now));
        assert_eq!(entered.count(), ENTRIES_MAX);
        table.expire(now + 3 * RENEW_INTERVAL);
        assert_eq!(table.enter("0".into(), node(2), true, now), Some(Vec::new()));
    }
}
