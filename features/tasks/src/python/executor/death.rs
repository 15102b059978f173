//! Decides what becomes of the attempts of a worker that ends: which may have run, and which are sent again.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::Python;
use crate::host::Role;
use crate::protocol::Report;
use crate::python::attempts::Attempts;
use crate::python::frames::Notice;
use crate::python::worker::Event;

/// How long an actor that is killed has to give back the calls that it has not begun.
const RECALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it has to report on its channels. One on which a call is running stays open.
const IDLE_CHANNEL_TIMEOUT: Duration = Duration::from_millis(200);

/// The end of a worker, with the rest of a sentence about it.
pub(super) enum Death {
    Crashed(String),
    OutOfMemory(String),
    /// It was asked to end.
    Dismissed(&'static str),
}

impl Python {
    /// Takes back the calls that wait behind the running one, so that the next run gets them, and ends
    /// the channels. Without an answer, all calls that the process has count as begun.
    pub(super) async fn recall_calls(&mut self) {
        let is_serial = self.grant.terms.role == Role::Actor;
        let first = self.attempts.first().or_else(|| self.attempts.channels.first());
        let Some(first) = first.filter(|_| is_serial || self.attempts.has_channels()) else {
            return;
        };
        self.worker.outbox.send(Notice::Recall, first.id, []);
        if is_serial {
            self.observe_while(RECALL_TIMEOUT, Attempts::has_waiting).await;
        }
        self.observe_while(IDLE_CHANNEL_TIMEOUT, Attempts::has_channels).await;
    }

    async fn observe_while(&mut self, within: Duration, holds: fn(&Attempts) -> bool) {
        let deadline = Instant::now() + within;
        while holds(&self.attempts)
            && let Ok(Some(event)) = timeout_at(deadline, self.worker.events.recv()).await
            // A process that is told to exit still reports on its channels.
            && (matches!(event, Event::Dismissed(_)) || self.observe(event).await.is_ok())
        {}
    }

    pub(super) fn record_failure(&self, why: &str) {
        self.grant.failures.record(self.worker.terminal.failure(format!("its process {why}")));
    }

    /// Answers all attempts, and returns the cause.
    pub(super) fn report_death(mut self, death: Death) -> String {
        let (report, why): (fn(String) -> Report, &str) = match &death {
            Death::Crashed(why) => (Report::Crashed, why),
            Death::OutOfMemory(why) => (Report::OutOfMemory, why),
            Death::Dismissed(why) => (Report::Crashed, why),
        };
        if let Some(first) = self.attempts.first().filter(|first| first.is_sent) {
            self.record_run(first.id, self.since.elapsed(), true);
        }
        let cause = format!(
            "process {} on node {} {why}",
            self.worker.process.pid(),
            self.grant.node_name()
        );
        let is_concurrent = self.grant.terms.role == Role::ConcurrentActor;
        // A process that is still alive can start further attempts until the kill takes effect.
        let is_alive = !self.worker.events.is_closed();
        drop(self.worker);
        self.grant.end(&cause);
        for (index, attempt) in self.attempts.queued.into_iter().enumerate() {
            attempt.reply.send(match attempt.is_sent {
                is_sent if index == 0 && (is_sent || !self.has_sent) => report(cause.clone()),
                true if is_concurrent || is_alive => Report::Crashed(cause.clone()),
                _ => Report::Returned,
            });
        }
        for channel in self.attempts.channels {
            let may_have_run = is_concurrent || is_alive;
            channel.reply.send(if may_have_run {
                Report::Crashed(cause.clone())
            } else {
                Report::Returned
            });
        }
        cause
    }
}
