//! Closes the connections of a link without losing a message (N-9).
//!
//! One side of each connection leads: on a control connection the node with the smaller key, on a
//! bulk connection the sender. It writes what waits, then `RETIRE` on each lane, and keeps reading.
//! Once the other side has read these, it does the same. When its frames arrive, both sides have
//! received everything, and the leader closes the socket.

use super::{LaneHandler, Origin, close::CloseReason};
use crate::{
    hello::{Class, kind},
    link::{End, Link},
    message::Lane,
};

#[derive(Default)]
pub(super) struct Retirement {
    is_sent: bool,
    /// The number of lanes on which the peer has sent `RETIRE`.
    received: usize,
}

impl LaneHandler {
    pub(super) fn retire_received(&mut self, link: &Link) -> Result<(), CloseReason> {
        link.close(End::Retire);
        self.retirement.received = self.retirement.received.saturating_add(1);
        if self.leads() && self.has_retired() { Err(CloseReason::Bye) } else { Ok(()) }
    }

    /// Queues this side's `RETIRE` frames if it is their turn, and returns whether it was. The
    /// writers must be idle.
    pub(super) fn send_retire(&mut self, link: &Link) -> bool {
        let sends_on: &[Lane] = match self.class {
            Some(Class::Bulk) if self.leads() => &[Lane::Bulk],
            Some(Class::Bulk) => &[],
            _ => &[Lane::Control, Lane::Call],
        };
        let is_due = !self.retirement.is_sent
            && (self.leads() || self.has_peer_retired())
            && sends_on.iter().all(|lane| link.queue(*lane).is_finished());
        if is_due {
            self.retirement.is_sent = true;
            self.lanes.each().for_each(|io| io.writer.own(kind::RETIRE, 0, &[]));
        }
        is_due
    }

    pub(super) fn has_retired(&self) -> bool {
        self.retirement.is_sent && self.has_peer_retired()
    }

    fn has_peer_retired(&self) -> bool {
        self.retirement.received >= if self.class == Some(Class::Bulk) { 1 } else { 2 }
    }

    fn leads(&self) -> bool {
        match self.class {
            Some(Class::Bulk) => matches!(self.origin, Origin::Dialed { .. }),
            _ => self.hub.chooses(&self.peer),
        }
    }
}
