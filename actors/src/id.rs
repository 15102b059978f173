//! The ids of nodes, actors and runs.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The public ed25519 key of a node, which identifies it across restarts. `{}` formats its first
/// digits, for logs; `{:#}` formats all of it, for an allowlist.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PeerKey(pub [u8; 32]);

impl fmt::Debug for PeerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for PeerKey {
    /// Formats the first four bytes in hexadecimal, which is enough to distinguish nodes in a log.
    /// `{:#}` formats all 64 digits, as used in an allowlist.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = if f.alternate() { self.0.len() } else { 4 };
        self.0.iter().take(shown).try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// One incarnation of a node: its key and the time of its start.
///
/// `boot` is the Unix time of the start in milliseconds, and larger than all earlier ones of the
/// same key. A larger value proves that the earlier incarnation has ended.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId {
    /// The key of the node.
    pub key: PeerKey,
    /// The start time of the incarnation.
    pub boot: u64,
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.key, self.boot)
    }
}

/// The id of an actor. It is unique in the cluster and stays the same for all runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ActorId {
    /// A 64-bit digest of the node incarnation that created the actor.
    pub origin: u64,
    /// The number that the node assigned.
    pub number: u64,
}

impl fmt::Debug for ActorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for ActorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}.{}", self.origin >> 32, self.number)
    }
}

/// The number of a run: 1 for the first run of an actor, and larger after each restart on any node.
/// When another node takes over the tree of the actor, the number jumps past all numbers that the
/// previous root can have assigned. It is shown as `e3` for the third run, and as `e2.1` for the first
/// run under the second root.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Epoch(pub u64);

impl Epoch {
    /// Returns the epoch of the next run.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the epoch before all runs that the root of this term starts. The first term is 1.
    #[must_use]
    pub fn before_term(term: u64) -> Self {
        Self(term.saturating_sub(1) << 32)
    }

    /// Returns the term of the root that started the run.
    #[must_use]
    pub fn term(self) -> u64 {
        (self.0 >> 32) + 1
    }

    /// Returns the number of the run among those that its root has started.
    pub(crate) fn run_in_term(self) -> u64 {
        self.0 - Self::before_term(self.term()).0
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.term(), self.run_in_term()) {
            (1, run) => write!(f, "e{run}"),
            (term, run) => write!(f, "e{term}.{run}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_after_a_take_over_is_shown_with_its_term() {
        assert_eq!(Epoch(3).to_string(), "e3");
        assert_eq!(Epoch::before_term(2).next().to_string(), "e2.1");
    }

    #[test]
    fn a_key_is_short_in_logs_and_whole_when_asked_for() {
        let key = PeerKey(std::array::from_fn(|i| i as u8));
        assert_eq!(key.to_string(), "00010203");
        let whole = format!("{key:#}");
        assert_eq!((whole.len(), &whole[56..]), (64, "1c1d1e1f"));
    }
}
