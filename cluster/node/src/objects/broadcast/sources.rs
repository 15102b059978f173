//! Decides from which node each reader of one object gets it.
//!
//! Invariants:
//! - **SO-1** No node is named for more than [`BROADCAST_FAN_OUT`] transfers at a time. Further readers
//!   wait in the order in which they asked.
//! - **SO-2** A transfer that is overdue does not count, so slow readers delay others only for a while.
//! - **SO-3** A node other than the owner is named only together with the digest.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use mobula_actors::id::NodeId;
use serde::{Deserialize, Serialize};

/// Nodes to which one node sends the same large object at the same time.
pub const BROADCAST_FAN_OUT: usize = 2;

/// The node from which a reader gets an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Source {
    Owner,
    /// An earlier reader, and the digest that its data must have.
    Forwarder {
        node: NodeId,
        digest: [u8; 32],
    },
}

/// The readers of an object, as its owner sees them. `R` is the means to answer one.
pub(super) struct Sources<R> {
    pub(super) digest: Option<[u8; 32]>,
    /// The time after which a transfer is overdue.
    patience: Duration,
    forwarders: Vec<NodeId>,
    /// The transfer to each reader.
    transfers: HashMap<NodeId, Transfer>,
    waiting: VecDeque<(NodeId, R)>,
}

struct Transfer {
    /// `None` stands for the owner.
    forwarder: Option<NodeId>,
    began: Instant,
}

impl<R> Sources<R> {
    pub(super) fn new(digest: Option<[u8; 32]>, patience: Duration) -> Self {
        let (transfers, waiting) = (HashMap::new(), VecDeque::new());
        Self { digest, patience, forwarders: Vec::new(), transfers, waiting }
    }

    /// Queues a reader. If it asks during a transfer, then its forwarder has failed, and is not named again.
    pub(super) fn ask(&mut self, reader: NodeId, answer: R) {
        if let Some(failed) = self.transfers.get(&reader).and_then(|transfer| transfer.forwarder) {
            self.remove_forwarder(failed);
        }
        self.remove(reader);
        self.waiting.push_back((reader, answer));
    }

    /// Notes that a reader has the object and passes it on.
    pub(super) fn add_forwarder(&mut self, node: NodeId) {
        self.remove(node);
        self.forwarders.push(node);
    }

    pub(super) fn remove_forwarder(&mut self, node: NodeId) {
        self.forwarders.retain(|forwarder| *forwarder != node);
    }

    /// Notes that a node neither reads the object nor passes it on.
    pub(super) fn remove(&mut self, node: NodeId) {
        self.remove_forwarder(node);
        self.transfers.remove(&node);
        self.waiting.retain(|(reader, _)| *reader != node);
    }

    /// Returns the answer for the next reader, if a source is free.
    pub(super) fn next(&mut self, now: Instant) -> Option<(R, Source)> {
        self.waiting.front()?;
        let source = self.least_busy(now)?;
        let (reader, answer) = self.waiting.pop_front()?;
        self.transfers.insert(reader, Transfer { forwarder: source.forwarder(), began: now });
        Some((answer, source))
    }

    /// Whether a node is a forwarder from which a reader is pulling, or may soon.
    pub(super) fn needs(&self, node: NodeId) -> bool {
        let is_sending = || self.transfers.values().any(|it| it.forwarder == Some(node));
        self.forwarders.contains(&node) && (!self.waiting.is_empty() || is_sending())
    }

    /// Whether more than one node reads the object or has read it.
    pub(super) fn has_several_readers(&self) -> bool {
        self.forwarders.len() + self.transfers.len() + self.waiting.len() > 1
    }

    /// Among equals it prefers a forwarder, because the owner is the only source of its other objects.
    pub(super) fn least_busy(&self, now: Instant) -> Option<Source> {
        let mut loads: HashMap<Option<NodeId>, usize> = HashMap::new();
        for transfer in self.transfers.values().filter(|it| now < it.began + self.patience) {
            *loads.entry(transfer.forwarder).or_default() += 1;
        }
        let load = |source: &Source| loads.get(&source.forwarder()).copied().unwrap_or(0);
        let named = |&node| Some(Source::Forwarder { node, digest: self.digest? });
        let sources = self.forwarders.iter().filter_map(named).chain([Source::Owner]);
        sources.min_by_key(load).filter(|source| load(source) < BROADCAST_FAN_OUT)
    }
}

impl Source {
    fn forwarder(self) -> Option<NodeId> {
        match self {
            Self::Owner => None,
            Self::Forwarder { node, .. } => Some(node),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hostile::stranger;

    const DIGEST: [u8; 32] = [7; 32];
    const PATIENCE: Duration = Duration::from_secs(5);

    fn asked_by(readers: u64, digest: Option<[u8; 32]>) -> Sources<u64> {
        let mut sources = Sources::new(digest, PATIENCE);
        (0..readers).for_each(|reader| sources.ask(stranger(reader), reader));
        sources
    }

    fn answers(sources: &mut Sources<u64>, now: Instant) -> Vec<(u64, Source)> {
        std::iter::from_fn(|| sources.next(now)).collect()
    }

    fn forwarder(number: u64) -> Source {
        Source::Forwarder { node: stranger(number), digest: DIGEST }
    }

    /// SO-1.
    #[test]
    fn the_nodes_that_have_an_object_triple_with_each_round() {
        let (mut sources, now) = (asked_by(80, Some(DIGEST)), Instant::now());
        for expected in [0..2, 2..8, 8..26, 26..80] {
            let round = answers(&mut sources, now);
            assert!(round.iter().map(|(reader, _)| *reader).eq(expected.clone()));
            for (_, source) in &round {
                assert_eq!(round.iter().filter(|(_, other)| other == source).count(), 2);
            }
            expected.for_each(|reader| sources.add_forwarder(stranger(reader)));
        }
    }

    /// SO-2.
    #[test]
    fn readers_that_are_slow_or_gone_make_room() {
        let (mut sources, now) = (asked_by(6, None), Instant::now());
        assert_eq!(answers(&mut sources, now).len(), 2);
        assert_eq!(answers(&mut sources, now + PATIENCE / 2), []);
        assert_eq!(answers(&mut sources, now + PATIENCE), [(2, Source::Owner), (3, Source::Owner)]);
        sources.remove(stranger(4));
        sources.remove(stranger(2));
        assert_eq!(answers(&mut sources, now + PATIENCE), [(5, Source::Owner)]);
    }

    /// SO-3.
    #[test]
    fn a_forwarder_is_named_once_the_digest_is_known_and_until_it_fails() {
        let (mut sources, now) = (asked_by(3, None), Instant::now());
        sources.add_forwarder(stranger(9));
        assert_eq!(answers(&mut sources, now), [(0, Source::Owner), (1, Source::Owner)]);
        sources.digest = Some(DIGEST);
        assert_eq!(answers(&mut sources, now), [(2, forwarder(9))]);
        sources.ask(stranger(2), 2);
        assert_eq!(answers(&mut sources, now), []);
        sources.add_forwarder(stranger(0));
        assert_eq!(answers(&mut sources, now), [(2, forwarder(0))]);
        assert!(sources.needs(stranger(0)) && !sources.needs(stranger(9)));
        sources.add_forwarder(stranger(2));
        assert!(!sources.needs(stranger(0)));
    }
}
