//! The state of a workflow that follows from its entries. It has no clock and does no I/O.

mod resumption;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_bytes::ByteBuf;

pub(super) use self::resumption::unjoined;
use super::format::{
    Amounts, Carried, Command, Entry, Funds, Operation, Signal, Site, Start, StepError, StepResult,
    is_unknown,
};
use super::notes::Note;
use super::published::Published;
use super::stream::Stream;
use crate::codec::Name;
use crate::limits::{SIGNALS_MAX, VALUE_BYTES_MAX};
use crate::time::Millis;

#[derive(Default)]
pub(crate) struct History {
    pub(crate) start: Option<Start>,
    pub(crate) steps: BTreeMap<u32, StepState>,
    /// The signals that no step has received yet, oldest first.
    pub(crate) signals: Vec<(Arrival, Signal)>,
    signal_ids: BTreeSet<String>,
    latest_signal_ids: VecDeque<String>,
    /// The patches whose new branch it has taken, with the steps that follow them.
    pub(crate) patches: BTreeMap<String, u32>,
    /// The seeds of random values, by the step that follows them.
    pub(crate) seeds: BTreeMap<u32, String>,
    pub(crate) warnings: Vec<String>,
    /// The number of the entry of each warning.
    warned_with: Vec<u64>,
    pub(crate) published: Published,
    /// The number of entries.
    length: u64,
    /// What is spent or reserved.
    pub(crate) used: Amounts,
    pub(crate) cancelled: bool,
    /// The number of the entry that says so.
    cancelled_with: u64,
    /// What the code can react to, in the order of the journal.
    pub(crate) events: Vec<Event>,
    pub(crate) end: Option<(StepResult, Millis)>,
    pub(crate) stream: Stream,
    /// The places in queues, by their steps.
    pub(crate) places: BTreeMap<u32, Place>,
    /// The total size of the results that no other value could have.
    pub(crate) large_bytes: usize,
    /// How often the workflow has continued as new.
    pub(crate) continued: u64,
    first_input: Option<ByteBuf>,
}

#[derive(Clone)]
pub(crate) struct Place {
    pub(crate) queue: String,
    pub(crate) ticket: String,
    pub(crate) is_admitted: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    /// This step has got its result.
    Finished(u32),
    /// The code goes on without the result of this step, whose child waits for an operator.
    LeftOpen(u32),
    Cancelled,
}

/// When a signal or a result has come. Earlier entries are smaller.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Arrival {
    entry: u64,
    pub(crate) at: Option<Millis>,
}

pub(crate) struct StepState {
    pub(crate) site: Site,
    pub(crate) reached_at: Millis,
    /// The number of the entry that says so.
    reached_with: u64,
    /// When its wait ends. Release 0.4.0 has not recorded this.
    pub(crate) deadline: Option<Millis>,
    /// What its wait had left when the workflow failed, if that has been continued.
    pub(crate) time_left: Option<Millis>,
    /// Its arguments as text, if it has been in doubt.
    pub(crate) shown_arguments: Option<String>,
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
    pub(crate) despite_cancel: bool,
    /// The latest error, and the time of the next attempt.
    pub(crate) retry: Option<(String, Millis)>,
    pub(crate) result: Option<StepResult>,
    pub(crate) finished: Arrival,
    /// What Python has recorded about the error in the result.
    pub(crate) exception: Option<ByteBuf>,
    /// Which of several things has ended the wait.
    pub(crate) chosen: Option<u32>,
    /// The share of this step in what is spent or reserved.
    pub(crate) used: Amounts,
    /// What its latest attempt has reserved, if that was the start of a child.
    reserved: Amounts,
    /// Whether an operator has taken back its error.
    pub(crate) is_retried: bool,
    settled: bool,
}

impl Progress {
    /// Whether it may have had its effect, and has no result yet.
    pub(crate) fn is_under_way(&self) -> bool {
        self.result.is_none() && (self.open.is_some() || self.may_have_run)
    }

    /// Whether its retries are spent, and it waits for an operator.
    pub(crate) fn is_held(&self) -> bool {
        self.result.is_none() && matches!(self.retry, Some((_, Millis::MAX)))
    }

    /// Whether it has ended with an error other than a cancellation.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(&self.result, Some(Err(error)) if *error != StepError::Cancelled)
    }
}

impl Extend<Entry> for History {
    fn extend<I: IntoIterator<Item = Entry>>(&mut self, entries: I) {
        entries.into_iter().for_each(|entry| drop(self.apply(entry)));
    }
}

