//! How a run ends without losing work: when its actor moves, and when it is drained.
//!
//! Invariants:
//! - **DP-1** A run that moves finishes its current message and its pipes, and takes a checkpoint. The
//!   other messages keep waiting, in their order.
//! - **DP-2** A run whose checkpoint fails does not move, unless it has no more time.
//! - **DP-3** A run that is drained handles the messages that waited when it was asked, and its pipes. Its
//!   supervisor gets a checkpoint with their changes.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use crate::cell::{CellState, Held};
use crate::exit::Exit;

/// How a run is asked to end. Internal: no promise of stability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// It ends with [`Exit::Drained`], and the next run continues from its state (DP-1).
    Move,
    /// The same, but it does not wait for its pipes, and ends even if its checkpoint fails.
    MoveNow,
    /// Calls off a move that waits for pipes, so that the run goes on with its messages.
    Postpone,
    /// It ends with [`Exit::Shutdown`] (DP-3). Later messages wait for the next run, if one follows.
    Drain,
    /// The same, and no run follows, so later messages are refused.
    DrainForGood,
}

/// A departure that has begun.
pub(crate) struct Departing {
    pub(crate) how: Departure,
    /// The number of waiting messages that it has yet to handle.
    owed: usize,
    /// What pipes, ports and streams have delivered, which no other run can handle. The mutex only makes
    /// the context `Sync`, which a message need not be.
    results: Mutex<VecDeque<Held>>,
    search: Search,
}

/// Results that were delivered before the departure began are somewhere in the mailbox. It is searched at
/// the beginning, and again when the pipes have ended, since one may have been about to deliver.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Search {
    First,
    Last,
    Done,
}

/// What a departing run does next.
pub(crate) enum Step {
    Handle(Held),
    /// Look at the signals, and ask again.
    Again,
    /// The end of a pipe wakes the run.
    Wait,
    End(Exit),
}

/// The mailbox of a run, with the type of its messages erased.
pub(crate) trait Waiting {
    fn len(&self) -> usize;
    fn pop(&mut self) -> Option<Held>;
}

impl Departing {
    /// `has_results` says whether the run has ever had a pipe, a port or a stream.
    pub(crate) fn new(how: Departure, waiting: usize, has_results: bool) -> Self {
        let owed = match how {
            Departure::Move | Departure::MoveNow | Departure::Postpone => 0,
            Departure::Drain | Departure::DrainForGood => waiting,
        };
        let search = if has_results { Search::First } else { Search::Done };
        Self { how, owed, results: Mutex::default(), search }
    }

    pub(crate) fn drain_instead(&mut self, waiting: usize) {
        (self.how, self.owed) = (Departure::DrainForGood, waiting);
    }

    /// Adds messages that have come back from the stash to those that a drain has to handle.
    pub(crate) fn owe(&mut self, messages: usize) {
        if !self.is_move() {
            self.owed += messages;
        }
    }

    pub(crate) fn has_results(&self) -> bool {
        !self.results.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    pub(crate) fn is_move(&self) -> bool {
        matches!(self.how, Departure::Move | Departure::MoveNow)
    }

    /// `pipes` is the number of pipes that have not ended.
    pub(crate) fn next(
        &mut self,
        cell: &CellState,
        pipes: usize,
        mailbox: &mut dyn Waiting,
    ) -> Step {
        if self.owed > 0 {
            self.owed -= 1;
            match cell.take_held().or_else(|| mailbox.pop()) {
                Some(message) => return Step::Handle(message),
                None => self.owed = 0,
            }
        }
        if let Some(result) = self.results().pop_front() {
            return Step::Handle(result);
        }
        let waits = pipes > 0 && self.how != Departure::MoveNow;
        match self.search {
            Search::First => self.search(cell, mailbox, Search::Last),
            _ if waits => Step::Wait,
            Search::Last => self.search(cell, mailbox, Search::Done),
            // The last pipe has signalled its result just before it ended.
            Search::Done if cell.has_signal() && self.how != Departure::MoveNow => Step::Again,
            Search::Done if self.is_move() => Step::End(Exit::Drained),
            Search::Done => Step::End(Exit::Shutdown),
        }
    }

    fn results(&mut self) -> &mut VecDeque<Held> {
        self.results.get_mut().unwrap_or_else(PoisonError::into_inner)
    }

    fn search(&mut self, cell: &CellState, mailbox: &mut dyn Waiting, next: Search) -> Step {
        let waiting = mailbox.len();
        for message in std::iter::from_fn(|| mailbox.pop()).take(waiting) {
            if message.metadata.is_result() {
                self.results().push_back(message);
            } else {
                cell.hold(message);
            }
        }
        self.search = next;
        Step::Again
    }
}
