//! Messages in and out of the substreams.

use std::iter;
use std::task::{Context, Poll};

use mobula_actors::together;

use super::{LaneHandler, Origin, Phase, close::CloseReason};
use crate::{
    frame::Violation,
    hello::{Class, kind},
    hub::count,
    lane::Incoming,
    limits::{POLL_BYTES_MAX, POLL_PARTS_MAX, POLL_PARTS_TWO_WAY, TURN_BYTES_MAX, TWO_WAY_BYTES},
    link::End,
    message::Lane,
};

impl LaneHandler {
    /// Reads and delivers what has arrived: at most `budget` bytes, and `messages_max` messages per
    /// lane, or several times as many while nothing waits to be written. If there is more, the task
    /// is woken again. The end of a lane is reported after the others have been read.
    pub(super) fn read(
        &mut self,
        mut budget: usize,
        messages_max: usize,
        cx: &mut Context<'_>,
    ) -> Result<(), CloseReason> {
        let (mut ended, mut more) = (false, false);
        for lane in Lane::ALL {
            let (mut messages, mut parts) = (messages_max, 1);
            loop {
                if self.switches.is_resting(lane) && (ended || self.is_failing) {
                    self.switches.catch_up();
                }
                self.switches.resume();
                if self.switches.is_resting(lane) {
                    break;
                }
                together(|| self.deliver(lane, &mut messages))?;
                if matches!(self.phase, Phase::Joining { .. }) {
                    break;
                }
                if self.switches.is_resting(lane) {
                    continue;
                }
                if messages == 0 && parts < self.parts_max() && self.may_read_on() {
                    parts = parts.saturating_add(1);
                    messages = messages_max;
                    continue;
                }
                let Some(io) = self.lanes.slot(lane) else { break };
                if budget == 0 || messages == 0 {
                    more = true;
                    break;
                }
                match io.reader.poll_fill(&mut io.stream, cx) {
                    Poll::Pending => break,
                    Poll::Ready(Ok(bytes)) if bytes > 0 => {
                        budget = budget.saturating_sub(bytes);
                        self.moved = self.moved.saturating_add(bytes);
                        self.unanswered = self.unanswered.saturating_add(bytes);
                        self.note_traffic(lane, cx);
                        self.clock.heard();
                    }
                    Poll::Ready(_) => {
                        ended = true;
                        break;
                    }
                }
            }
        }
        if more {
            cx.waker().wake_by_ref();
        }
        if ended && !more { Err(CloseReason::Lost) } else { Ok(()) }
    }

    fn parts_max(&self) -> usize {
        if self.unanswered < TWO_WAY_BYTES { POLL_PARTS_TWO_WAY } else { POLL_PARTS_MAX }
    }

    /// Whether the link is open, and nothing is waiting to be written.
    fn may_read_on(&mut self) -> bool {
        let Phase::Carrying(link) = &self.phase else { return true };
        let has_nothing = |lane| link.queue(lane).is_empty();
        link.is_open()
            && [Lane::Control, Lane::Call].into_iter().all(has_nothing)
            && self.lanes.each().all(|io| io.writer.is_idle())
    }

    /// Hands over what was read, `messages` at most, until the link is to be joined first.
    fn deliver(&mut self, lane: Lane, messages: &mut usize) -> Result<(), CloseReason> {
        while !matches!(self.phase, Phase::Joining { .. })
            && !self.switches.is_resting(lane)
            && let Some(incoming) = self.next(lane, messages)?
        {
            self.incoming(lane, incoming)?;
        }
        Ok(())
    }

