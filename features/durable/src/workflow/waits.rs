//! The steps that wait for a time, for signals or for children.

use mobula_actors::Wire;
use serde_bytes::ByteBuf;

use super::execution::State;
use super::format::{Entry, Operation, StepError};
use super::history::{Arrival, History};
use super::step::Step;
use crate::codec::decode;
use crate::error::JournalError;
use crate::status::{Condition, REFUSED_SIGNAL, Status};
use crate::time::Millis;

/// Something that ends a wait before its deadline.
pub(super) enum Awaited {
    /// A signal with this name whose value passes the check. That gives no reason until the code has seen it.
    Signal(String, Box<dyn Fn(&[u8]) -> Result<(), Option<JournalError>> + Send + Sync>),
    /// The end of the child of this step.
    Child(u32),
}

/// Decides in which order the open waits of a workflow end.
pub(super) trait Order: Sync {
    /// Whether the cause of this step's end comes before those of all others.
    fn is_next(&self, history: &History, step: u32) -> bool;
    /// Whether one of the waits is for a signal.
    fn has_signals(&self) -> bool;
}

/// The order of code in Rust, which has one wait at a time.
struct Alone;

impl Order for Alone {
    fn is_next(&self, _: &History, _: u32) -> bool {
        true
    }

    fn has_signals(&self) -> bool {
        false
    }
}

impl Awaited {
    /// Accepts the signals whose value is a valid `T`.
    pub(super) fn signal<T: Wire>(name: &str) -> Self {
        Self::Signal(name.to_owned(), Box::new(|value| decode::<T>(value).map(drop).map_err(Some)))
    }

    /// Returns its first arrival that is in time, with the id and the value if it is a signal.
    fn find(
        &self,
        history: &History,
        is_in_time: impl Fn(Arrival) -> bool,
    ) -> Option<(Arrival, Option<String>, ByteBuf)> {
        match self {
            Self::Signal(name, check) => {
                let (arrival, signal) = history.signals.iter().find(|(arrival, signal)| {
                    signal.name == *name && is_in_time(*arrival) && check(&signal.value).is_ok()
                })?;
                Some((*arrival, Some(signal.id.clone()), signal.value.clone()))
            }
            Self::Child(step) => {
                let progress = &history.steps.get(step)?.progress;
                let has_ended = progress.result.is_some() && is_in_time(progress.finished);
                has_ended.then(|| (progress.finished, None, ByteBuf::new()))
            }
        }
    }
}

impl Step<'_> {
    /// Returns the position of what has come first with its value, or `None` at the deadline.
    pub(super) async fn wait_until(
        &self,
        deadline: Millis,
        awaited: &[Awaited],
    ) -> Result<Option<(usize, ByteBuf)>, StepError> {
        self.wait_among(deadline, awaited, &Alone).await
    }

    /// Like `wait_until`, for one of several waits that are open at a time.
    pub(super) async fn wait_among(
        &self,
        deadline: Millis,
        awaited: &[Awaited],
        waits: &dyn Order,
    ) -> Result<Option<(usize, ByteBuf)>, StepError> {
        let progress = || self.execution.state().history.progress(self.number);
        if progress().result.is_none() {
            let may_end = |history: &History| {
                self.options.is_cancelled(history) || waits.is_next(history, self.number)
            };
            let arrived = |history: &History| {
                self.arrived(history, deadline, awaited).filter(|_| may_end(history))
            };
            let describe = |history: &History| {
                let reason = format!("{}{}", self.site, unreceived(history, awaited));
                Condition::new(Status::Waiting, &reason, Some(deadline))
            };
            let mut entry = self.execution.wait(self.number, describe, arrived).await;
            if entry.is_none() {
                if !awaited.is_empty() || waits.has_signals() {
                    // Something may have been stored in time, and not been noticed yet.
                    self.execution.receive_stored().await;
                }
                let is_due = |state: &mut State| !state.is_reading && may_end(&state.history);
                self.execution.until(|state| is_due(state).then_some(())).await;
                entry = arrived(&self.execution.state().history);
                let refused =
                    refusal(&self.execution.state().history, awaited).filter(|_| entry.is_none());
                if let Some(error) = refused {
                    self.execution.warn(&format!(
                        "{} has timed out after refusing one that is {error}",
                        self.site
                    ));
                }
            }
            self.execution
                .state()
                .record(entry.unwrap_or_else(|| self.finished(Ok(ByteBuf::new()))));
        }
        let progress = progress();
        let value = progress.result.unwrap_or(Err(StepError::Cancelled))?;
        let position = progress.chosen.or_else(|| (!value.is_empty()).then_some(0));
        Ok(position.map(|position| (position as usize, value)))
    }

    /// Returns the entry that ends the wait, if its cause has come.
    fn arrived(&self, history: &History, deadline: Millis, awaited: &[Awaited]) -> Option<Entry> {
        if self.options.is_cancelled(history) {
            return Some(self.finished(Err(StepError::Cancelled)));
        }
        let is_in_time = |arrival| history.is_in_time(arrival, self.number, deadline);
        let found =
            (0..).zip(awaited).filter_map(|(at, it)| Some((it.find(history, is_in_time)?, at)));
        let ((_, signal, value), position) = found.min_by_key(|((arrival, ..), _)| *arrival)?;
        Some(match self.site.operation {
            Operation::First => Entry::Chose { step: self.number, position, signal, value },
            _ => self.finished(Ok(value)),
        })
    }

    fn finished(&self, result: Result<ByteBuf, StepError>) -> Entry {
        let (spent, at) = (Default::default(), Some(self.execution.runtime.clock.now()));
        Entry::Finished { step: self.number, result, spent, at, exception: None }
    }
}

/// Explains why no signal has ended a wait for signals.
fn unreceived(history: &History, awaited: &[Awaited]) -> String {
    let has_signals = awaited.iter().any(|it| matches!(it, Awaited::Signal(..)));
    let other = history.signals.last().filter(|_| has_signals).map(|(_, signal)| &signal.name);
    let is_awaited = |name: &&String| {
        awaited.iter().any(|it| matches!(it, Awaited::Signal(own, _) if own == *name))
    };
    match (refusal(history, awaited), other.filter(|name| !is_awaited(name))) {
        (Some(error), _) => format!("{REFUSED_SIGNAL}{error}"),
        (None, Some(name)) => format!("; got {name:?} instead"),
        (None, None) => String::new(),
    }
}

/// Returns why the latest signal that a wait has refused does not fit.
fn refusal(history: &History, awaited: &[Awaited]) -> Option<JournalError> {
    history.signals.iter().rev().find_map(|(_, signal)| {
        awaited.iter().find_map(|awaited| match awaited {
            Awaited::Signal(name, check) if *name == signal.name => {
                check(&signal.value).err().flatten()
            }
            _ => None,
        })
    })
}
