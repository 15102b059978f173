//! Decides which reports of another member's death this node believes.
//!
//! A death is final and spreads, so one verdict of the smaller side of a partition would end a healthy
//! node of the larger side. Such verdicts arrive from peers that were silent until a moment ago, or
//! through restarted nodes, which connect to both sides.
//!
//! Invariant **GY-1**: in a full mesh, a peer that is new or has just returned ends no member against
//! which this node has no evidence of its own.

use std::time::Duration;

use super::message::{Status, Update};
use super::swim::Swim;
use super::{Output, Peer};
use crate::machine::Time;

/// How long a node or a contact counts as new.
pub(super) const IN_DOUBT_FOR: Duration = Duration::from_secs(10);

impl<P: Peer> Swim<P> {
    /// Whether an update from `from` is a death that this node must not take on trust (GY-1).
    pub(super) fn doubts(&self, now: Time, from: P, update: &Update<P>) -> bool {
        let Update { key, boot, status: Status::Dead } = *update else { return false };
        let Some(contact) = self.connections.get(&from) else { return false };
        !self.is_large()
            && now.since(contact.steady_since) < IN_DOUBT_FOR
            && self.table.get(key).is_some_and(|member| member.lives(boot))
            && !self.has_evidence_against(now, key)
            && !self.has_missed_ping(now, key, contact.steady_since)
    }

    /// Probes a member whose death is in doubt. If it is dead, a comparison of tables says so again.
    pub(super) fn verify(&mut self, now: Time, key: P, out: &mut Vec<Output<P>>) {
        if !self.probes.open.contains_key(&key) {
            self.probe(now, key, false, out);
        }
    }

    /// Whether a death in a peer's table contradicts an open connection of this node: then the
    /// table is in error, or the death will be reported directly.
    pub(super) fn contradicts_contact(&self, update: &Update<P>) -> bool {
        let connected = |boot| self.connections.get(&update.key).is_some_and(|c| c.boot == boot);
        update.status == Status::Dead && self.is_responsive(update.key) && connected(update.boot)
    }

    /// Whether this node is new and a table contradicts one of its connections.
    pub(super) fn distrusts(&self, now: Time, updates: &[Update<P>]) -> bool {
        self.is_newcomer(now) && updates.iter().any(|update| self.contradicts_contact(update))
    }

    pub(super) fn is_newcomer(&self, now: Time) -> bool {
        now.since(self.born) < IN_DOUBT_FOR
    }

    /// Whether `key` was silent at some time after `since`. A peer that was heard all that time was on
    /// this node's side.
    fn has_missed_ping(&self, now: Time, key: P, since: Time) -> bool {
        let Some(contact) = self.connections.get(&key) else { return false };
        contact.answer_due.filter(|due| *due <= now).or(contact.missed)
            > Some(since.after(self.config.probe_timeout))
    }

    /// A recent suspicion is no evidence, since it may have come with the verdict.
    fn has_evidence_against(&self, now: Time, key: P) -> bool {
        self.suspicions.get(&key).is_some_and(|suspicion| suspicion.is_old(now))
            || (!self.is_connected(key) && self.dial_checks.contains_key(&key))
    }
}