    /// Delivers up to `rest` messages, and returns the first frame that is for the connection itself.
    fn next(&mut self, lane: Lane, rest: &mut usize) -> Result<Option<Incoming>, CloseReason> {
        let Some(io) = self.lanes.slot(lane).as_mut().filter(|io| !io.reader.is_empty()) else {
            return Ok(None);
        };
        let sends_only = lane == Lane::Bulk && matches!(self.origin, Origin::Dialed { .. });
        let Phase::Carrying(link) = &self.phase else { return Ok(io.reader.next()?) };
        if sends_only {
            return Ok(io.reader.next()?);
        }
        let inbound = &self.hub.inbound;
        loop {
            if let Some(batch) = io.reader.next_batch(rest) {
                inbound.batch(link.node(), link, &batch);
            }
            let Some(left) = rest.checked_sub(1) else { return Ok(None) };
            *rest = left;
            match io.reader.next()? {
                Some(Incoming::Message(message)) => {
                    inbound.messages(link.node(), link, &mut iter::once(message));
                }
                other => return Ok(other),
            }
        }
    }

    pub(super) fn incoming(&mut self, lane: Lane, incoming: Incoming) -> Result<(), CloseReason> {
        match (incoming, &self.phase) {
            // The dialer of a bulk connection only sends there.
            (Incoming::Message(_), Phase::Carrying(_)) => Err(Violation::Unexpected.into()),
            (Incoming::Own(header, _), Phase::Lingering(Some(_))) if header.kind == kind::BYE => {
                self.bye()
            }
            (_, Phase::Lingering(_)) => Ok(()),
            (Incoming::Message(_), _) => Err(Violation::Hello.into()),
            (Incoming::Own(header, body), _) => self.own(lane, &header, &body),
        }
    }

    /// Hands to the sockets what waits in the lanes, control first.
    pub(super) fn write(&mut self, cx: &mut Context<'_>) -> Result<(), CloseReason> {
        let link = match &self.phase {
            Phase::Carrying(link) => Some(link.clone()),
            _ => None,
        };
        // The receiver of a bulk connection has nothing to send on it.
        let receives = self.class == Some(Class::Bulk) && matches!(self.origin, Origin::Accepted);
        let source = link.as_ref().filter(|_| !receives);
        let mut budget = POLL_BYTES_MAX;
        let has_lent_calls = self.switches.has_lent_calls();
        if let Some(link) = link.as_ref().filter(|_| self.class == Some(Class::Control)) {
            link.set_direct(has_lent_calls);
        }
        let (mut all_written, mut has_announced) = (!has_lent_calls, false);
        for lane in Lane::ALL {
            let Some(io) = self.lanes.slot(lane) else { continue };
            let queue = source.map(|link| link.queue(lane));
            let may_take = lane != Lane::Call || !has_lent_calls;
            let before = budget;
            match io.writer.poll(&mut io.stream, queue, may_take, &mut budget, cx) {
                Poll::Pending => all_written = false,
                Poll::Ready(Ok(())) => has_announced |= self.announce_switch(lane),
                Poll::Ready(Err(_)) => return Err(CloseReason::Lost),
            }
            if budget < before {
                self.note_traffic(lane, cx);
                if lane == Lane::Call {
                    self.unanswered = 0;
                }
            }
        }
        self.moved = self.moved.saturating_add(POLL_BYTES_MAX.saturating_sub(budget));
        match link {
            _ if has_announced => self.write(cx),
            Some(link) if all_written && link.end() == End::Leave => self.leave(link, cx),
            Some(link) if all_written && link.is_retired() && self.send_retire(&link) => {
                self.write(cx)
            }
            _ => Ok(()),
        }
    }

    /// Marks the link as used, unless the traffic is only gossip, heartbeats or credit.
    fn note_traffic(&mut self, lane: Lane, cx: &mut Context<'_>) {
        if lane != Lane::Control
            && let Phase::Carrying(link) = &self.phase
        {
            link.note_used();
            self.switches.count_transfer();
            link.note_call();
            self.clock.used(cx);
        }
    }

    /// Lets other threads have the core after each part of a transfer.
    pub(super) fn give_way(&mut self) {
        if self.class == Some(Class::Bulk) && self.moved >= TURN_BYTES_MAX {
            self.moved = 0;
            self.yielder.give_way();
        }
    }

    pub(super) fn count_frames(&mut self) {
        let frames = self.lanes.each().map(|io| std::mem::take(&mut io.reader.frames)).sum();
        if frames > 0 {
            count(&self.hub.counters.frames, frames);
        }
    }
}
