//! The signals and timers that foreign code waits for at a time, and the order in which they end (FC-5).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_bytes::{ByteBuf, Bytes};

use crate::error::JournalError;
use crate::time::Millis;
use crate::workflow::history::{Arrival, History};
use crate::workflow::waits::{Awaited, Order};

/// Shared with the futures of the waits. It is locked after the state of the execution, never before.
#[derive(Clone, Default)]
pub(super) struct OpenWaits(Arc<Mutex<Waits>>);

#[derive(Default)]
struct Waits {
    /// Of all waits, with their steps.
    deadlines: BTreeSet<(Millis, u32)>,
    by_step: HashMap<u32, Millis>,
    signals: BTreeMap<u32, SignalWait>,
}

struct SignalWait {
    name: String,
    /// Why the code has refused a value, or `None` if it takes it.
    verdicts: HashMap<ByteBuf, Option<String>>,
}

impl OpenWaits {
    /// Adds a wait, which is for the signal with this name if it has one. Returns what ends it early.
    pub(super) fn open(&self, step: u32, deadline: Millis, name: Option<&str>) -> Option<Awaited> {
        let mut waits = self.0.lock();
        waits.deadlines.insert((deadline, step));
        waits.by_step.insert(step, deadline);
        let name = name?.to_owned();
        waits.signals.insert(step, SignalWait { name: name.clone(), verdicts: HashMap::new() });
        let shared = self.clone();
        let check = move |value: &[u8]| {
            let waits = shared.0.lock();
            match waits.signals.get(&step).and_then(|wait| wait.verdicts.get(Bytes::new(value))) {
                Some(None) => Ok(()),
                Some(Some(refusal)) => Err(Some(JournalError::Unreadable(refusal.clone()))),
                None => Err(None),
            }
        };
        Some(Awaited::Signal(name, Box::new(check)))
    }

    /// Returns whether this step was a wait.
    pub(super) fn close(&self, step: u32) -> bool {
        let mut waits = self.0.lock();
        waits.signals.remove(&step);
        waits.by_step.remove(&step).is_some_and(|at| waits.deadlines.remove(&(at, step)))
    }

    /// Notes what the code says about the value of a signal.
    pub(super) fn judge(&self, step: u32, value: ByteBuf, refusal: Option<String>) {
        if let Some(wait) = self.0.lock().signals.get_mut(&step) {
            wait.verdicts.insert(value, refusal);
        }
    }

    /// Returns the next signal with its step, if the code has yet to say whether it takes that value.
    pub(super) fn unchecked(&self, history: &History) -> Option<(u32, ByteBuf)> {
        let waits = self.0.lock();
        let (step, _, value) = waits.next_signal(history)?;
        (!waits.signals[&step].verdicts.contains_key(value)).then(|| (step, value.clone()))
    }
}

impl Order for OpenWaits {
    fn is_next(&self, history: &History, step: u32) -> bool {
        let waits = self.0.lock();
        let Some(&(deadline, timer)) = waits.deadlines.first() else { return true };
        let signal = waits.next_signal(history);
        let earlier =
            signal.filter(|(_, arrival, _)| history.is_in_time(*arrival, timer, deadline));
        earlier.map_or(timer, |(receiver, ..)| receiver) == step
    }

    fn has_signals(&self) -> bool {
        !self.0.lock().signals.is_empty()
    }
}

impl Waits {
    /// Returns the oldest signal that a wait may take, with the step of the first such wait.
    fn next_signal<'a>(&self, history: &'a History) -> Option<(u32, Arrival, &'a ByteBuf)> {
        history.signals.iter().find_map(|(arrival, signal)| {
            let (step, _) = self.signals.iter().find(|(step, wait)| {
                wait.name == signal.name
                    && history.is_in_time(*arrival, **step, self.by_step[step])
                    && !matches!(wait.verdicts.get(&signal.value), Some(Some(_)))
            })?;
            Some((*step, *arrival, &signal.value))
        })
    }
}
