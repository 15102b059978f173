//! How a run ends without losing work: when its actor moves, and when it is drained.
//!
//! Invariants:
//! - **DP-1** A run that moves goes on serving until its pipes have ended. It then pauses, so that the pipes which
//!   it has started meanwhile can end too. If they have not, it begins again, and doubles the pause. At last it takes
//!   a checkpoint. The other messages keep waiting, in their order.
//! - **DP-2** A run whose checkpoint fails does not move, unless it has no more time.
//! - **DP-3** A run that is drained handles the messages that waited when it was asked, and its pipes. Its
//!   supervisor gets a checkpoint with their changes.
//! - **DP-4** A run that moves first handles the waiting messages up to the last that cannot leave its node,
//!   also those that it sends itself meanwhile, unless it has no more time.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::cell::{CellState, Held};
use crate::context::pipe::Pipes;
use crate::exit::Exit;
use crate::runtime::alarm::wake_by;
use crate::runtime::clock::Moment;

/// How long an actor that moves first lets its messages wait for its pipes. It is below the default deadline of a call.
pub const MOVE_PAUSE: Duration = Duration::from_secs(3);

/// How a run is asked to end. Internal: no promise of stability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// It ends with [`Exit::Drained`], and the next run continues from its state (DP-1).
    Move,
    /// The same, but it pauses only once, and then waits for a moment without pipes.
    MoveAtLeisure,
    /// The same as `Move`, but it does not wait for its pipes, and ends even if its checkpoint fails.
    MoveNow,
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
    /// Until when it holds its messages, on the clock of the engine.
    pause_ends_ms: Option<u32>,
    /// The number of pauses that were too short.
    pauses: u32,
    /// It keeps getting messages that cannot leave its node, so it may stay as long as a run with pipes.
    pub(crate) is_held_up: bool,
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
    /// Go on as a run that does not depart.
    Serve,
    End(Exit),
}

/// The mailbox of a run, with the type of its messages erased.
pub(crate) trait Waiting {
    fn len(&self) -> usize;
    fn pop(&mut self) -> Option<Held>;
    fn stays_on_its_node(&self, message: &Held) -> bool;
}

impl Departure {
    pub(crate) fn is_move(self) -> bool {
        matches!(self, Self::Move | Self::MoveAtLeisure | Self::MoveNow)
    }

    /// Whether it is a move that can wait, or be called off.
    pub(crate) fn is_patient(self) -> bool {
        matches!(self, Self::Move | Self::MoveAtLeisure)
    }
}

impl Departing {
    pub(crate) fn new(how: Departure, waiting: usize, pipes: &Pipes) -> Self {
        let owed = if how.is_move() { 0 } else { waiting };
        let must_search = how.is_patient() || pipes.may_have_results();
        let search = if must_search { Search::First } else { Search::Done };
        Self {
            how,
            owed,
            results: Mutex::default(),
            search,
            pause_ends_ms: None,
            pauses: 0,
            is_held_up: false,
        }
    }

    /// Makes a move more urgent.
    pub(crate) fn hurry(&mut self, how: Departure) {
        match how {
            Departure::MoveNow => (self.how, self.owed) = (how, 0),
            Departure::Move if self.how == Departure::MoveAtLeisure => {
                (self.how, self.pauses) = (how, 0)
            }
            _ => {}
        }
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

    pub(crate) fn is_move(&self) -> bool {
        self.how.is_move()
    }

    pub(crate) fn next(
        &mut self,
        cell: &CellState,
        pipes: &mut Pipes,
        mailbox: &mut dyn Waiting,
    ) -> Step {
        let serves = self.how.is_patient() && pipes.awaited() > 0;
        cell.set_leaving(!serves);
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
        if serves {
            return cell.take_held().map_or(Step::Serve, Step::Handle);
        }
        let waits = pipes.running() > 0 && self.how != Departure::MoveNow;
        match self.search {
            Search::First => self.search(cell, mailbox, Search::Last),
            _ if waits && self.how.is_patient() => self.pause(cell, pipes),
            _ if waits => Step::Wait,
            Search::Last => self.search(cell, mailbox, Search::Done),
            // The last pipe has signalled its result just before it ended.
            Search::Done if cell.has_signal() && self.how != Departure::MoveNow => Step::Again,
            Search::Done if self.is_move() => Step::End(Exit::Drained),
            Search::Done => Step::End(Exit::Shutdown),
        }
    }

    /// Lets the messages wait for the pipes, until it is time to serve them again (DP-1).
    fn pause(&mut self, cell: &CellState, pipes: &mut Pipes) -> Step {
        let (engine, now) = (cell.engine(), Moment::now());
        let length = MOVE_PAUSE * 2_u32.pow(self.pauses.min(10));
        let rest =
            engine.until(*self.pause_ends_ms.get_or_insert_with(|| engine.expiry_ms(now + length)));
        if !rest.is_zero() && (self.pauses == 0 || self.how == Departure::Move) {
            wake_by(now + rest);
            return Step::Wait;
        }
        pipes.await_current();
        (self.pause_ends_ms, self.search) = (None, Search::First);
        self.pauses = self.pauses.saturating_add(1);
        Step::Again
    }

    fn results(&mut self) -> &mut VecDeque<Held> {
        self.results.get_mut().unwrap_or_else(PoisonError::into_inner)
    }

    fn search(&mut self, cell: &CellState, mailbox: &mut dyn Waiting, next: Search) -> Step {
        for _ in 0..mailbox.len() {
            let Some(message) = mailbox.pop() else { break };
            if message.metadata.is_result() {
                self.results().push_back(message);
                continue;
            }
            let must_stay = !message.metadata.is_tick() && mailbox.stays_on_its_node(&message);
            cell.hold(message);
            if must_stay && self.how.is_patient() {
                self.owed = cell.held_count();
            }
        }
        // The messages that it still has to handle may cause further ones.
        let is_held_up = next == Search::Done && self.owed > 0 && self.how.is_patient();
        self.is_held_up |= is_held_up;
        self.search = if is_held_up { Search::Last } else { next };
        Step::Again
    }
}
