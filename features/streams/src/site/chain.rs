//! What readers and workers both do in a round: run steps, pass the events on, and report.

use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::letters::{Child, Letter, Notice, Parcel, Report, WorkerMsg};
use super::post::Post;
use crate::batch::{Batch, Events, Place};
use crate::error::Halt;
use crate::format::{Section, Tick};
use crate::limits::BAD_RECORDS_KEPT;
use crate::spool::Spool;
use crate::status::SetAside;
use crate::steps::passages::Passages;
use crate::steps::tallies::Tallies;
use crate::steps::{Doubt, Holdings, Refusal, Scope, Step};
use crate::time::NEVER;

pub(super) struct Chain {
    pub(super) post: Arc<Post>,
    pub(super) me: Child,
    pub(super) scope: Scope,
    /// The bad records and the numbers of late and of released events in this round.
    pub(super) bad: Events<SetAside>,
    pub(super) late: u64,
    pub(super) released: u64,
    /// The time of the steps that have a name of their own.
    pub(super) busy: Vec<(String, Duration)>,
    /// The results of this round so far, each with the number of its sink.
    outputs: Vec<(usize, Parcel)>,
    spool: Spool,
}

/// What only the reader or the stage knows of its round.
pub(super) struct Summary {
    pub(super) name: String,
    pub(super) holdings: Option<Holdings>,
    pub(super) sections: Vec<Section>,
    /// All the time that the round has taken on this thread.
    pub(super) busy: Duration,
}

impl Chain {
    pub(super) fn new(post: Arc<Post>, me: Child) -> Self {
        let scope = Self::scope(&post, me);
        let (bad, late, released, busy, outputs, spool) = Default::default();
        Self { post, me, scope, bad, late, released, busy, outputs, spool }
    }

    fn scope(post: &Arc<Post>, me: Child) -> Scope {
        let (status, shared) = (post.clone(), post.clone());
        Scope {
            memory_bytes: post.graph.memory_bytes,
            another: Box::new(move || Self::scope(&shared, me)),
            threads: Vec::new(),
            node: post.node.clone(),
            process: None,
            deadline: post.graph.deadline,
            lateness: post.graph.lateness,
            sends_once: (0..post.graph.stages.len()).map(|it| post.graph.sends_once(it)).collect(),
            gaps: Vec::new(),
            watch: post.watch_for(me),
            tell: Box::new(move |remark| status.notify(Notice::Remark(me, remark))),
            logs_calls: post.plan.logs_calls,
            needs_log: false,
            strict_encoding: post.plan.strict_encoding,
            repairs: post.plan.repairs.clone(),
            quiet_until: post.plan.rewound.map_or(NEVER, |it| it.quiet_until),
            doubts: Vec::new(),
            tallies: Tallies::default(),
            passages: Passages::new(post.plan.watermark),
            undecided: None,
            outputs: post.graph.sinks.iter().map(|_| None).collect(),
            bad: Vec::new(),
        }
    }

    /// Takes events through the steps that precede the stage `next`, and sends them to its workers.
    pub(super) async fn pass_on(
        &mut self,
        next: usize,
        tick: Tick,
        events: Option<Batch>,
    ) -> Result<(), Halt> {
        let graph = self.post.graph.clone();
        self.pass_through(&graph.steps[next], next, tick, events).await
    }

    /// Does the same with other steps.
    pub(super) async fn pass_through(
        &mut self,
        steps: &[Box<dyn Step>],
        next: usize,
        tick: Tick,
        events: Option<Batch>,
    ) -> Result<(), Halt> {
        let events = match events {
            Some(events) => Some(self.run_steps(steps, next, events).await?),
            None => None,
        };
        let Post { graph, plan, site, .. } = &*self.post;
        let Some(stage) = graph.stages.get(next) else { return Ok(()) };
        self.scope.begin_step(events.as_ref());
        let shares = events.map(|events| stage.split(events, plan.workers.len(), &mut self.scope));
        let mut shares = shares.into_iter().flatten();
        for (worker, its_site) in plan.workers.iter().enumerate() {
            let events =
                Parcel::pack(shares.next(), its_site == site, (stage.kind(), Place::Step))?;
            self.post.send(Letter::Worker(worker, WorkerMsg::Events { stage: next, tick, events }));
        }
        Ok(())
    }