impl History {
    /// Returns the place in a queue that the entry gives up, if any.
    pub(crate) fn apply(&mut self, entry: Entry) -> Option<Place> {
        self.length += 1;
        match entry {
            Entry::Started(start) => self.start = Some(start),
            Entry::Continued(Carried { times, first_input, used, signal_ids, dropped, stream }) => {
                signal_ids.iter().for_each(|id| self.note_signal(id));
                (self.continued, self.first_input, self.used) = (times, Some(first_input), used);
                self.stream = Stream::continued(dropped, stream);
            }
            Entry::Reached { step, site, at } => {
                let state = StepState {
                    site,
                    reached_at: at,
                    reached_with: self.length,
                    deadline: None,
                    time_left: None,
                    shown_arguments: None,
                    progress: Progress::default(),
                };
                self.steps.insert(step, state);
            }
            Entry::Signalled(signal) => {
                self.note_signal(&signal.id);
                self.signals.push((Arrival { entry: self.length, at: signal.at }, signal));
            }
            Entry::Patched { name, step } => match Note::parse(&name) {
                Some(Note::Warning(text)) => {
                    self.warnings.push(text.to_owned());
                    self.warned_with.push(self.length);
                }
                Some(Note::Seed(seed)) => drop(self.seeds.insert(step, seed.to_owned())),
                Some(Note::Deadline(at)) => self.steps.get_mut(&step)?.deadline = Some(at),
                Some(Note::Arguments(text)) => {
                    self.steps.get_mut(&step)?.shown_arguments = Some(text.to_owned());
                }
                Some(Note::LeftOpen) => self.events.push(Event::LeftOpen(step)),
                None => drop(self.patches.entry(name).or_insert(step)),
            },
            Entry::Published { name, value } => drop(self.published.insert(name, value)),
            Entry::Funded(Funds { id, amounts }) => {
                self.note_signal(&id);
                for (unit, ceiling) in &mut self.start.as_mut()?.budget {
                    *ceiling = ceiling.saturating_add(amounts.get(unit).copied().unwrap_or(0));
                }
            }
            Entry::Cancelled => {
                (self.cancelled, self.cancelled_with) = (true, self.length);
                self.events.push(Event::Cancelled);
            }
            Entry::Ended { result, at } => self.end = Some((result, at)),
            Entry::Wrote { step, items } => {
                self.stream.append(step, &self.steps.get(&step)?.site.name, items);
            }
            Entry::Queued { step, queue, ticket } => {
                self.places.insert(step, Place { queue, ticket, is_admitted: false });
            }
            Entry::Admitted { step } => self.places.get_mut(&step)?.is_admitted = true,
            Entry::Dequeued { step } => return self.places.remove(&step),
            Entry::Settled { output: None, .. } if self.end.is_some() => self.resume(),
            Entry::Retried(retried) => self.retry(&retried),
            entry @ Entry::Attempted { .. } => self.apply_to_step(entry),
            entry => return self.end_attempt(entry),
        }
        None
    }

    /// Returns the first entries of the workflow after it has continued as new.
    pub(crate) fn continuation(&self, input: ByteBuf) -> Vec<Entry> {
        let Some(Start { budget, parent, .. }) = self.start.clone() else { return Vec::new() };
        let (times, used, (dropped, stream)) =
            (self.continued + 1, self.used.clone(), self.stream.tail());
        let first_input = self.first_input().cloned().unwrap_or_default();
        let signal_ids = self.latest_signal_ids.clone().into();
        let mut entries = vec![
            Entry::Started(Start { parent, ..Start::new(input, budget) }),
            Entry::Continued(Carried { times, first_input, used, signal_ids, dropped, stream }),
        ];
        entries.extend(self.signals.iter().map(|(_, signal)| Entry::Signalled(signal.clone())));
        entries.extend(self.cancelled.then_some(Entry::Cancelled));
        entries.extend(self.warnings.iter().map(|text| Note::Warning(text).before(1)));
        let published = self.published.clone().into_iter();
        entries.extend(published.map(|(name, value)| Entry::Published { name, value }));
        entries
    }

