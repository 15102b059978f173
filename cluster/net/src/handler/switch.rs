//! Moves lanes from a control connection to direct connections, and the call lane back (DC-2).
//!
//! The dialler of a direct connection announces it with `SWITCH`. For the bulk lane, that frame is on
//! the control lane. For the call lane, it is on that lane behind the last message, and the peer answers
//! in the same way. The call lane of the control connection then rests, in each direction until the
//! direct connection has said `BYE`.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::BoxFuture;

use super::close::CloseReason;
use super::{LaneHandler, Origin, Phase};
use crate::direct::connect::{Opened, dial};
use crate::direct::{Direct, Stage};
use crate::frame::Violation;
use crate::hello::{Class, kind};
use crate::limits::BUSY_TRANSFERS;
use crate::link::Link;
use crate::message::Lane;

/// The direct connections of a link.
#[derive(Default)]
pub(super) struct Switches {
    calls: Switch,
    outbound_bulk: Switch,
    inbound_bulk: Option<Arc<Direct>>,
    /// Reads and writes of the call lane since the last heartbeat; `None` after a dial in that time.
    transfers: Option<usize>,
    /// The peer has sent `SWITCH`, and the `BYE` of that connection has not been noticed yet.
    is_call_lane_resting: bool,
}

#[derive(Default)]
struct Switch {
    dial: Option<BoxFuture<'static, Option<Opened>>>,
    /// The latest connection, with its number.
    connection: Option<(Arc<Direct>, u64)>,
}

impl LaneHandler {
    /// Dials the direct connections that the link needs, and starts those that have been confirmed.
    pub(super) fn open_direct_connections(&mut self, cx: &mut Context<'_>) {
        let Phase::Carrying(link) = &self.phase else { return };
        if self.class != Some(Class::Control) || !link.allows_direct() {
            return;
        }
        let Switches { calls, outbound_bulk, transfers, is_call_lane_resting, .. } =
            &mut self.switches;
        let is_busy = transfers.is_some_and(|transfers| transfers >= BUSY_TRANSFERS);
        // Only one side dials, and this side is known to reach the other.
        let dials_calls = matches!(self.origin, Origin::Dialed { .. }) && link.address().is_some();
        if dials_calls && is_busy && !*is_call_lane_resting && calls.is_unused() {
            *transfers = None;
            calls.dial = Some(dial(link.clone(), Lane::Call).boxed());
        }
        if link.take_bulk_request() {
            outbound_bulk.dial = Some(dial(link.clone(), Lane::Bulk).boxed());
        }
        // After a failure, calls stay where they are.
        let _ = calls.poll_dial(link, cx);
        match outbound_bulk.poll_dial(link, cx) {
            Poll::Ready(Some(direct)) => direct.open_reading(),
            Poll::Ready(None) => link.bulk_ended(),
            Poll::Pending => {}
        }
    }

    /// Sends `SWITCH` on `lane` if a connection waits for that. The writer of the lane must be idle.
    pub(super) fn announce_switch(&mut self, lane: Lane) -> bool {
        let switch = match lane {
            Lane::Call => &self.switches.calls,
            Lane::Control => &self.switches.outbound_bulk,
            Lane::Bulk => return false,
        };
        let waiting = switch.connection.as_ref().filter(|(it, _)| it.writing() == Stage::Waiting);
        let (Some((direct, number)), Some(io)) = (waiting, self.lanes.slot(lane)) else {
            return false;
        };
        io.writer.own(kind::SWITCH, *number, &[]);
        direct.open_writing();
        true
    }

    pub(super) fn switch_received(
        &mut self,
        lane: Lane,
        number: u64,
        link: &Link,
    ) -> Result<(), CloseReason> {
        let switches = &mut self.switches;
        let accept = |lane| {
            let offer = link.take_offer(lane).filter(|offer| offer.number == number);
            offer.map(|offer| Direct::start(link, offer)).ok_or(Violation::Unexpected)
        };
        let direct = if lane == Lane::Control {
            if switches.inbound_bulk.as_ref().is_some_and(|it| it.reading() != Stage::Ended) {
                return Err(Violation::Unexpected.into());
            }
            let direct = switches.inbound_bulk.insert(accept(Lane::Bulk)?);
            direct.open_writing();
            &*direct
        } else {
            let is_answer =
                switches.calls.connection.as_ref().is_some_and(|(direct, own_number)| {
                    direct.reading() == Stage::Waiting && *own_number == number
                });
            if !is_answer && switches.has_lent_calls() {
                return Err(Violation::Unexpected.into());
            }
            switches.is_call_lane_resting = true;
            match &mut switches.calls.connection {
                Some((direct, _)) if is_answer => &*direct,
                connection => &connection.insert((accept(Lane::Call)?, number)).0,
            }
        };
        direct.open_reading();
        Ok(())
    }
}

impl Switches {
    /// Begins a new period in which the call lane may prove to be busy.
    pub(super) fn restart_count(&mut self) {
        self.transfers = Some(0);
    }

    pub(super) fn count_transfer(&mut self) {
        self.transfers = self.transfers.map(|transfers| transfers.saturating_add(1));
    }

    /// Whether the messages of the call lane are for a direct connection to write.
    pub(super) fn has_lent_calls(&self) -> bool {
        self.calls.direct().is_some_and(|direct| direct.writing() != Stage::Ended)
    }

    /// Whether the frames that have arrived on `lane` must wait for the frames of a direct connection.
    pub(super) fn is_resting(&self, lane: Lane) -> bool {
        lane == Lane::Call && self.is_call_lane_resting
    }

    /// Ends the rest of the call lane if its direct connection has said `BYE`.
    pub(super) fn resume(&mut self) {
        self.is_call_lane_resting &=
            self.calls.direct().is_some_and(|it| it.reading() != Stage::Ended);
    }

    /// Delivers what has arrived on the direct connection of the call lane.
    pub(super) fn catch_up(&self) {
        self.calls.direct().inspect(|direct| direct.catch_up());
    }

    pub(super) fn has_connection(&self) -> bool {
        self.connections().any(|direct| !direct.is_over())
    }

    /// Whether a direct connection has ended before both sides had said `BYE`.
    pub(super) fn has_failed(&self) -> bool {
        let is_complete = |it: &Direct| [it.reading(), it.writing()] == [Stage::Ended; 2];
        self.connections().any(|direct| direct.is_over() && !is_complete(direct))
    }

    /// Lets the connections end without a `SWITCH` that has come too late. The link must have retired.
    pub(super) fn release(&self) {
        for direct in self.connections() {
            direct.open_reading();
            direct.open_writing();
        }
    }

    fn connections(&self) -> impl Iterator<Item = &Direct> {
        [self.calls.direct(), self.outbound_bulk.direct(), self.inbound_bulk.as_deref()]
            .into_iter()
            .flatten()
    }
}

impl Switch {
    fn direct(&self) -> Option<&Direct> {
        self.connection.as_ref().map(|(direct, _)| &**direct)
    }

    fn is_unused(&self) -> bool {
        self.dial.is_none() && self.direct().is_none_or(Direct::is_over)
    }

    /// Returns the connection once it has started, or `None` if the dial has failed.
    fn poll_dial(&mut self, link: &Link, cx: &mut Context<'_>) -> Poll<Option<&Direct>> {
        let Some(dial) = &mut self.dial else { return Poll::Pending };
        let opened = std::task::ready!(dial.poll_unpin(cx)).filter(|_| link.is_open());
        self.dial = None;
        Poll::Ready(opened.map(|opened| {
            let number = opened.number;
            &*self.connection.insert((Direct::start(link, opened), number)).0
        }))
    }
}
