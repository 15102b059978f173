//! What the connections of a link know of each other: the connection for bulk data, and the direct
//! connections.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::task::AtomicWaker;

use super::Link;
use crate::direct::connect::Opened;
use crate::hello::feature;
use crate::hub::Command;
use crate::limits::SHORT_TURNS;
use crate::message::Lane;

/// The connection on which this side sends bulk.
#[derive(Default, PartialEq, Eq)]
pub(super) enum Bulk {
    #[default]
    Absent,
    /// The control connection is to dial a direct one.
    Requested,
    /// It is being dialled, or open.
    Dialing,
}

impl Link {
    /// Whether the messages of the call lane are written to a direct connection at the moment.
    #[doc(hidden)]
    #[must_use]
    pub fn is_direct(&self) -> bool {
        self.0.is_direct.load(Ordering::Relaxed)
    }

    pub(crate) fn set_direct(&self, is_direct: bool) {
        self.0.is_direct.store(is_direct, Ordering::Relaxed);
    }

    /// Whether both sides support direct connections. Observers do not use them.
    pub(crate) fn allows_direct(&self) -> bool {
        self.0.terms.features & feature::DIRECT != 0
            && !self.0.terms.observer
            && !self.0.hub.observer
    }

    /// Records small messages on the call lane, so that transfers give way for a while.
    pub(crate) fn note_call(&self) {
        if self.0.short_turns.load(Ordering::Relaxed) != SHORT_TURNS {
            self.0.short_turns.store(SHORT_TURNS, Ordering::Relaxed);
        }
    }

    pub(crate) fn has_recent_calls(&self) -> bool {
        self.0.short_turns.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn note_short_turn(&self) {
        let _ = self
            .0
            .short_turns
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1));
    }

    /// Attaches a direct connection, even to a link that is closing. Its control connection must be attached.
    pub(crate) fn attach_direct(&self, task_waker: &Arc<AtomicWaker>) {
        self.state().task_wakers.push(Arc::clone(task_waker));
    }

    /// Keeps a direct connection for its `SWITCH` if it is the latest one for its lane. `confirm` tells
    /// the peer, whose answer cannot be handled before this returns.
    pub(crate) fn keep_offer(
        &self,
        mut offer: Opened,
        confirm: impl FnOnce(&mut Opened) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut state = self.state();
        let is_later = |kept: &Opened| kept.lane == offer.lane && kept.number >= offer.number;
        if !self.is_open() || state.offers.iter().any(is_later) {
            return Err(io::Error::other("the direct connection has come too late"));
        }
        confirm(&mut offer)?;
        state.offers.retain(|kept| kept.lane != offer.lane);
        state.offers.push(offer);
        Ok(())
    }

    pub(crate) fn take_offer(&self, lane: Lane) -> Option<Opened> {
        self.state().offers.extract_if(.., |offer| offer.lane == lane).next()
    }

    /// Asks for the bulk connection unless it is there or on its way.
    pub(crate) fn dial_bulk(&self) {
        let Some(address) = &self.0.address else { return };
        let mut state = self.state();
        if state.bulk != Bulk::Absent || self.queue(Lane::Bulk).is_empty() {
            return;
        }
        if self.allows_direct() {
            state.bulk = Bulk::Requested;
            state.task_wakers.iter().for_each(|task| task.wake());
        } else if self
            .0
            .hub
            .commands
            .try_send(Command::DialBulk(self.0.node.key, address.clone()))
            .is_ok()
        {
            state.bulk = Bulk::Dialing;
        }
    }

    /// Returns whether a direct connection for the bulk lane is to be dialled now.
    pub(crate) fn take_bulk_request(&self) -> bool {
        let mut state = self.state();
        let is_requested = state.bulk == Bulk::Requested;
        if is_requested {
            state.bulk = Bulk::Dialing;
        }
        is_requested
    }

    /// The bulk connection has ended, or did not come about. The heartbeat asks again.
    pub(crate) fn bulk_ended(&self) {
        self.state().bulk = Bulk::Absent;
        self.wake_tasks();
    }
}
