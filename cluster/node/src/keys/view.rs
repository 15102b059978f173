//! Assigns keys to shards, and shards to nodes by rendezvous hashing.

use std::cmp::Reverse;

use mobula_actors::id::NodeId;

use crate::members::peers::digest_of;

/// The number of a shard. Every value is in use.
pub type Shard = u8;

/// Returns the shard of a key.
#[must_use]
pub fn shard_of(key: &str) -> Shard {
    hash_of(key) as Shard
}

/// Returns the hash of a key, whose lowest byte is its shard.
#[must_use]
pub fn hash_of(key: &str) -> u64 {
    digest_of(key.as_bytes())
}

fn digest(parts: &[&[u8]]) -> u64 {
    digest_of(&parts.concat())
}

/// The hosts of a kind as one node sees them, and the shards of each.
#[derive(Debug, Default)]
pub struct View {
    /// All living hosts, sorted.
    pub hosts: Vec<NodeId>,
    /// The hosts that are not being drained, sorted.
    pub staying: Vec<NodeId>,
    /// The owner and the backup of each shard.
    ranks: Vec<Vec<NodeId>>,
}

impl View {
    pub(super) fn new(hosts: Vec<NodeId>, staying: Vec<NodeId>) -> Self {
        // If all hosts are being drained, they keep serving until they stop.
        let eligible = if staying.is_empty() { &hosts } else { &staying };
        let rank = |shard| {
            let mut nodes = eligible.clone();
            nodes.sort_by_cached_key(|node| Reverse(digest(&[&node.key.0, &[shard]])));
            nodes.iter().take(2).copied().collect()
        };
        Self { ranks: (0..=Shard::MAX).map(rank).collect(), hosts, staying }
    }

    /// Returns the node that should run the keys of a shard.
    #[must_use]
    pub fn owner(&self, shard: Shard) -> Option<NodeId> {
        self.ranks.get(usize::from(shard))?.first().copied()
    }

    /// Returns the node that gets the shard if `holder` dies.
    #[must_use]
    pub fn backup(&self, shard: Shard, holder: NodeId) -> Option<NodeId> {
        self.ranks.get(usize::from(shard))?.iter().copied().find(|node| *node != holder)
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::PeerKey;

    use super::*;

    #[test]
    fn the_shards_of_a_lost_node_go_to_their_backups_and_no_others_move() {
        let nodes: Vec<_> = (0..4).map(|n| NodeId { key: PeerKey([n; 32]), boot: 1 }).collect();
        let before = View::new(nodes.clone(), nodes.clone());
        let after = View::new(nodes[1..].to_vec(), nodes[1..].to_vec());
        let (lost, kept): (Vec<_>, Vec<_>) =
            (0..=Shard::MAX).partition(|shard| before.owner(*shard) == Some(nodes[0]));
        assert!((40..90).contains(&lost.len()), "{} of 256", lost.len());
        assert!(lost.iter().all(|shard| after.owner(*shard) == before.backup(*shard, nodes[0])));
        assert!(kept.iter().all(|shard| after.owner(*shard) == before.owner(*shard)));
    }
}
