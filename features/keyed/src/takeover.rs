//! Takes over the shards that the view assigns to this node.
//!
//! - **KO-1** A node claims a shard only if no other claim has reached it since it asked for the handover. The hosts
//!   have agreed to end the ownership that they had then, and a later owner would lose its running actors.
//! - **KO-2** A node that finds no copy of a shard logs an error if it, or another host, knows that there was one.
//! - **KO-3** Two hosts log an error if each has served a key with state before it met the other. In one cluster, the later
//!   host consults the earlier one first.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::{join, join_all};
use mobula_actors::Kind;
use mobula_actors::id::NodeId;

use crate::limits::VIEW_INTERVAL;
use crate::protocol::{Leaver, Request, Trace, Traces};
use crate::replica::{Ownership, Progress};
use crate::sharding::{Shard, View};
use crate::shards::Shards;

/// The number of shards that move together. Their keys are unavailable while they do.
const MOVING_MAX: usize = 16;

impl<A: Kind> Shards<A> {
    /// Takes over the shards that this node lacks.
    pub(crate) async fn keep_balanced(self: Arc<Self>) {
        let (mut lost, mut views) = (0, self.directory.changes());
        let mut reported = BTreeSet::new();
        loop {
            let view = self.directory.view();
            let missing = (0..=Shard::MAX).filter(|shard| self.must_claim(*shard, &view));
            let missing: Vec<_> = missing.take(MOVING_MAX).collect();
            if !missing.is_empty()
                && let Some(without_copy) = self.take_over(&missing, &view, &mut reported).await
            {
                lost += without_copy;
                continue;
            }
            if let shards @ 1.. = std::mem::take(&mut lost) {
                tracing::error!(
                    target: "mobula::keyed", kind = A::NAME, node = %self.me, shards,
                    "the hosts that had copies of some shards are dead or cut off, so the keys of those start with empty state: lose only one host at a time, or give the kind the option `journal`"
                );
            }
            if missing.is_empty() {
                tokio::select! {
                    biased;
                    Ok(()) = views.changed() => {}
                    () = self.replicas.lost.notified() => {}
                }
            } else {
                tokio::time::sleep(VIEW_INTERVAL).await;
            }
        }
    }

    /// A shard is also claimed again when a host appears, since that host may have served it alone.
    pub(crate) fn must_claim(&self, shard: Shard, view: &View) -> bool {
        view.owner(shard) == Some(self.me) && !self.has_consulted_all(shard, view)
    }

    /// Whether this node serves the shard and has merged the copies of all hosts.
    pub(crate) fn has_consulted_all(&self, shard: Shard, view: &View) -> bool {
        let replica = self.replicas.get(shard);
        replica
            .serving()
            .is_some_and(|held| view.hosts.iter().all(|host| held.consulted.contains(host)))
    }

    /// Returns what this node knows of the shards that `host` is about to claim.
    pub(crate) fn traces(&self, shards: &[Shard], host: NodeId) -> Traces {
        let traces = shards.iter().map(|shard| self.replicas.get(*shard).trace).collect();
        Traces { traces, has_served_before: self.has_served_before(host) }
    }

    /// Whether this node has served a key with state before it met `host`. Keys in a journal do not count.
    fn has_served_before(&self, host: NodeId) -> bool {
        let hosts = self.replicas.first_hosts.get();
        hosts.is_some_and(|hosts| !hosts.contains(&host)) && !self.switch.has_switched()
    }

