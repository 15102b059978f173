//! Reads and writes a direct connection, in short turns that any thread can take.

use std::io;
use std::iter;
use std::net::TcpStream;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::BytesMut;
use mobula_actors::together;

use super::connect::Opened;
use super::pacing::Pacing;
use super::socket::Socket;
use super::{Direct, Stage};
use crate::frame::{self, Header, Violation};
use crate::hello::kind;
use crate::hub::{Hub, count};
use crate::lane::{Incoming, Reader};
use crate::limits::{DIRECT_TURN_BYTES, LAST_READ_BYTES_MAX, OWN_BYTES_MAX, TURN_BYTES_MAX};
use crate::link::End;
use crate::message::Lane;
use crate::queue::Queue;
use crate::record::Sealed;

pub(super) struct Connection {
    socket: Sealed<Socket>,
    reader: Reader,
    pacing: Pacing,
    /// Frames of the connection itself that wait to be written.
    own: BytesMut,
    /// The frames that were last taken from the queue.
    taken: BytesMut,
    /// The number of frames in the last turn that has read any.
    last_read_frames: u64,
    /// No message has passed for `idle_timeout`.
    pub(super) is_idle: bool,
    /// Once this is set, nothing is read or written.
    pub(super) outcome: Option<Result<(), Failure>>,
}

/// Why a direct connection takes its link with it.
#[derive(Clone, Debug)]
pub(super) enum Failure {
    Lost,
    Violation(Violation),
}

/// What a task waits for after a turn, in addition to its bell.
#[derive(Clone, Copy, Default)]
pub(super) struct Next {
    /// There is more to do at once.
    pub(super) has_more: bool,
    pub(super) reads: bool,
    pub(super) writes: bool,
    /// Several messages are likely to be pushed soon, as answers to the messages that have arrived or as
    /// before.
    pub(super) expects_burst: bool,
    /// The turn has moved a part of a transfer while calls are under way.
    pub(super) gives_way: bool,
}

impl Connection {
    pub(super) fn new(hub: &Hub, opened: Opened) -> Self {
        let Opened { lane, mut socket, .. } = opened;
        socket.read_ahead_up_to(DIRECT_TURN_BYTES);
        let reader = Reader::direct(lane, hub.received_bytes_max(lane), hub.buffers.clone());
        let (pacing, own, taken) = Default::default();
        Self {
            socket,
            reader,
            pacing,
            own,
            taken,
            last_read_frames: 0,
            is_idle: false,
            outcome: None,
        }
    }

    /// Reads and writes a limited number of bytes. Returns `None` if the connection is over.
    pub(super) fn turn(&mut self, direct: &Direct, is_readable: bool) -> Option<Next> {
        self.socket.get_mut().may_have_data |= is_readable;
        if direct.link.end() == End::Cut {
            self.end(direct, Err(Failure::Lost));
        }
        if self.outcome.is_some() {
            return None;
        }
        match self.read_and_write(direct) {
            Ok(next) if next.has_more || next.writes => return Some(next),
            Ok(_) if [direct.reading(), direct.writing()] == [Stage::Ended; 2] => {
                self.end(direct, Ok(()));
            }
            Ok(next) => return Some(next),
            Err(failure) => self.end(direct, Err(failure)),
        }
        None
    }

    /// Writes the small messages at the front of the queue. The next turn finds any error again.
    pub(super) fn write_small_messages(&mut self, direct: &Direct) {
        let may_write = self.outcome.is_none() && direct.writing() == Stage::Open;
        if !may_write || self.socket.unwritten_bytes() > 0 {
            return;
        }
        if direct.link.queue(direct.lane).take_batch(&mut self.taken) {
            note_use(direct);
            match self.socket.seal_all(&self.taken) {
                Ok(()) => drop(self.flush()),
                Err(error) => self.end(direct, Err(error.into())),
            }
        }
    }

    /// Delivers all that has arrived.
    pub(super) fn catch_up(&mut self, direct: &Direct) {
        self.socket.get_mut().may_have_data = true;
        if self.outcome.is_none()
            && let Err(failure) = self.read(direct, LAST_READ_BYTES_MAX)
        {
            self.end(direct, Err(failure));
        }
    }

    /// Queues a `PING`.
    pub(super) fn heartbeat(&mut self) {
        let number = self.pacing.heartbeat(Instant::now());
        self.own(kind::PING, number);
    }

    /// Closes the socket. Only the first outcome counts.
    pub(super) fn end(&mut self, direct: &Direct, outcome: Result<(), Failure>) {
        if self.outcome.is_none() {
            self.outcome = Some(outcome);
            self.socket.get_mut().shut_down();
            direct.is_over.store(true, Ordering::Release);
            direct.task_waker.wake();
        }
    }

    pub(super) fn duplicate_socket(&mut self) -> io::Result<TcpStream> {
        self.socket.get_mut().duplicate()
    }

    /// Queues a frame of the connection itself, unless too many wait.
    fn own(&mut self, kind: u8, target: u64) {
        if self.own.len() < OWN_BYTES_MAX {
            frame::own(&mut self.own, kind, target, &[]);
        }
    }

    fn read_and_write(&mut self, direct: &Direct) -> Result<Next, Failure> {
        let is_shared = direct.link.has_recent_calls();
        let budget = if is_shared { TURN_BYTES_MAX } else { DIRECT_TURN_BYTES };
        let has_more_to_read = self.read(direct, budget)?;
        let next = self.write(direct, budget).inspect_err(|_| self.catch_up(direct))?;
        let (has_more, queue) = (next.has_more || has_more_to_read, direct.link.queue(direct.lane));
        let is_transfer =
            || direct.lane == Lane::Bulk || self.reader.is_in_message() || queue.is_in_message();
        let gives_way = is_shared && has_more && is_transfer();
        if gives_way {
            direct.link.note_short_turn();
        }
        let expects_burst = self.last_read_frames > 1 || queue.comes_in_bursts();
        Ok(Next {
            has_more,
            reads: direct.reading() == Stage::Open,
            expects_burst,
            gives_way,
            ..next
        })
    }

