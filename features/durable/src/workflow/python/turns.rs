//! One run of the code of a workflow in a process: tells it what has happened, and records what it does.

use std::collections::HashSet;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::Poll;

use mobula_actors::CallError;
use serde_bytes::ByteBuf;

use super::protocol::{Action, Begin, End, Noted, Reached, Told, Turned};
use super::steps::{Due, OpenSteps};
use super::workers::Worker;
use crate::error::storable;
use crate::time::Millis;
use crate::workflow::execution::{Execution, State};
use crate::workflow::format::{StepError, StepResult};
use crate::workflow::history::Event;
use crate::workflow::notes::Note;

/// The size of the events of one turn, unless there is only one. A frame holds the largest result.
const TURN_BYTES: usize = 4 << 20;

/// Why the code has to be replayed in another process.
pub(super) enum Interruption {
    /// The process has ended while this workflow only waited.
    Idle,
    /// It has ended while the body of a step was running.
    InAttempt,
    /// It has not answered a turn.
    InTurn(CallError),
    /// The workflow does not need its spare process any more.
    LeavesSpare,
}

enum Ending {
    /// With what Python has recorded about the exception.
    Result(StepResult, Option<ByteBuf>),
    Continued(ByteBuf),
}

pub(super) struct Turns<'a> {
    execution: &'a Execution,
    worker: &'a Worker,
    steps: OpenSteps<'a>,
    /// Goes with the first turn.
    begin: Option<Begin>,
    /// The number of events that the code has got.
    told: usize,
    /// The number of steps that it has reached.
    reached: u32,
    abandoned: HashSet<u32>,
    /// Whether an earlier run has got all the `told` events too.
    is_replaying: bool,
}

impl<'a> Turns<'a> {
    pub(super) fn new(execution: &'a Execution, worker: &'a Worker, input: ByteBuf) -> Self {
        let is_strict = execution.is_strict();
        let State { history, is_rehearsal, .. } = &*execution.state();
        let begin = Begin {
            kind: execution.name.kind.clone(),
            id: execution.name.name.clone(),
            input,
            recorded: history.steps.values().map(|step| step.site.title().to_owned()).collect(),
            seeds: history.seeds.clone().into_iter().collect(),
            patches: history.patches.keys().cloned().collect(),
            forbids_network: is_strict || *is_rehearsal,
            is_child: history.parent().is_some(),
        };
        let (steps, abandoned) = (OpenSteps::new(execution, worker), HashSet::new());
        let (is_replaying, begin) = (!begin.recorded.is_empty(), Some(begin));
        Self { execution, worker, steps, begin, told: 0, reached: 0, abandoned, is_replaying }
    }

    /// Returns when the workflow has ended, and never if it gets stuck.
    pub(super) async fn run(mut self) -> Result<(), Interruption> {
        let execution = self.execution;
        if let Some(result) = unless_stuck(execution, self.run_to_end()).await {
            return result;
        }
        execution.state().is_in_turn = false;
        // Attempts that are under way still get their results.
        self.steps.drop_waits();
        tokio::select! {
            biased;
            () = self.steps.finish() => {}
            () = self.worker.ended() => {}
        }
        drop(self);
        pending().await
    }

    async fn run_to_end(&mut self) -> Result<(), Interruption> {
        let ending = loop {
            self.execution.state().is_in_turn = true;
            let turned = self.catch_up().await.map_err(Interruption::InTurn)?;
            self.execution.state().is_in_turn = false;
            match self.record(turned).await {
                Some(ending) => break ending,
                None => self.await_event().await?,
            }
        };
        let children = self.steps.abandon_all();
        tokio::select! {
            biased;
            () = self.steps.finish() => {}
            () = self.worker.ended() => return Err(Interruption::InAttempt),
        }
        self.execution.end_children(&children).await;
        match ending {
            Ending::Result(result, exception) => self.execution.conclude(result, exception),
            Ending::Continued(input) => self.execution.state().next_input = Some(input),
        }
        Ok(())
    }

    /// Tells the code all events that it has not got yet (FC-1).
    async fn catch_up(&mut self) -> Result<Turned, CallError> {
        let mut all = Turned::default();
        while all.end.is_none() {
            let events = if all.has_more { Vec::new() } else { self.next_events() };
            if events.is_empty() && self.begin.is_none() && !all.has_more {
                break;
            }
            let turned = self.worker.turn(self.begin.take(), events).await?;
            all.steps.extend(turned.steps);
            all.abandoned.extend(turned.abandoned);
            all.withdrawn.extend(turned.withdrawn);
            all.notes.extend(turned.notes);
            (all.has_more, all.end) = (turned.has_more, turned.end);
        }
        Ok(all)
    }

