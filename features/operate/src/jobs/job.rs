//! The record of a job, and how it changes.

use std::sync::Arc;

use mobula_actors::demand::{Demand, Mark};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::output::JobOutput;
use super::protocol::{Attempt, Chunk, JobSpec, Outcome, Position, Progress, Stream, Update};
use crate::report::now_us;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Job {
    /// It has no files once the job has finished.
    pub(super) spec: JobSpec,
    pub(super) state: State,
    pub(super) has_run: bool,
    pub(super) finished_us: Option<u64>,
    /// How far the output goes. A standby fetches what it lacks of that.
    pub(super) output_end: Position,
    #[serde(skip)]
    pub(super) output: Arc<Mutex<JobOutput>>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum State {
    /// The attempt with this number has no runner yet.
    Waiting(u32),
    Running(Attempt),
    Finished(Outcome),
}

impl Job {
    pub(super) fn new(spec: JobSpec) -> Self {
        let (output_end, output) = Default::default();
        Self {
            spec,
            state: State::Waiting(0),
            has_run: false,
            finished_us: None,
            output_end,
            output,
        }
    }

    /// Returns the demand of the next attempt. A job that has run waits for a node like its last one, where a new job is
    /// refused at once.
    pub(super) fn demand(&self) -> Demand {
        let demand = self.spec.demand.clone();
        if self.has_run { demand.marked(Mark::Lenient) } else { demand }
    }

    pub(super) fn is_finished(&self) -> bool {
        matches!(self.state, State::Finished(_))
    }

    /// Returns whether the update was accepted.
    pub(super) fn apply(&mut self, update: Update) -> bool {
        match update {
            Update::Running(attempt) if self.admits(attempt) => {
                (self.state, self.has_run) = (State::Running(attempt), true)
            }
            Update::Output(attempt, chunk) if self.state == State::Running(attempt) => {
                self.push(chunk)
            }
            Update::Exited(attempt, outcome) if self.state == State::Running(attempt) => {
                self.end_attempt(attempt.number, outcome);
            }
            Update::Finished(outcome) if !self.is_finished() => self.finish(outcome),
            _ => return false,
        }
        true
    }

    pub(super) fn end_attempt(&mut self, number: u32, outcome: Outcome) {
        if outcome == Ok(0) || number >= self.spec.retries {
            return self.finish(outcome);
        }
        let bytes = format!("mobula: {}; retrying\n", describe(&outcome)).into();
        self.push(Chunk { position: (number, u64::MAX), stream: Stream::Stderr, bytes });
        self.state = State::Waiting(number + 1);
    }

    pub(super) fn read(&self, after: Position) -> Progress {
        let outcome = match &self.state {
            State::Finished(outcome) => Some(outcome.clone()),
            _ => None,
        };
        Progress { outcome, ..self.output.lock().read(after) }
    }

    /// An attempt has only one runner. A later attempt shows that this copy is behind.
    fn admits(&self, attempt: Attempt) -> bool {
        match self.state {
            State::Waiting(number) => attempt.number >= number,
            State::Running(current) => attempt == current || attempt.number > current.number,
            State::Finished(_) => false,
        }
    }

    fn finish(&mut self, outcome: Outcome) {
        tracing::info!(job = self.spec.token.job_id(), "{}", describe(&outcome));
        (self.state, self.finished_us) = (State::Finished(outcome), Some(now_us()));
        self.spec.files.clear();
    }

    fn push(&mut self, chunk: Chunk) {
        let mut output = self.output.lock();
        output.push(chunk);
        self.output_end = output.end();
    }
}

pub(super) fn describe(outcome: &Outcome) -> String {
    match outcome {
        Ok(status) => format!("the job exited with status {status}"),
        Err(reason) => reason.clone(),
    }
}

#[cfg(test)]
mod tests {
    use mobula_actors::id::{ActorId, NodeId};
    use mobula_net::Identity;

    use super::*;
    use crate::jobs::protocol::Token;

    fn job_with_one_retry(token: Token) -> Job {
        let (replicas, command, files) = Default::default();
        let demand = Demand::default();
        Job::new(JobSpec { token, submitted_us: 0, replicas, command, files, demand, retries: 1 })
    }

    fn attempt(number: u32) -> Attempt {
        let node = NodeId { key: Identity::generate().peer_key(), boot: 1 };
        Attempt { number, runner: ActorId { origin: 1, number: 1 }, node }
    }

    #[test]
    fn an_attempt_has_one_runner() {
        let (mut job, first, rival) = (job_with_one_retry(Token([1; 32])), attempt(0), attempt(0));
        assert!(job.apply(Update::Running(first)));
        assert!(!job.apply(Update::Running(rival)) && !job.apply(Update::Exited(rival, Ok(0))));
        assert!(job.apply(Update::Exited(first, Ok(1))));
        assert!(!job.apply(Update::Running(first)) && job.apply(Update::Running(attempt(1))));
    }
}
