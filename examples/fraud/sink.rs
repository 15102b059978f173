//! Counts: the area under the curve, the digest and the latencies of all events, each once.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use mobula::prelude::*;

use crate::auc::Auc;
use crate::digest::Digest;
use crate::messages::{Counted, ScorerMsg, SinkMsg, SourceMsg, Window};
use crate::verdict::Verdict;

/// Windows between two confirmations to the scorer.
const WINDOWS_PER_CONFIRMATION: u64 = 16;
/// How soon a confirmation that was refused is sent again.
const RETRY_AFTER: Duration = Duration::from_millis(1);
/// Windows between two looks at the latency.
const WINDOWS_PER_SHOW: u64 = 256;
/// The longest latency the histogram tells apart.
const LATENCY_US_MAX: u64 = 600_000_000;

pub struct Args {
    pub events: u64,
    pub source: ActorRef<SourceMsg>,
    /// When the run began, as the stamps on events have it.
    pub began: Instant,
}

pub struct Sink {
    args: Args,
    scorer: Option<ActorRef<ScorerMsg>>,
    /// All events below are counted.
    next: u64,
    windows: u64,
    retrying: bool,
    auc: Auc,
    digest: Digest,
    latency: Histogram<u64>,
    finish: Option<Reply<Counted>>,
}

impl Actor for Sink {
    type Args = Args;
    type Msg = SinkMsg;

    async fn start(args: Args, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self {
            args,
            scorer: None,
            next: 0,
            windows: 0,
            retrying: false,
            auc: Auc::default(),
            digest: Digest::default(),
            latency: Histogram::new_with_bounds(1, LATENCY_US_MAX, 3)?,
            finish: None,
        })
    }

    async fn handle(&mut self, msg: SinkMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            SinkMsg::Begin(scorer) => self.scorer = Some(scorer),
            SinkMsg::Windows(windows) => self.receive(&windows, ctx),
            SinkMsg::Retry => {
                self.retrying = false;
                self.confirm(false, ctx);
            }
            SinkMsg::Finish(reply) => self.finish = Some(reply),
        }
        if self.next == self.args.events {
            self.finish();
        }
        Ok(())
    }
}

impl Sink {
    fn receive(&mut self, windows: &[Window], ctx: &mut Context<Self>) {
        let before = self.windows;
        for window in windows {
            if window.first == self.next {
                self.count(window);
            }
        }
        if self.windows == before {
            // They came again, or earlier ones are missing.
            return self.confirm(windows.iter().any(|window| window.first > self.next), ctx);
        }
        let is_due = |every: u64| self.windows / every > before / every;
        let p99_us =
            if is_due(WINDOWS_PER_SHOW) { self.latency.value_at_quantile(0.99) } else { 0 };
        // One that finds no room is followed by others: the source's events in flight see to it.
        let _ = self.args.source.cast(SourceMsg::Reached { index: self.next, p99_us });
        if is_due(WINDOWS_PER_CONFIRMATION) || self.next == self.args.events {
            self.confirm(false, ctx);
        }
    }

    fn count(&mut self, window: &Window) {
        let now_us = u64::try_from(self.args.began.elapsed().as_micros()).unwrap_or(u64::MAX);
        for (index, (prediction, label, sent_us)) in (window.first..).zip(&window.verdicts) {
            let verdict = Verdict { index, prediction: *prediction, label: *label };
            self.auc.record(&verdict);
            self.digest.record(&verdict);
            self.latency.saturating_record(now_us.saturating_sub(*sent_us).max(1));
            self.next = index + 1;
        }
        self.windows += 1;
    }

    /// The partitions of this node use the same credit for the scorer, and can take all of it for long.
    /// Without confirmations the scorer stops, so one that is refused is repeated.
    fn confirm(&mut self, again: bool, ctx: &mut Context<Self>) {
        let Some(scorer) = &self.scorer else { return };
        let is_refused = scorer.cast(ScorerMsg::Reached { index: self.next, again }).is_err();
        if is_refused && !std::mem::replace(&mut self.retrying, true) {
            ctx.after(RETRY_AFTER, SinkMsg::Retry);
        }
    }

    fn finish(&mut self) {
        let Some(reply) = self.finish.take() else { return };
        reply.send(Counted {
            events: self.next,
            auc: std::mem::take(&mut self.auc).area(),
            digest: self.digest.hex(),
            latency: self.latency.clone(),
        });
    }
}
