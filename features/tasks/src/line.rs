//! Keeps the calls of a handle in order when an input of one turns out to be lost (PA-1).
//!
//! The attempts that a caller sends one after the other form a *line*, and share the lower half of their
//! ids. Once an attempt lacks an input, its actor returns the rest of that line. The caller then sends
//! those calls again in a new line.

use std::collections::BTreeSet;

use crate::protocol::AttemptId;

/// The caller's side: the attempts that it has sent to one run, by their positions.
pub(crate) struct Line {
    first: AttemptId,
    next_position: u64,
    in_flight: BTreeSet<u64>,
    /// The earliest attempt that has come back, and whether it need not wait for those before it.
    first_back: Option<(u64, bool)>,
}

/// The actor's side: the lines in which an attempt has lacked an input.
#[derive(Default)]
pub(crate) struct BrokenLines(BTreeSet<u32>);

impl Line {
    pub(crate) fn new(first: AttemptId) -> Self {
        Self { first, next_position: 0, in_flight: BTreeSet::new(), first_back: None }
    }

    /// Returns the position and the id of the next attempt.
    pub(crate) fn extend(&mut self) -> (u64, AttemptId) {
        let position = self.next_position;
        self.next_position += 1;
        self.in_flight.insert(position);
        (position, self.first.wrapping_add(position << 32))
    }

    pub(crate) fn note_end(&mut self, position: u64) {
        self.in_flight.remove(&position);
    }

    pub(crate) fn note_return(&mut self, position: u64, may_resume: bool) {
        if self.first_back.is_none_or(|(first, _)| position < first) {
            self.first_back = Some((position, may_resume));
        }
    }

    /// Begins a new line in the same run, if the break permits that and no later attempt is in flight.
    pub(crate) fn try_resume(&mut self, new_id: impl FnOnce() -> AttemptId) {
        if let Some((position, true)) = self.first_back
            && self.in_flight.range(position..).next().is_none()
        {
            (self.first, self.first_back) = (new_id(), None);
        }
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.first_back.is_some()
    }
}

impl BrokenLines {
    pub(crate) fn of(id: AttemptId) -> Self {
        Self([id as u32].into())
    }

    pub(crate) fn insert(&mut self, id: AttemptId) {
        self.0.insert(id as u32);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, id: AttemptId) -> bool {
        self.0.contains(&(id as u32))
    }
}