    fn next_events(&mut self) -> Vec<Told> {
        let State { history, seen_events, .. } = &mut *self.execution.state();
        let (mut events, mut bytes) = (Vec::new(), 0);
        while let Some(event) = history.events.get(self.told) {
            let told = match *event {
                Event::Finished(step) if self.abandoned.contains(&step) => None,
                Event::Finished(step) => Told::of(history, step),
                Event::LeftOpen(step) => Some(Told::LeftOpen { step }),
                Event::Cancelled => Some(Told::Cancelled),
            };
            bytes += told.as_ref().map_or(0, Told::size);
            if bytes > TURN_BYTES && !events.is_empty() {
                break;
            }
            if self.is_replaying && self.told >= *seen_events {
                self.is_replaying = false;
                events.push(Told::Live);
            }
            self.told += 1;
            *seen_events = self.told.max(*seen_events);
            events.extend(told);
        }
        events
    }

    /// Compares the steps with the history, and opens those without a result (FC-2). Returns how the
    /// code has ended, if it has.
    async fn record(&mut self, turned: Turned) -> Option<Ending> {
        let Turned { steps, abandoned, withdrawn, notes, end, .. } = turned;
        let (execution, first) = (self.execution, self.reached + 1);
        let recorded = execution.state().history.steps.len() as u32;
        self.reached += steps.len() as u32;
        let (known, new): (Vec<_>, Vec<_>) =
            (first..).zip(steps).partition(|(number, _)| *number <= recorded);
        let known = reach(execution, known).await;
        for note in notes {
            record_note(execution, note).await;
        }
        let ending = match end {
            Some(End::Stuck(reason)) => execution.await_other_code(reason).await,
            Some(End::Completed(output)) => Some(Ending::Result(Ok(output), None)),
            Some(End::Failed { text, exception }) => {
                Some(Ending::Result(Err(StepError::Failed(storable(&text))), exception))
            }
            Some(End::Cancelled) => Some(Ending::Result(Err(StepError::Cancelled), None)),
            Some(End::Continued(input)) => Some(Ending::Continued(input)),
            Some(End::Diverged) => {
                let step = self.reached + 1;
                execution.check_last(self.reached, "does not get there").await;
                execution.code_changed(step, "is now reached later".into()).await
            }
            None => None,
        };
        let instead = if ending.is_some() { "ends before it" } else { "does not get there" };
        execution.check_last(self.reached, instead).await;
        // In this order, a fork from one of the new steps finds the earlier ones finished.
        let (earlier, later): (Vec<_>, Vec<_>) = abandoned.iter().partition(|it| **it <= recorded);
        self.steps.open(known);
        self.steps.withdraw(&withdrawn);
        self.steps.abandon(&earlier);
        self.steps.open(reach(execution, new).await);
        self.steps.withdraw(&withdrawn);
        self.steps.abandon(&later);
        self.abandoned.extend(abandoned);
        ending
    }

    /// Lets the steps advance until the history has another event (FC-3).
    async fn await_event(&mut self) -> Result<(), Interruption> {
        loop {
            let due = tokio::select! {
                biased;
                due = self.steps.advance(self.told) => due,
                () = self.worker.ended() => return Err(match self.execution.state().busy {
                    0 => Interruption::Idle,
                    _ => Interruption::InAttempt,
                }),
            };
            match due {
                Due::Turn => return Ok(()),
                Due::LeaveSpare => return Err(Interruption::LeavesSpare),
                Due::Check(step, value) => {
                    self.execution.state().is_in_turn = true;
                    let refusal = self.worker.check(step, value.clone()).await;
                    self.steps.judge(step, value, refusal.map_err(Interruption::InTurn)?);
                    self.execution.state().is_in_turn = false;
                }
            }
        }
    }
}

/// Returns each step with the time at which it was first reached.
async fn reach(execution: &Execution, steps: Vec<(u32, Reached)>) -> Vec<(u32, Reached, Millis)> {
    let mut reached = Vec::new();
    for (number, mut step) in steps {
        for patch in step.patches.drain(..) {
            let State { history, known_patches, new_patches, .. } = &mut *execution.state();
            let patches =
                if history.patches.contains_key(&patch) { known_patches } else { new_patches };
            patches.insert(patch);
        }
        let at = match step.action {
            Action::Retired => Millis::MIN,
            _ => execution.reach(number, &step.site(), &step.options).await,
        };
        reached.push((number, step, at));
    }
    reached
}

async fn record_note(execution: &Execution, note: Noted) {
    match note {
        Noted::Seed { step, seed } => execution.state().record(Note::Seed(&seed).before(step)),
        Noted::Published { name, value } => drop(execution.state().publishing.insert(name, value)),
        Noted::Warning(text) => execution.warn(&text),
        Noted::Difference { reason, remedy } => execution.differs(&reason, &remedy).await,
    }
}

/// Returns `None` as soon as the workflow is stuck, where `work` would wait forever.
async fn unless_stuck<T>(execution: &Execution, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Pending if execution.state().stuck.is_some() => Poll::Ready(None),
        polled => polled.map(Some),
    })
    .await
}
