//! What an attempt says about itself.

use std::time::{Duration, Instant};

use super::Attempt;
use crate::batch::Stamp;
use crate::limits::STALL_AFTER;
use crate::site::Post;
use crate::site::letters::Child;
use crate::status::{StreamState, StreamStatus};
use crate::time::{NEVER, millis, now};

impl Attempt<'_> {
    /// Returns the failure for whose end a child is waiting.
    pub(in crate::coordinator) fn problem(&self) -> Option<&String> {
        self.problems.values().next().map(|(reason, _)| reason)
    }

    /// Returns the event whose skipping would end that wait, or else one for which code takes long.
    pub(in crate::coordinator) fn culprit(&self) -> Option<&Stamp> {
        match self.problems.values().next() {
            Some((_, event)) => event.as_ref(),
            None => self.slow_event().map(|(_, event)| event),
        }
    }

    /// Whether a worker may not get to a read for a long time.
    pub(in crate::coordinator) fn blocks_reads(&self) -> bool {
        let is_worker = |child: &Child| matches!(child, Child::Worker(_));
        self.problems.keys().any(|child| is_worker(child) || !self.has_caught_up())
            || (self.is_stalled()
                && self.rounds.slowest_sink().is_none()
                && self.slow_stage().is_some())
    }

    /// Whether a partition has given neither records nor an assurance that it has none for this long.
    pub(in crate::coordinator) fn has_silent_partition(&self, span: Duration) -> bool {
        self.frontier.silent_for(millis(span), now()).is_some()
    }

    pub(in crate::coordinator) fn status(&mut self) -> StreamStatus {
        let stages = self.figures.stages(Instant::now());
        let partitions = self.frontier.status(now());
        // A quiet stream has no rounds that would move the delivered watermark.
        let is_quiet = self.rounds.open() == 0 && !self.has_due_work();
        let watermark = if is_quiet { self.watermark() } else { self.rounds.delivered.watermark };
        let (totals, reason) = (&self.figures.totals, self.reason());
        StreamStatus {
            name: self.sites.post.plan.stream.clone(),
            state: self.state(reason.is_some()),
            reason,
            nodes: self.sites.count(),
            records: totals.records,
            lag: partitions.iter().map(|partition| partition.lag).sum(),
            late: totals.late,
            bad: totals.bad,
            latest_bad: totals.latest_bad.clone().into(),
            watermark: (watermark > NEVER).then_some(watermark),
            held_back_by: self.frontier.lowest(now()).map(|(_, name)| name.to_owned()),
            checkpoint_at: self.store.history.checkpoint.taken_at,
            partitions,
            stages,
            left_out: totals.left_out,
            warnings: self.store.warnings.texts(),
        }
    }

    fn state(&self, has_reason: bool) -> StreamState {
        if has_reason {
            StreamState::Waiting
        } else if self.is_finished() {
            StreamState::Finished
        } else if self.unready_children == 0 && self.has_caught_up() {
            StreamState::Running
        } else {
            StreamState::Starting
        }
    }

    fn reason(&self) -> Option<String> {
        let stream = &self.sites.post.plan.stream;
        let slow = self.slow_event().map(|(reason, _)| reason);
        match (self.problem().or(slow), self.culprit()) {
            (Some(reason), Some(_)) => {
                Some(format!("{reason}; `mobula streams skip {stream}` sets that event aside"))
            }
            (Some(reason), None) => Some(reason.clone()),
            (None, _) => self.stall(),
        }
    }

    /// A round that a sink has is older, so that sink would be the one to name.
    fn slow_event(&self) -> Option<&(String, Stamp)> {
        self.slow_events.values().next().filter(|_| self.rounds.slowest_sink().is_none())
    }

    /// Says what has held the stream up without a failure (CA-3).
    fn stall(&self) -> Option<String> {
        let graph = &self.sites.post.graph;
        if self.is_stalled() {
            // A round that a sink has is older than all that are being computed.
            let sink = self.rounds.slowest_sink().map(|sink| graph.sinks[sink].name());
            let name = sink.or_else(|| self.slow_source()).or_else(|| self.slow_stage())?;
            return Some(format!(
                "{name}, or a step after it, has been at work on one round for more than {STALL_AFTER:?}"
            ));
        }
        let has_read_on = self.recorded.is_none() && self.unready_children == 0;
        let (name, lag) =
            self.frontier.silent_for(millis(STALL_AFTER), now()).filter(|_| has_read_on)?;
        let why = match lag {
            0 => "its server or its decoder does not answer",
            _ => "they may lie behind an open transaction, or its decoder is slow",
        };
        Some(format!(
            "{name} may have unread records, but has given none for more than {STALL_AFTER:?}: {why}"
        ))
    }

    fn is_stalled(&self) -> bool {
        self.rounds.open() > 0 && self.progress.1.elapsed() >= STALL_AFTER
    }

    fn slow_source(&self) -> Option<String> {
        let Post { graph, plan, .. } = &*self.sites.post;
        let names: Vec<_> =
            plan.readers.iter().map(|it| graph.sources[it.source].input.name()).collect();
        let readers = |name: &String| names.iter().filter(|it| *it == name).count();
        names
            .iter()
            .find(|name| self.rounds.reports_of(name).is_some_and(|it| it < readers(name)))
            .cloned()
    }

    fn slow_stage(&self) -> Option<String> {
        let Post { graph, plan, .. } = &*self.sites.post;
        let is_slow =
            |kind: &String| self.rounds.reports_of(kind).is_some_and(|it| it < plan.workers.len());
        graph.kinds().into_iter().find(is_slow)
    }
}
