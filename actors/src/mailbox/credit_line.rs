//! The credit of one node for one mailbox, on the side of the receiver. Internal: no promise of stability.
//!
//! A connection charges the line for each message, and the actor repays it, both without a lock. Only
//! when a batch of credit is due does somebody settle the line, under the lock of the table that owns it.
//!
//! Invariants:
//! - **CD-1** The messages that were charged and not granted again never exceed the window.
//! - **CD-2** Each repaid message is granted once, unless the line has ended.
//! - **CD-3** A line that has ended is closed once, after its last message. Its next use has another
//!   generation, so that nobody charges it by mistake.

use super::sync::{AtomicU64, Ordering};

/// The counters of a line in one word. The default is a closed line.
#[derive(Debug, Default)]
pub struct CreditLine(AtomicU64);

/// Why a line cannot be charged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoCredit {
    /// The sender has used its whole window.
    Overdrawn,
    /// The line has ended, and may have been opened again for somebody else.
    Ended,
}

/// What is to be done for a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// The sender gets credit for this many messages.
    Grant(u32),
    /// The line, which had this window, can be opened again.
    Close(u32),
}

#[derive(Clone, Copy)]
struct State {
    /// Messages in the mailbox.
    held: u32,
    /// Messages that have left the mailbox since the last grant.
    repaid: u32,
    /// It is 0 while the line is closed.
    window: u32,
    is_open: bool,
    generation: u32,
}

impl CreditLine {
    /// The largest window.
    pub const WINDOW_MAX: u32 = (1 << COUNT_BITS) - 1;

    /// Opens a closed line, and returns its generation.
    pub fn open(&self, window: u32) -> u32 {
        let generation = self.state().generation.wrapping_add(1);
        self.0.store(
            State { held: 0, repaid: 0, window, is_open: true, generation }.pack(),
            Ordering::Release,
        );
        self.generation()
    }

    /// Returns the number of the current use of this line.
    #[must_use]
    pub fn generation(&self) -> u32 {
        self.state().generation
    }

    /// Records a message that is about to enter the mailbox.
    ///
    /// # Errors
    /// Nothing is recorded if the sender has no credit in this `generation` of the line.
    #[inline]
    pub fn charge(&self, generation: u32) -> Result<(), NoCredit> {
        let is_current = |it: &State| it.is_open && it.generation == generation;
        let charge = |it: State| {
            (is_current(&it) && it.held + it.repaid < it.window)
                .then_some(State { held: it.held + 1, ..it })
        };
        match self.change(charge) {
            Ok(_) => Ok(()),
            Err(state) if is_current(&state) => Err(NoCredit::Overdrawn),
            Err(_) => Err(NoCredit::Ended),
        }
    }

    /// Records that a message has left the mailbox. Returns whether the caller must settle the line.
    #[inline]
    pub fn repay(&self) -> bool {
        let repay =
            |it: State| Some(State { held: it.held.checked_sub(1)?, repaid: it.repaid + 1, ..it });
        self.change(repay).ok().and_then(repay).is_some_and(State::is_due)
    }

    /// Ends the line. The caller must settle it.
    pub fn end(&self) {
        let _ = self.change(|it| Some(State { is_open: false, ..it }));
    }

    /// Returns what is due, if anything. `widen` gets the window, and returns by how much it grows with a
    /// grant. Only one thread at a time may open, end or settle a line.
    pub fn settle(&self, widen: impl FnOnce(u32) -> u32) -> Option<Settlement> {
        let state = Some(self.state()).filter(|state| state.is_due())?;
        if !state.is_open {
            self.0.store(State { window: 0, ..state }.pack(), Ordering::Release);
            return Some(Settlement::Close(state.window));
        }
        let more = widen(state.window);
        let before =
            self.change(|it| Some(State { repaid: 0, window: it.window + more, ..it })).ok()?;
        Some(Settlement::Grant(before.repaid + more))
    }

    /// Whether messages of this line are in the mailbox.
    #[must_use]
    pub fn holds_messages(&self) -> bool {
        self.state().held > 0
    }