    /// Returns how many of the shards are lost (KO-2), or `None` if it has to be tried again. `reported` has the hosts
    /// that an error has named already (KO-3).
    async fn take_over(
        self: &Arc<Self>,
        shards: &[Shard],
        view: &View,
        reported: &mut BTreeSet<NodeId>,
    ) -> Option<usize> {
        let others = || view.hosts.iter().copied().filter(|host| *host != self.me);
        let promises = Vec::from_iter(shards.iter().map(|it| self.replicas.get(*it).promised));
        // A claim that leaves out a host would give outdated copies a later term.
        let has_all_hosts = self.misses_no_host() && self.directory.view().hosts == view.hosts;
        if !has_all_hosts || !self.majority.vouches_for(view) {
            return None;
        }
        let released =
            join_all(others().map(|host| self.ask_to_hand_over(host, shards, view))).await;
        let (mut term, mut leavers) = (self.highest_term(shards), Vec::new());
        for (host, answer) in others().zip(released) {
            let (highest, keys) = answer?;
            term = term.max(highest);
            leavers.push((host, keys));
        }
        let term = term.saturating_add(1);
        for (shard, promised) in shards.iter().zip(&promises) {
            let mut replica = self.replicas.get(*shard);
            // KO-1.
            if replica.promised != *promised || !replica.promise(term, self.me) {
                return None;
            }
        }
        tracing::debug!(target: "mobula::keyed", term, ?shards, "claiming shards");
        let merged = join_all(others().map(|host| self.claim_and_merge(host, shards, term)));
        let traces = join_all(others().map(|host| self.ask_for_traces(host, shards)));
        let (merged, traces) = join(merged, traces).await;
        for (host, answer) in others().zip(&traces) {
            if answer.has_served_before && self.has_served_before(host) && reported.insert(host) {
                tracing::error!(
                    target: "mobula::keyed", kind = A::NAME, node = %self.me, other = %host,
                    "two hosts have served keys apart from each other, so a key that both sides have used keeps the state of only one side: give every node seeds and start hosts only while the cluster is reachable, or give the kind the option `journal`"
                );
            }
        }
        merged.into_iter().collect::<Option<()>>()?;
        let is_lost = |(index, shard): &(usize, &Shard)| {
            let replica = self.replicas.get(**shard);
            let answers = traces.iter().map(|answer| answer.traces.get(*index).copied());
            let trace = answers.clone().flatten().fold(replica.trace, Trace::max);
            // A host that has not answered may have a copy without entries.
            let has_existed = (trace == Trace::Elsewhere && answers.clone().all(|it| it.is_some()))
                || promises[*index].is_some_and(|(_, owner)| !view.hosts.contains(&owner));
            has_existed && !trace.is_copy() && replica.entries.is_empty()
        };
        let lost = shards.iter().enumerate().filter(is_lost).count();
        leavers.push((self.me, self.activations.leavers(shards)));
        shards.iter().for_each(|shard| self.begin_serving(*shard, term, view, &leavers));
        shards.iter().for_each(|shard| self.start_subscribers(*shard));
        self.replicas.note_changes(shards.iter().copied());
        self.replicas.awaits.notify_one();
        self.replicas.taken.notify_one();
        Some(if self.switch.has_switched() { 0 } else { lost })
    }

    /// Returns the highest term that `host` has seen, and the keys that are still leaving it.
    async fn ask_to_hand_over(
        &self,
        host: NodeId,
        shards: &[Shard],
        view: &View,
    ) -> Option<(u64, Vec<Leaver>)> {
        let (shards, hosts) = (shards.to_vec(), view.hosts.clone());
        self.ask(host, |reply| Request::HandOver { shards, hosts, reply }).await?
    }

    /// Returns no traces if the host does not answer.
    async fn ask_for_traces(&self, host: NodeId, shards: &[Shard]) -> Traces {
        let request = |reply| Request::Traces { shards: shards.to_vec(), reply };
        self.ask(host, request).await.unwrap_or_default()
    }

    async fn claim_and_merge(&self, host: NodeId, shards: &[Shard], term: u64) -> Option<()> {
        let claim = |reply| Request::Claim { shards: shards.to_vec(), term, reply };
        let copies = self.ask(host, claim).await??;
        let copies = shards.iter().filter(|shard| copies.contains(shard));
        let merged = copies.map(|shard| self.merge_copy(host, *shard, term));
        join_all(merged).await.into_iter().collect()
    }

    async fn merge_copy(&self, host: NodeId, shard: Shard, term: u64) -> Option<()> {
        let mut next = Some(String::new());
        while let Some(from) = next {
            let page = self.ask(host, |reply| Request::Read { shard, from, reply }).await?;
            let mut replica = self.replicas.get(shard);
            // A later owner tells this node only once to discard its copy, and a drain waits for that.
            if replica.promised != Some((term, self.me)) {
                return None;
            }
            replica.merge(page.entries);
            next = page.next;
        }
        Some(())
    }

    fn begin_serving(
        &self,
        shard: Shard,
        term: u64,
        view: &View,
        leavers: &[(NodeId, Vec<Leaver>)],
    ) {
        let mut replica = self.replicas.get(shard);
        // This node may have let the shard go meanwhile, and its next owner does not ask again.
        if replica.promised != Some((term, self.me)) || !self.directory.owns(shard) {
            return;
        }
        if !replica.entries.is_empty() {
            self.replicas.first_hosts.get_or_init(|| view.hosts.clone());
        }
        let is_alone = replica.trace <= Trace::Alone && view.hosts == [self.me];
        replica.trace = if is_alone { Trace::Alone } else { Trace::Copy };
        let ownership = replica
            .ownership
            .get_or_insert_with(|| Ownership { since: term, ..Ownership::default() });
        ownership.term = term;
        ownership.released = false;
        ownership.consulted.clone_from(&view.hosts);
        ownership.progress = Progress::default();
        ownership.awaited.clear();
        for (host, leavers) in leavers {
            for leaver in leavers.iter().filter(|leaver| leaver.hash as Shard == shard) {
                ownership.awaited.entry(leaver.hash).or_default().insert(*host, leaver.stays);
            }
        }
        self.switch.compare(&mut replica);
        replica.reschedule_all();
    }
}
