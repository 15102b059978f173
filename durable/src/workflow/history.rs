//! The state of a workflow that follows from its entries. It has no clock and does no I/O.

use std::collections::{BTreeMap, HashSet};

use super::format::{
    Amounts, Command, DatedSignal, Entry, Operation, Signal, Site, Start, StepError, StepResult,
    is_unknown,
};
use crate::codec::Name;
use crate::time::Millis;

#[derive(Default)]
pub(crate) struct History {
    pub(crate) start: Option<Start>,
    pub(crate) steps: BTreeMap<u32, StepState>,
    /// The signals that no step has received yet, oldest first.
    pub(crate) signals: Vec<DatedSignal>,
    signal_ids: HashSet<String>,
    /// What is spent or reserved.
    pub(crate) used: Amounts,
    pub(crate) cancelled: bool,
    pub(crate) end: Option<(StepResult, Millis)>,
}

pub(crate) struct StepState {
    pub(crate) site: Site,
    pub(crate) reached_at: Millis,
    pub(crate) progress: Progress,
}

#[derive(Clone, Default)]
pub(crate) struct Progress {
    pub(crate) attempts: u32,
    pub(crate) failures: u32,
    pub(crate) interruptions: u32,
    /// Whether one of the attempts that have ended may have had its effect.
    pub(crate) may_have_run: bool,
    /// The reservation of an attempt whose end is not recorded.
    pub(crate) open: Option<Amounts>,
    pub(crate) child: Option<Name>,
    /// The latest error, and the time of the next attempt.
    pub(crate) retry: Option<(String, Millis)>,
    pub(crate) result: Option<StepResult>,
    /// The share of this step in what is spent or reserved.
    pub(crate) used: Amounts,
    settled: bool,
}

impl History {
    pub(crate) fn apply(&mut self, entry: Entry) {
        match entry {
            Entry::Started(start) => self.start = Some(start),
            Entry::Reached { step, site, at } => {
                // Whatever the clocks say, these have come before the deadline of this step.
                self.signals.iter_mut().for_each(|signal| signal.at = None);
                self.steps.insert(
                    step,
                    StepState { site, reached_at: at, progress: Progress::default() },
                );
            }
            Entry::Signalled(signal) => {
                self.signal_ids.insert(signal.id.clone());
                self.signals.push(signal);
            }
            Entry::Cancelled => self.cancelled = true,
            Entry::Ended { result, at } => self.end = Some((result, at)),
            entry => self.apply_to_step(entry),
        }
    }

    /// Returns the entry for a command, or `None` if it changes nothing. `at` is its time.
    pub(crate) fn decide(&self, command: Command, at: Option<Millis>) -> Option<Entry> {
        match command {
            Command::Start(start) => self.start.is_none().then_some(Entry::Started(start)),
            _ if self.start.is_none() || self.end.is_some() => None,
            Command::Signal(signal) => {
                (!self.has_seen(&signal)).then(|| Entry::Signalled(DatedSignal::new(signal, at)))
            }
            Command::Cancel => (!self.cancelled).then_some(Entry::Cancelled),
            Command::ChildEnded { step, child, result, spent } => {
                let progress = self.progress(step);
                (progress.open.is_some() && progress.child == Some(child))
                    .then_some(Entry::Finished { step, result, spent })
            }
            Command::Settle { step, attempt, output } => (self.in_doubt() == Some((step, attempt)))
                .then_some(Entry::Settled { step, output }),
        }
    }

    pub(crate) fn has_seen(&self, signal: &Signal) -> bool {
        self.signal_ids.contains(&signal.id)
    }

    pub(crate) fn progress(&self, step: u32) -> Progress {
        self.steps.get(&step).map(|state| state.progress.clone()).unwrap_or_default()
    }

    /// Returns the step and attempt that an operator can settle: the first without a recorded end, or
    /// the last step if its settled output has to be corrected.
    pub(crate) fn in_doubt(&self) -> Option<(u32, u32)> {
        let settled = self.steps.last_key_value().filter(|(_, state)| state.progress.settled);
        self.open_attempt().or(settled).map(|(step, state)| (*step, state.progress.attempts))
    }

    /// Returns the first step whose body has begun and has no recorded end.
    pub(crate) fn open_attempt(&self) -> Option<(&u32, &StepState)> {
        self.steps.iter().find(|(_, it)| it.progress.open.is_some() && it.progress.child.is_none())
    }

    pub(crate) fn running_children(&self) -> Vec<Name> {
        let open = self.steps.values().filter(|state| state.progress.open.is_some());
        open.filter_map(|state| state.progress.child.clone()).collect()
    }

    /// Checks a reservation. A workflow without any budget counts all units, and limits none.
    pub(crate) fn afford(&self, amounts: &Amounts) -> Result<(), StepError> {
        for (unit, &needed) in amounts {
            match self.left(unit) {
                Some(left) if left < needed => {
                    return Err(StepError::OverBudget { unit: unit.clone(), needed, left });
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn left(&self, unit: &str) -> Option<u64> {
        let ceiling = self.start.as_ref()?.budget.get(unit)?;
        Some(ceiling.saturating_sub(self.used.get(unit).copied().unwrap_or(0)))
    }

    fn apply_to_step(&mut self, entry: Entry) {
        let Some(StepState { site, progress, .. }) =
            entry.step().and_then(|step| self.steps.get_mut(&step))
        else {
            return;
        };
        let held = progress.open.take().unwrap_or_default();
        if let Entry::Attempted { reserved: actual, .. }
        | Entry::Failed { spent: actual, .. }
        | Entry::Finished { spent: actual, .. } = &entry
        {
            book(&mut self.used, &held, actual);
            book(&mut progress.used, &held, actual);
        }
        match entry {
            Entry::Attempted { reserved, child, .. } => {
                progress.attempts += 1;
                (progress.open, progress.child, progress.retry) = (Some(reserved), child, None);
            }
            Entry::Failed { error, retry_at, .. } => {
                progress.failures += 1;
                progress.may_have_run |= is_unknown(&error);
                progress.retry = Some((error, retry_at));
            }
            Entry::Interrupted { .. } => {
                progress.interruptions += 1;
                progress.may_have_run = true;
            }
            Entry::Settled { output, .. } => {
                (progress.interruptions, progress.settled) = (0, output.is_some());
                (progress.result, progress.may_have_run) = (output.map(Ok), false);
            }
            Entry::Finished { result, .. } => {
                let is_received = |signal: &DatedSignal| {
                    signal.name == site.name && result.as_ref() == Ok(&signal.value)
                };
                if site.operation == Operation::Signal
                    && let Some(at) = self.signals.iter().position(is_received)
                {
                    self.signals.remove(at);
                }
                progress.result = Some(result);
            }
            _ => {}
        }
    }
}

/// Replaces what was held by the actual amounts, for the units that have one.
fn book(used: &mut Amounts, held: &Amounts, actual: &Amounts) {
    for (unit, amount) in actual {
        let total = used.entry(unit.clone()).or_default();
        *total = total.saturating_sub(held.get(unit).copied().unwrap_or(0)).saturating_add(*amount);
    }
}
