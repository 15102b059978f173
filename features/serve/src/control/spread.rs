//! Which replica to move, so that the replicas are spread over the nodes again.
//!
//! - **SN-1** Each move makes the numbers of replicas on two nodes more equal, so the moves come to an end.
//! - **SN-2** Replicas take no more nodes than they have had before, or than `SPREAD_NODES` alike ones. They
//!   would otherwise keep all nodes busy that an autoscaler has added for other work.

use std::collections::BTreeMap;
use std::time::Duration;

use mobula_actors::ExponentialBackoff;

use crate::limits::{SPREAD_DELAY, SPREAD_NODES};

/// The pause before a node that has not started a replica is asked again.
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(Duration::from_secs(5), Duration::from_secs(640));

/// A node that could run a replica.
pub(crate) struct Host<N> {
    pub(crate) node: N,
    /// Whether it has the size of a node that runs one.
    pub(crate) is_alike: bool,
}

pub(crate) struct Spreader<N> {
    /// The most nodes that have had replicas at the same time.
    pub(crate) width: usize,
    uneven_since: Option<Duration>,
    /// How often each node has failed to start a replica, and until when it is left alone.
    refusals: BTreeMap<N, (u32, Duration)>,
}

impl<N: Copy + Ord> Spreader<N> {
    pub(crate) fn new() -> Self {
        Self { width: 0, uneven_since: None, refusals: BTreeMap::new() }
    }

    /// Returns the number of a replica and its next node, once the same need has lasted for a while.
    /// `replicas` has all of them, and is empty while some are starting or stopping.
    pub(crate) fn next_move(
        &mut self,
        now: Duration,
        replicas: &[(u64, N)],
        hosts: &[Host<N>],
    ) -> Option<(u64, N)> {
        let Some(found) = self.best_move(now, replicas, hosts) else {
            self.uneven_since = None;
            return None;
        };
        let is_due = now >= *self.uneven_since.get_or_insert(now) + SPREAD_DELAY;
        self.uneven_since.take_if(|_| is_due).map(|_| found)
    }

    pub(crate) fn refused(&mut self, now: Duration, node: N) {
        self.refusals.retain(|_, (_, until)| now < *until + BACKOFF.pause(u32::MAX));
        let (count, until) = self.refusals.entry(node).or_default();
        (*count, *until) = (count.saturating_add(1), now + BACKOFF.pause(*count));
    }

    fn best_move(
        &mut self,
        now: Duration,
        replicas: &[(u64, N)],
        hosts: &[Host<N>],
    ) -> Option<(u64, N)> {
        let mut counts = BTreeMap::<N, usize>::new();
        replicas.iter().for_each(|(_, node)| *counts.entry(*node).or_default() += 1);
        self.width = self.width.max(counts.len());
        let count = |node: &N| counts.get(node).copied().unwrap_or(0);
        let is_open = |host: &&Host<N>| {
            let width = if host.is_alike { self.width.max(SPREAD_NODES) } else { self.width };
            (count(&host.node) > 0 || counts.len() < width)
                && self.refusals.get(&host.node).is_none_or(|(_, until)| now >= *until)
        };
        let target = hosts.iter().filter(is_open).map(|host| host.node).min_by_key(count)?;
        // The youngest has the coldest caches.
        let (number, source) =
            replicas.iter().max_by_key(|(number, node)| (count(node), number))?;
        (count(source) > count(&target) + 1).then_some((*number, target))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes all moves for a minute, of which those to the node 9 fail. Returns the replicas on each node.
    fn settle(spreader: &mut Spreader<u8>, nodes: &[u8], hosts: &[(u8, bool)]) -> Vec<usize> {
        let mut replicas = Vec::from_iter((0..).zip(nodes.iter().copied()));
        let hosts = Vec::from_iter(hosts.iter().map(|&(node, is_alike)| Host { node, is_alike }));
        for now in (0..60).map(Duration::from_secs) {
            match spreader.next_move(now, &replicas, &hosts) {
                Some((_, 9)) => spreader.refused(now, 9),
                Some((number, node)) => replicas[number as usize].1 = node,
                None => {}
            }
        }
        hosts.iter().map(|host| replicas.iter().filter(|it| it.1 == host.node).count()).collect()
    }

    /// SN-1.
    #[test]
    fn replicas_even_out_past_a_node_that_refuses() {
        let hosts = [9, 1, 2, 3].map(|node| (node, true));
        assert_eq!(settle(&mut Spreader::new(), &[1; 7], &hosts), [0, 3, 2, 2]);
        assert_eq!(settle(&mut Spreader::new(), &[1, 2, 2, 3], &hosts), [0, 1, 2, 1]);
    }

    /// SN-2.
    #[test]
    fn replicas_take_more_than_three_nodes_or_other_sizes_only_if_they_have_had_as_many() {
        let (mut spreader, hosts) =
            (Spreader::new(), [1, 2, 3, 4, 5].map(|node| (node, node != 2)));
        assert_eq!(settle(&mut spreader, &[1; 5], &hosts), [2, 0, 2, 1, 0]);
        settle(&mut spreader, &[1, 2, 3, 4, 5], &hosts);
        assert_eq!(settle(&mut spreader, &[1; 5], &hosts), [1; 5]);
    }
}