    fn state(&self) -> State {
        State::unpack(self.0.load(Ordering::Acquire))
    }

    /// Returns the previous state, as an error if `how` has declined to change it.
    #[inline]
    fn change(&self, how: impl Fn(State) -> Option<State>) -> Result<State, State> {
        let how = |word| how(State::unpack(word)).map(State::pack);
        self.0
            .try_update(Ordering::AcqRel, Ordering::Acquire, how)
            .map(State::unpack)
            .map_err(State::unpack)
    }
}

const COUNT_BITS: u32 = 12;

impl State {
    /// Credit is granted in batches of a quarter of the window.
    #[inline]
    fn is_due(self) -> bool {
        if self.is_open {
            self.repaid >= self.window.div_ceil(4)
        } else {
            self.held == 0 && self.window > 0
        }
    }

    #[inline]
    fn pack(self) -> u64 {
        u64::from(self.held)
            | u64::from(self.repaid) << COUNT_BITS
            | u64::from(self.window) << (2 * COUNT_BITS)
            | u64::from(self.is_open) << (3 * COUNT_BITS)
            | u64::from(self.generation) << (3 * COUNT_BITS + 1)
    }

    #[inline]
    fn unpack(word: u64) -> Self {
        let count = |place: u32| (word >> (place * COUNT_BITS)) as u32 & CreditLine::WINDOW_MAX;
        let generation = (word >> (3 * COUNT_BITS + 1)) as u32;
        Self {
            held: count(0),
            repaid: count(1),
            window: count(2),
            is_open: count(3) & 1 == 1,
            generation,
        }
    }
}

#[cfg(all(test, mobula_loom))]
mod tests {
    use loom::sync::{Arc, Mutex};
    use loom::thread;

    use super::*;

    /// A line with the lock of its table, which keeps what has been settled.
    #[derive(Default)]
    struct Table {
        line: CreditLine,
        settled: Mutex<Vec<Settlement>>,
    }

    impl Table {
        fn repay(&self) {
            if self.line.repay() {
                self.settled.lock().unwrap().extend(self.line.settle(|_| 0));
            }
        }
    }

    // CD-1, CD-2
    #[test]
    fn loom_credit_is_granted_once_and_never_exceeded() {
        loom::model(|| {
            let table = Arc::<Table>::default();
            let generation = table.line.open(2);
            (0..2).for_each(|_| table.line.charge(generation).unwrap());
            let actors =
                [table.clone(), table.clone()].map(|table| thread::spawn(move || table.repay()));
            let charge = || table.line.charge(generation).is_ok();
            let early = charge();
            assert!(!early || !table.settled.lock().unwrap().is_empty());
            actors.into_iter().for_each(|actor| actor.join().unwrap());
            let settled = table.settled.lock().unwrap().clone();
            assert!(settled == [Settlement::Grant(2)] || settled == [Settlement::Grant(1); 2]);
            assert_eq!(usize::from(early) + (0..3).filter(|_| charge()).count(), 2);
        });
    }

    // CD-3
    #[test]
    fn loom_a_line_that_ends_is_closed_once_and_not_charged_for_its_next_use() {
        loom::model(|| {
            let table = Arc::<Table>::default();
            let generation = table.line.open(32);
            table.line.charge(generation).unwrap();
            let (actor, connection) = (table.clone(), table.clone());
            let actor = thread::spawn(move || actor.repay());
            let connection = thread::spawn(move || {
                if connection.line.charge(generation).is_ok() {
                    connection.repay();
                }
            });
            let mut settled = table.settled.lock().unwrap();
            table.line.end();
            settled.extend(table.line.settle(|_| 0));
            if !settled.is_empty() {
                table.line.open(1);
            }
            drop(settled);
            [actor, connection].into_iter().for_each(|thread| thread.join().unwrap());
            assert_eq!(*table.settled.lock().unwrap(), [Settlement::Close(32)]);
            assert!(!table.line.holds_messages());
        });
    }
}
