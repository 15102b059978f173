//! What an attempt does with the notices of its children.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::Attempt;
use crate::coordinator::checkpoints::successor;
use crate::coordinator::rounds::Computed;
use crate::error::{Halt, Repair};
use crate::limits::STALL_AFTER;
use crate::site::Post;
use crate::site::letters::{Child, Letter, Notice, SAVING, WriterMsg};
use crate::steps::Remark;
use crate::time::now;

impl Attempt<'_> {
    /// Waits at most `pause` for a notice, and handles all that have come. Cancelling this loses none.
    pub(in crate::coordinator) async fn listen(&mut self, pause: Duration) -> Result<(), Halt> {
        let (queue, mut notices) = (&mut self.sites.notices, Vec::new());
        if !pause.is_zero() || !queue.is_empty() {
            // After the pause there is simply nothing to handle.
            let _ = timeout(pause, queue.recv_many(&mut notices, usize::MAX)).await;
        }
        self.sites.post.unheard_offers.store(0, Ordering::Relaxed);
        notices.into_iter().try_for_each(|notice| self.take(notice))?;
        if self.rounds.open() == 0 || self.progress.0 != self.rounds.delivered.number {
            self.progress = (self.rounds.delivered.number, Instant::now());
        }
        for (sink, rounds) in self.rounds.loads() {
            self.sites.post.send(Letter::Writer(sink, WriterMsg::Deliver(rounds)));
        }
        Ok(())
    }

    fn take(&mut self, notice: Notice) -> Result<(), Halt> {
        match notice {
            Notice::Opened(child, holdings) => {
                self.unready_children -= 1;
                self.unready_workers -= usize::from(matches!(child, Child::Worker(_)));
                self.figures
                    .holdings
                    .extend(holdings.into_iter().map(|(name, it)| ((name, child), it)));
            }
            Notice::SinkOpened { sink, delivered } => {
                self.unready_children -= 1;
                self.check_sink(sink, delivered.unwrap_or(0))?;
            }
            Notice::Offers(offers) => {
                self.has_moved |= offers.iter().any(|offer| offer.has_moved);
                offers.iter().for_each(|offer| self.frontier.offer(offer, now()))
            }
            Notice::Done(report) => {
                let number = report.round;
                self.rounds.report(*report, |refused| self.sites.describe(number, refused));
                while let Some(round) = self.rounds.take_computed() {
                    self.computed(round)?;
                }
            }
            Notice::Delivered { sink, busy } => {
                self.rounds.load_delivered(sink);
                self.figures.add_time(&self.sink_name(sink), Child::Writer(sink), busy);
            }
            Notice::Read { id, answer } => self.reads.answer(id, answer),
            Notice::Remark(child, Remark::Waits(reason, event)) => {
                let located = event.as_ref().map(|event| self.sites.post.locate(event, &reason));
                self.problems.insert(child, (located.unwrap_or(reason), event));
            }
            Notice::Remark(child, Remark::Continues) => _ = self.problems.remove(&child),
            Notice::Remark(child, Remark::Lingers(Some((code, event)))) => {
                let reason =
                    format!("{code} has been at work on one event for more than {STALL_AFTER:?}");
                let reason = self.sites.post.locate(&event, &reason);
                let stream = &self.sites.post.plan.stream;
                tracing::warn!(target: "mobula::streams", stream, "{reason}");
                self.slow_events.insert(child, (reason, event));
            }
            Notice::Remark(child, Remark::Lingers(None)) => _ = self.slow_events.remove(&child),
            Notice::Remark(_, Remark::Warns(text)) => {
                self.store.warnings.add(&self.sites.post.plan.stream, text)
            }
            Notice::Exhausted(halt) => (self.is_closing, self.last_halt) = (true, Some(halt)),
            Notice::NeedsLog => (self.needs_log, self.store.history.logs_calls) = (true, true),
            Notice::Halt(halt) => {
                return Err(halt.located(|event, reason| self.sites.post.locate(event, reason)));
            }
        }
        Ok(())
    }

    fn computed(&mut self, mut round: Computed) -> Result<(), Halt> {
        let doubts = round.reports.iter().flat_map(|report| &report.doubts);
        self.store.warnings.count(&self.sites.post.plan.stream, round.tick.number, doubts);
        let (Post { graph, plan, .. }, history) = (&*self.sites.post, &self.store.history);
        self.figures.add(&mut round);
        self.figures.check_bad(&round, graph.bad_share, history)?;
        self.figures.check_memory(plan, graph.memory_bytes)?;
        self.rounds.approve(&mut round);
        if let Some(checkpoint) = successor(&history.checkpoint, round.tick, &self.figures.totals) {
            let times = round.reports.iter().flat_map(|report| &report.busy);
            let encoding: Duration = times.filter(|(name, _)| name == SAVING).map(|it| it.1).sum();
            let sections = round.reports.into_iter().flat_map(|report| report.sections).collect();
            self.checkpoints.store(
                checkpoint,
                sections,
                encoding / plan.workers.len().max(1) as u32,
                Instant::now(),
            );
        }
        Ok(())
    }

    /// A sink that is ahead of the journal would skip new rounds.
    fn check_sink(&self, sink: usize, delivered: u64) -> Result<(), Halt> {
        if delivered <= self.store.history.last_round {
            return Ok(());
        }
        let cause = match self.store.log {
            Some(_) => "the journal is new, or was restored from a backup",
            None => "remove that, or write elsewhere",
        };
        let reason = format!("{} has output of an earlier run: {cause}", self.sink_name(sink));
        Err(Halt::Stuck { reason, repair: Some(Repair::ContinueAfter(delivered)) })
    }

    fn sink_name(&self, sink: usize) -> String {
        self.sites.post.graph.sinks[sink].name()
    }
}
