//! Moves messages between the queues of a link and a socket in memory, and keeps the heartbeat.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::BytesMut;
use futures::task::AtomicWaker;

use super::dialer::Joined;
use super::socket::{Content, Packet, Socket};
use crate::clock::{Beat, Clock};
use crate::link::End;
use crate::queue::Waiting;
use crate::{Lane, Link, MessageBatch, Order};

struct Connection {
    socket: Socket,
    link: Link,
    task_waker: Arc<AtomicWaker>,
    clock: Clock,
    /// For each lane, what has left its queue and waits for room in the socket.
    taken: [VecDeque<(Order, Waiting)>; 3],
    /// Whether this side has sent its `Bye` or `Retire`.
    has_finished: bool,
    /// Whether the peer has.
    has_peer_finished: bool,
}

/// Returns when the link has ended.
pub(super) async fn carry(Joined { socket, link, task_waker }: Joined) {
    let limits = &link.hub().limits;
    let mut clock = Clock::new(limits.heartbeat);
    clock.beat(limits.heartbeat, limits.heartbeat_timeout);
    let (taken, has_finished, has_peer_finished) = Default::default();
    let mut connection =
        Connection { socket, link, task_waker, clock, taken, has_finished, has_peer_finished };
    poll_fn(|cx| if connection.step(cx).is_break() { Poll::Ready(()) } else { Poll::Pending })
        .await;
}

impl Connection {
    fn step(&mut self, cx: &mut Context<'_>) -> ControlFlow<()> {
        self.task_waker.register(cx.waker());
        match self.link.end() {
            End::Open => {}
            End::Retire => self.clock.deadline(self.link.hub().limits.heartbeat_timeout),
            End::Leave => self.clock.deadline(self.link.hub().limits.close_timeout),
            End::Cut => return Break(()),
        }
        match self.clock.poll(false, cx) {
            Beat::None => {}
            Beat::Ping(number) => self.socket.write(Lane::Control, Content::Ping(number)),
            Beat::Deadline | Beat::Silent => return Break(()),
        }
        while let Poll::Ready(packet) = self.socket.poll_receive(cx) {
            self.clock.heard();
            self.receive(packet)?;
        }
        self.write(cx);
        self.finish()
    }

    fn receive(&mut self, packet: Packet) -> ControlFlow<()> {
        match packet {
            // A node that has said goodbye reads no more.
            Packet::Data(..) if self.has_left() => {}
            Packet::Data(lane, content, _) => self.read(lane, content),
            Packet::Retire => {
                self.has_peer_finished = true;
                self.link.close(End::Retire);
            }
            Packet::Bye => {
                self.has_peer_finished = true;
                self.link.close(End::Cut);
                return Break(());
            }
            Packet::Replaced(boot) => {
                self.link.hub().inbound.replaced(self.socket.peer_key, boot);
                return Break(());
            }
            _ => return Break(()),
        }
        Continue(())
    }

    fn read(&mut self, lane: Lane, content: Content) {
        let (link, inbound) = (&self.link, &self.link.hub().inbound);
        if lane != Lane::Control {
            link.note_used();
        }
        match content {
            Content::Batch(frames) => inbound.batch(link.node(), link, &MessageBatch::new(frames)),
            Content::Message(message) => inbound.message(link.node(), link, message),
            Content::Ping(number) => self.socket.write(Lane::Control, Content::Pong(number)),
            Content::Pong(number) => {
                self.clock.pong(number).into_iter().for_each(|it| link.set_rtt(it))
            }
        }
    }

    fn write(&mut self, cx: &Context<'_>) {
        for (lane, taken) in Lane::ALL.into_iter().zip(&mut self.taken) {
            let queue = self.link.queue(lane);
            while self.socket.has_room(lane, cx) {
                if taken.is_empty() {
                    queue.take(taken, &mut BytesMut::new(), cx.waker());
                }
                let content = match taken.pop_front() {
                    Some((_, Waiting::Batch(batch))) => {
                        queue.release(batch.messages, batch.bytes);
                        Content::Batch(batch.frames.freeze())
                    }
                    Some((_, Waiting::Message(message))) => {
                        queue.release(1, message.bytes());
                        Content::Message(message)
                    }
                    None => break,
                };
                if lane != Lane::Control {
                    self.link.note_used();
                }
                self.socket.write(lane, content);
            }
        }
    }

    /// Announces the end of a closed link once everything is written.
    fn finish(&mut self) -> ControlFlow<()> {
        let is_written = self.taken.iter().all(VecDeque::is_empty)
            && Lane::ALL.into_iter().all(|lane| self.link.queue(lane).is_finished());
        if is_written && !self.has_finished && self.link.end() != End::Cut {
            self.has_finished = true;
            self.socket.send(if self.link.is_retired() { Packet::Retire } else { Packet::Bye });
        }
        if self.has_finished && self.has_peer_finished { Break(()) } else { Continue(()) }
    }

    fn has_left(&self) -> bool {
        self.has_finished && !self.link.is_retired()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let is_orderly = match self.link.end() {
            End::Retire => self.has_finished && self.has_peer_finished,
            _ => self.has_finished || self.has_peer_finished,
        };
        if !(is_orderly && self.link.is_retired()) {
            self.link.close(End::Cut);
        }
        let taken = std::mem::take(&mut self.taken).into_iter().flatten();
        let unwritten = taken.flat_map(|(_, waiting)| waiting.into_messages()).collect();
        self.link.detach(&self.task_waker, unwritten, is_orderly);
    }
}