    /// Returns the entry for a command, or `None` if it changes nothing.
    pub(crate) fn decide(&self, command: Command) -> Option<Entry> {
        match command {
            Command::Start(start) => self.start.is_none().then_some(Entry::Started(start)),
            Command::Settle { step, attempt, output: None } if self.end.is_some() => {
                (self.failed_step() == Some((step, attempt)))
                    .then_some(Entry::Settled { step, output: None })
            }
            _ if self.start.is_none() || !self.may_go_on() => None,
            Command::Fund(funds) => (!self.has_funds(&funds)).then_some(Entry::Funded(funds)),
            Command::Signal(signal) => {
                (!self.has_seen(&signal)).then_some(Entry::Signalled(signal))
            }
            Command::Retry { .. } => self.retried().ok().map(Entry::Retried),
            _ if self.end.is_some() => None,
            Command::Cancel => (!self.cancelled).then_some(Entry::Cancelled),
            Command::ChildEnded { step, child, result, spent, at, exception } => {
                let progress = self.progress(step);
                (progress.open.is_some() && progress.child == Some(child))
                    .then_some(Entry::Finished { step, result, spent, at, exception })
            }
            Command::Settle { step, attempt, output } => (self.in_doubt() == Some((step, attempt)))
                .then_some(Entry::Settled { step, output }),
            Command::Admit { ticket, .. } => {
                let (step, place) = self.place_of(&ticket)?;
                (!place.is_admitted).then_some(Entry::Admitted { step: *step })
            }
        }
    }

    pub(crate) fn place_of(&self, ticket: &str) -> Option<(&u32, &Place)> {
        self.places.iter().find(|(_, place)| place.ticket == ticket)
    }

    /// A sender of release 0.3.0 leaves the names of classes out of the fingerprint, which is then shorter.
    /// Otherwise, it begins with a hash of the plain value and ends with a hash of those names.
    pub(crate) fn has_seen(&self, Signal { id, .. }: &Signal) -> bool {
        fn ends(id: &str) -> Option<(&str, &str)> {
            let (_, fingerprint) = id.split_once('\0')?;
            Some((fingerprint.get(..32)?, fingerprint.get(fingerprint.len() - 16..)?))
        }
        match id.split_once('\0').and_then(|(key, _)| self.signal_with_key(key)) {
            Some(seen) if seen.starts_with(id) || id.starts_with(seen) => true,
            Some(seen) => ends(seen).is_some_and(|it| Some(it) == ends(id)),
            None => self.signal_ids.contains(id),
        }
    }

    pub(crate) fn has_funds(&self, funds: &Funds) -> bool {
        self.signal_ids.contains(&funds.id)
    }

    /// Whether another signal has come with the idempotency key of this one.
    pub(crate) fn has_seen_key_of(&self, signal: &Signal) -> bool {
        signal.id.split_once('\0').is_some_and(|(key, _)| self.signal_with_key(key).is_some())
    }

    /// Returns the id of the signal that has come with this idempotency key.
    pub(crate) fn signal_with_key(&self, key: &str) -> Option<&String> {
        let prefix = format!("{key}\0");
        self.signal_ids.range(prefix.clone()..).next().filter(|id| id.starts_with(&prefix))
    }

    /// Returns how long after the first step was reached the step of `progress` has ended, if that is
    /// recorded.
    #[cfg(feature = "python")]
    pub(crate) fn elapsed(&self, progress: &Progress) -> Option<Millis> {
        Some(progress.finished.at? - self.steps.first_key_value()?.1.reached_at)
    }

    /// Whatever the clocks say, what has come before a step was reached is in time for it.
    pub(crate) fn is_in_time(&self, arrival: Arrival, step: u32, deadline: Millis) -> bool {
        let is_earlier = self.steps.get(&step).is_some_and(|it| arrival.entry < it.reached_with);
        is_earlier || arrival.at.is_none_or(|at| at <= deadline)
    }

    /// Returns the input with which the workflow was started, whatever it has continued with.
    pub(crate) fn first_input(&self) -> Option<&ByteBuf> {
        self.first_input.as_ref().or_else(|| Some(&self.start.as_ref()?.input))
    }

    /// Returns the idempotency key of a step.
    pub(crate) fn key(&self, step: u32) -> String {
        format!("{}-{step}", self.start.as_ref().map_or("", |start| &start.seed))
    }

    pub(crate) fn progress(&self, step: u32) -> Progress {
        self.steps.get(&step).map_or_default(|state| state.progress.clone())
    }

    /// Returns the step and attempt that an operator can settle: the first without a recorded end, or
    /// the last step if its settled output has to be corrected.
    pub(crate) fn in_doubt(&self) -> Option<(u32, u32)> {
        let settled = self.steps.last_key_value().filter(|(_, state)| state.progress.settled);
        self.open_attempt().or(settled).map(|(step, state)| (*step, state.progress.attempts))
    }

    /// Puts a step that an operator has settled in doubt again. This is not recorded: a corrected output is.
    pub(crate) fn reopen(&mut self, step: u32) {
        let Some(StepState { progress, .. }) = self.steps.get_mut(&step) else { return };
        (progress.open, progress.result) = (Some(Amounts::new()), None);
        self.events.retain(|event| *event != Event::Finished(step));
    }