    /// Delivers messages until `budget` bytes are read, and returns whether there may be more.
    fn read(&mut self, direct: &Direct, mut budget: usize) -> Result<bool, Failure> {
        let read = together(|| {
            while direct.reading() == Stage::Open {
                if budget == 0 {
                    return Ok(true);
                }
                let cx = &mut Context::from_waker(Waker::noop());
                match self.reader.poll_fill(&mut self.socket, cx)? {
                    Poll::Pending => break,
                    Poll::Ready(0) => return Err(Failure::Lost),
                    Poll::Ready(bytes) => budget = budget.saturating_sub(bytes),
                }
                direct.has_heard.store(true, Ordering::Relaxed);
                self.deliver(direct)?;
            }
            Ok(false)
        });
        if self.reader.frames > 0 {
            self.last_read_frames = std::mem::take(&mut self.reader.frames);
            count(&direct.link.hub().counters.frames, self.last_read_frames);
        }
        read
    }

    fn deliver(&mut self, direct: &Direct) -> Result<(), Violation> {
        let (link, inbound) = (&direct.link, &direct.link.hub().inbound);
        while direct.reading() == Stage::Open {
            if direct.receives_messages()
                && let Some(batch) = self.reader.next_batch(&mut { usize::MAX })
            {
                if direct.lane == Lane::Call {
                    link.note_call();
                }
                note_use(direct);
                inbound.batch(link.node(), link, &batch);
            }
            match self.reader.next()? {
                None => break,
                Some(Incoming::Own(header, _)) => self.own_received(direct, &header)?,
                Some(Incoming::Message(message)) if direct.receives_messages() => {
                    note_use(direct);
                    inbound.messages(link.node(), link, &mut iter::once(message));
                }
                Some(Incoming::Message(_)) => return Err(Violation::Unexpected),
            }
        }
        Ok(())
    }

    fn own_received(&mut self, direct: &Direct, header: &Header) -> Result<(), Violation> {
        match header.kind {
            kind::PING => self.own(kind::PONG, header.target),
            kind::PONG => self.pacing.answered(header.target, Instant::now()),
            kind::BYE if !self.reader.is_in_message() => {
                direct.reading.advance(Stage::Ended);
                direct.link.wake_tasks();
            }
            other if frame::may_skip(other) => {}
            _ => return Err(Violation::Unexpected),
        }
        Ok(())
    }

    /// Messages leave the queue only when the socket has taken the earlier ones, so that they can be
    /// overtaken for as long as possible.
    fn write(&mut self, direct: &Direct, budget: usize) -> Result<Next, Failure> {
        let blocked = Next { writes: true, ..Next::default() };
        if self.flush()?.is_pending() {
            return Ok(blocked);
        }
        if direct.writing() != Stage::Ended {
            self.socket.seal_all(&self.own)?;
        }
        self.own.clear();
        let has_more = direct.writing() == Stage::Open && self.seal_messages(direct, budget)?;
        Ok(if self.flush()?.is_pending() { blocked } else { Next { has_more, ..Next::default() } })
    }

    /// Seals the messages of one turn, or the `BYE` behind the last message. Returns whether there may be
    /// more.
    fn seal_messages(&mut self, direct: &Direct, budget: usize) -> io::Result<bool> {
        let queue = direct.sends_messages().then(|| direct.link.queue(direct.lane));
        let ends_early = self.is_idle || direct.reading() == Stage::Ended;
        // The answers to pings come only while this connection is read.
        let is_paced = direct.reading() == Stage::Open && queue.is_some_and(Queue::is_overtaken);
        while !ends_early || queue.is_some_and(|queue| queue.is_in_message()) {
            if self.socket.unwritten_bytes() >= budget {
                return Ok(true);
            }
            let Some(queue) = queue else { return Ok(false) };
            let may_take_large = || !is_paced || !self.pacing.is_paused(Instant::now());
            let Some(payload) = queue.take_frames(&mut self.taken, &direct.on_push, may_take_large)
            else {
                if direct.link.is_open() || !queue.is_finished() {
                    return Ok(false);
                }
                break;
            };
            note_use(direct);
            self.socket.seal_all(&self.taken)?;
            self.socket.seal_all(&payload)?;
            if is_paced && let Some(number) = self.pacing.sent(payload.len(), Instant::now()) {
                self.seal_own(kind::PING, number)?;
            }
        }
        self.seal_own(kind::BYE, 0)?;
        direct.writing.advance(Stage::Ended);
        direct.link.wake_tasks();
        Ok(false)
    }

    fn seal_own(&mut self, kind: u8, target: u64) -> io::Result<()> {
        self.taken.clear();
        frame::own(&mut self.taken, kind, target, &[]);
        self.socket.seal_all(&self.taken)
    }

    fn flush(&mut self) -> Poll<io::Result<()>> {
        self.socket.poll_write_out(&mut Context::from_waker(Waker::noop()))
    }
}

fn note_use(direct: &Direct) {
    direct.was_used.store(true, Ordering::Relaxed);
    direct.link.note_used();
}

impl From<io::Error> for Failure {
    fn from(_: io::Error) -> Self {
        Self::Lost
    }
}

impl From<Violation> for Failure {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}
