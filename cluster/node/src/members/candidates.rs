//! The members in the form that placement uses.
//!
//! In a large cluster, a node has current records only for its own section and for a few samples.
//! Of the other members it knows the profiles, which say what could ever fit there.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use mobula_actors::SpawnBoxed;
use mobula_actors::id::{NodeId, PeerKey};
use mobula_decisions::gossip::{LARGE_SECTION_MAX, Row, State, Trust};
use mobula_decisions::machine::{Rng, Time};
use mobula_decisions::placement::{AGE_DOUBTFUL, Candidate, Capacity, Request, Tags, filter};

use crate::members::membership::{Driven, Membership};
use crate::members::peers::{Peers, origin_of};
use crate::members::protocol::MemberMsg;
use crate::members::records::{free, tags, total};
use crate::members::samples::Sample;

/// The age from which a record counts as doubtful.
const DOUBTFUL: Duration = AGE_DOUBTFUL.saturating_add(Duration::from_micros(1));

type View<'a> = [Candidate<'a, NodeId>];

impl Membership {
    /// Passes all members to `choose`. `here` has the current figures of this node, since its own
    /// record may be out of date.
    pub(crate) fn with_candidates<R>(
        &self,
        here: (u64, Capacity, Tags),
        choose: impl FnOnce(Time, &View<'_>) -> R,
    ) -> R {
        self.with_enough_candidates(here, |_| false, choose)
    }

    /// Like [`with_candidates`](Self::with_candidates), but passes only the members with current
    /// records if they are `enough`.
    pub(crate) fn with_enough_candidates<R>(
        &self,
        here: (u64, Capacity, Tags),
        enough: impl FnOnce(&View<'_>) -> bool,
        choose: impl FnOnce(Time, &View<'_>) -> R,
    ) -> R {
        let (driven, now) = (self.driven(), self.now());
        let mut view = driven.recorded(now);
        if let Some(own) = view.iter_mut().find(|candidate| candidate.node == self.me) {
            (own.version, own.free, own.tags) = here;
        }
        if self.connects_on_demand() && !enough(&view) {
            view.extend(driven.profiled(now, &view));
        }
        choose(now, &view)
    }

    /// The records of this node's section, for a node that samples it.
    pub(super) fn section(&self) -> Vec<Sample> {
        let driven = self.driven();
        let rows = driven.gossip.rows(self.now()).take(LARGE_SECTION_MAX);
        rows.map(|Row { key, boot, seq, record, .. }| Sample {
            node: NodeId { key, boot },
            seq,
            record: record.clone(),
        })
        .collect()
    }

    /// A random member that could host `request` and has no current record here, if a sample is due.
    fn next_to_sample(&self, request: &Request<NodeId>) -> Option<NodeId> {
        let (mut driven, now) = (self.is_large().then(|| self.driven())?, self.now());
        driven.samples.begin_request(now).then_some(())?;
        let view = driven.profiled(now, &driven.recorded(now));
        let feasible = filter(request, &view).ok()?;
        let at = Rng::new(origin_of(self.me) ^ now.0).below(feasible.len() as u64);
        feasible.get(at as usize).map(|candidate| candidate.node)
    }
}

impl Peers {
    /// Requests the records of another section in the background, for this placement or later ones.
    pub(crate) fn sample_for(self: &Arc<Self>, request: &Request<NodeId>) {
        let node = self.membership.next_to_sample(request);
        let Some(module) = node.and_then(|node| self.module(node)) else { return };
        let peers = self.clone();
        self.system.runtime().spawn_boxed(async move {
            if let Ok(section) = module.call(|reply| MemberMsg::Section { reply }).await {
                peers.membership.driven().samples.insert(peers.membership.now(), section);
            }
        });
    }
}

impl Driven {
    /// The members of this section and the members that were sampled.
    fn recorded(&self, now: Time) -> Vec<Candidate<'_, NodeId>> {
        let mut view: Vec<_> = self.gossip.rows(now).map(|row| self.candidate(now, row)).collect();
        let section = view.len();
        for row in self.samples.rows(now) {
            let is_alive = self
                .gossip
                .member(row.key)
                .is_some_and(|member| (member.boot, member.state) == (row.boot, State::Alive));
            if is_alive && view[..section].iter().all(|known| known.node.key != row.key) {
                view.push(self.candidate(now, row));
            }
        }
        view
    }

    /// The other members. They are assumed to have room, but are ranked as nearly full.
    fn profiled(&self, now: Time, recorded: &View<'_>) -> Vec<Candidate<'_, NodeId>> {
        let recorded: HashSet<PeerKey> = recorded.iter().map(|known| known.node.key).collect();
        let alive = self.gossip.members().filter(|member| member.state == State::Alive);
        let others = alive.filter(|member| !recorded.contains(&member.key));
        let candidates = others.filter_map(|member| {
            let (record, draining) = self.gossip.profile(member.key)?;
            let row = Row { key: member.key, boot: member.boot, seq: 0, record, age: DOUBTFUL };
            let candidate = self.candidate(now, row);
            Some(Candidate {
                free: total(record),
                closed: candidate.closed || draining,
                ..candidate
            })
        });
        candidates.collect()
    }

    fn candidate<'a>(&self, now: Time, row: Row<'a, PeerKey>) -> Candidate<'a, NodeId> {
        let trust = self.gossip.trust(now, row.key);
        Candidate {
            node: NodeId { key: row.key, boot: row.boot },
            version: row.seq,
            total: total(row.record),
            free: free(row.record),
            kinds: &row.record.kinds,
            labels: &row.record.labels,
            tags: tags(row.record),
            closed: row.record.draining || row.record.no_new || trust == Trust::None,
            // A node that may fail again is ranked as nearly full, like a node with an old record.
            age: if trust == Trust::Half { row.age.max(DOUBTFUL) } else { row.age },
        }
    }
}