    /// Returns the first step whose body has begun and has no recorded end.
    pub(crate) fn open_attempt(&self) -> Option<(&u32, &StepState)> {
        self.steps.iter().find(|(_, it)| it.progress.open.is_some() && it.progress.child.is_none())
    }

    pub(crate) fn running_child(&self, step: u32) -> Option<Name> {
        let progress = &self.steps.get(&step)?.progress;
        progress.child.clone().filter(|_| progress.open.is_some())
    }

    /// Returns an earlier step that was cancelled only after this step was reached.
    pub(crate) fn cancelled_after(&self, step: u32) -> Option<u32> {
        let reached_with = self.steps.get(&step)?.reached_with;
        let is_cancelled_later = |Progress { result, finished, .. }: &Progress| {
            *result == Some(Err(StepError::Cancelled)) && finished.entry > reached_with
        };
        let mut earlier = self.steps.range(..step);
        earlier.find(|(_, it)| is_cancelled_later(&it.progress)).map(|(step, _)| *step)
    }

    /// Returns the first step that has failed since the cancellation.
    pub(crate) fn failed_after_cancellation(&self) -> Option<(u32, &StepState)> {
        let mut later = self.events.iter().skip_while(|event| **event != Event::Cancelled);
        later.find_map(|event| {
            let Event::Finished(step) = *event else { return None };
            self.steps.get(&step).filter(|it| it.progress.has_failed()).map(|it| (step, it))
        })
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

    fn note_signal(&mut self, id: &str) {
        if self.signal_ids.insert(id.to_owned()) {
            self.latest_signal_ids.push_back(id.to_owned());
            if self.latest_signal_ids.len() > SIGNALS_MAX {
                self.latest_signal_ids.pop_front();
            }
        }
    }

    fn end_attempt(&mut self, entry: Entry) -> Option<Place> {
        let step = entry.step()?;
        let has_failed = match &entry {
            Entry::Finished { result: Ok(output), .. }
            | Entry::Settled { output: Some(output), .. } => {
                self.large_bytes += if output.len() > VALUE_BYTES_MAX { output.len() } else { 0 };
                false
            }
            // What was written until a cancellation stays, since nothing replaces it.
            Entry::Finished { result: Err(StepError::Cancelled), .. } => false,
            _ => true,
        };
        self.stream.close(step, has_failed);
        self.apply_to_step(entry);
        self.places.remove(&step)
    }

    fn apply_to_step(&mut self, entry: Entry) {
        let Some(step) = entry.step() else { return };
        let Some(StepState { site, progress, .. }) = self.steps.get_mut(&step) else { return };
        let (held, had_result) =
            (progress.open.take().unwrap_or_default(), progress.result.is_some());
        if let Entry::Attempted { reserved: actual, .. }
        | Entry::Failed { spent: actual, .. }
        | Entry::Finished { spent: actual, .. } = &entry
        {
            book(&mut self.used, &held, actual);
            book(&mut progress.used, &held, actual);
        }
        match entry {
            Entry::Attempted { reserved, child, despite_cancel, .. } => {
                progress.attempts += 1;
                progress.despite_cancel = despite_cancel;
                if child.is_some() {
                    progress.reserved.clone_from(&reserved);
                }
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
            Entry::Settled { output: None, .. } if progress.is_held() => {
                (progress.failures, progress.retry) = (0, None);
            }
            Entry::Settled { output, .. } => {
                (progress.interruptions, progress.settled) = (0, output.is_some());
                (progress.result, progress.may_have_run) = (output.map(Ok), false);
            }
            Entry::Finished { result, at, exception, .. } => {
                progress.finished = Arrival { entry: self.length, at };
                progress.exception = exception;
                let is_received = |(_, signal): &(Arrival, Signal)| {
                    signal.name == site.name && result.as_ref() == Ok(&signal.value)
                };
                if site.operation == Operation::Signal
                    && let Some(at) = self.signals.iter().position(is_received)
                {
                    self.signals.remove(at);
                }
                progress.result = Some(result);
            }
            Entry::Chose { position, signal, value, .. } => {
                self.signals.retain(|(_, waiting)| Some(&waiting.id) != signal.as_ref());
                (progress.chosen, progress.result) = (Some(position), Some(Ok(value)));
            }
            _ => {}
        }
        match (had_result, progress.result.is_some()) {
            (false, true) => self.events.push(Event::Finished(step)),
            // An operator has taken back a settled output.
            (true, false) => self.events.retain(|event| *event != Event::Finished(step)),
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