    /// Takes the results that the steps have left for the sinks. If more follow in this round, the results for
    /// files are spooled. Other sinks take a round as a whole.
    pub(super) fn pack_outputs(&mut self, has_more: bool) -> Result<(), Halt> {
        for (sink, results) in self.scope.outputs.iter_mut().enumerate() {
            let Some(mut results) = results.take().filter(|it| it.count() > 0) else { continue };
            let is_spooled = has_more && self.post.graph.sinks[sink].waits_for_checkpoints();
            let first = is_spooled.then(|| {
                results.sort();
                results.first_stamp()
            });
            let is_local = self.post.site == 0 && !is_spooled;
            let parcel = Parcel::pack(Some(results), is_local, ("a sink", Place::Sink(sink)))?;
            self.outputs.push(match (parcel, first.flatten()) {
                (Parcel::Encoded(bytes), Some(first)) => {
                    (sink, Parcel::Spooled(first, self.spool.add(&bytes)))
                }
                (parcel, _) => (sink, parcel),
            });
        }
        Ok(())
    }

    pub(super) async fn report(&mut self, round: u64, summary: Summary) -> Result<(), Halt> {
        let Summary { name, holdings, sections, busy } = summary;
        let refused = take(&mut self.scope.bad);
        let tallies = take(&mut self.scope.tallies).conclude(&refused);
        for (index, tally) in tallies.iter().enumerate() {
            let doubt = if index == 0 { Doubt::FailedTimer } else { Doubt::FailedResult };
            self.scope.doubt(&name, doubt, tally.failed + tally.skipped);
        }
        let (bad, latest_bad) = self.divert_bad().await?;
        let own = busy.saturating_sub(self.busy.iter().map(|(_, time)| *time).sum());
        self.busy.push((name.clone(), own));
        self.pack_outputs(false)?;
        self.spool = Spool::default();
        self.post.notify(Notice::Done(Box::new(Report {
            from: self.me,
            round,
            name,
            holdings,
            busy: take(&mut self.busy),
            released: take(&mut self.released),
            late: take(&mut self.late),
            bad,
            latest_bad,
            refused,
            tallies,
            doubts: take(&mut self.scope.doubts),
            outputs: take(&mut self.outputs),
            sections,
        })));
        Ok(())
    }

    async fn run_steps(
        &mut self,
        steps: &[Box<dyn Step>],
        next: usize,
        mut events: Batch,
    ) -> Result<Batch, Halt> {
        let graph = &self.post.graph;
        // History has built all state by now, so no model has to score it.
        if next == graph.stages.len() && graph.output_from.max(self.scope.quiet_until) != NEVER {
            events.review(&mut |stamp| self.scope.is_output(stamp, graph.output_from));
        }
        for step in steps {
            let began = Instant::now();
            self.scope.begin_step(Some(&events));
            events = step.run(events, &mut self.scope).await?;
            self.busy.extend(step.name().map(|name| (name, began.elapsed())));
        }
        Ok(events)
    }

    /// Gives the bad records to their sink, and returns their number and the last ones.
    async fn divert_bad(&mut self) -> Result<(u64, Vec<SetAside>), Halt> {
        let (graph, bad) = (&self.post.graph, take(&mut self.bad));
        let latest = bad.iter().skip(bad.len().saturating_sub(BAD_RECORDS_KEPT));
        let result = (bad.len() as u64, latest.map(|event| event.value.shortened()).collect());
        if let Some(sink) = graph.bad.as_ref().filter(|_| !bad.is_empty()) {
            sink.run(Box::new(bad), &mut self.scope).await?;
        }
        match self.scope.bad.pop() {
            Some(Refusal { reason, .. }) => {
                Err(Halt::stuck(format!("the sink for bad records fails: {reason}")))
            }
            None => Ok(result),
        }
    }
}
