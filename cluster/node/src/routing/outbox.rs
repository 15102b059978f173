//! Holds casts and answers while a connection is opened on demand, since their senders cannot wait.
//!
//! Invariants:
//! - **OX-1** Held frames are sent in order, before any frame that is sent directly.
//! - **OX-2** A cast is held only if it fits into the credit and the lane of a new connection.

use std::time::{Duration, Instant};

use futures::future::join_all;
use mobula_actors::Why;
use mobula_actors::id::{ActorId, Epoch, NodeId};
use mobula_actors::wire::{Outgoing, Schema};
use mobula_net::{Lane, Link, Message};
use parking_lot::Mutex;

use crate::members::peers::Table;
use crate::routing::Routing;
use crate::routing::calls::CALLS_MAX;
use crate::routing::credit::CREDIT_START;
use crate::routing::frames::{self, EncodedHead, MESSAGE, NAMED};
use crate::routing::protocol::RoutingMsg;

/// No more casts are held for a node once it has this many frames or bytes.
const CASTS_MAX: usize = 1_024;
const CAST_BYTES_MAX: usize = 1 << 20;
/// Answers beyond this are dropped, and their calls end at their deadlines.
const ANSWER_BYTES_MAX: usize = 256 << 20;
/// How long a stopping node waits for the connections that held frames need.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long it waits for a node to confirm that it has read them. A node that hangs never does.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
/// Answers are held for this many nodes that gossip has not announced yet, and for this long.
const UNKNOWN_MAX: usize = 64;
const UNKNOWN_TTL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Outbox(Mutex<Table<NodeId, Held>>);

#[derive(Default)]
struct Held {
    frames: Vec<Frame>,
    /// These count what has already been moved to the new link, too.
    count: usize,
    bytes: usize,
    casts: Table<ActorId, u32>,
    unknown_since: Option<Instant>,
}

struct Frame {
    lane: Lane,
    message: Message,
    /// The receiver and the protocol of a cast.
    cast: Option<(ActorId, Option<&'static Schema>)>,
}

impl Routing {
    /// Holds a cast for the run `epoch` of `actor`. Returns false if there is a link by now.
    pub(super) fn hold_cast(
        &self,
        (node, epoch): (NodeId, Epoch),
        actor: ActorId,
        lane: Lane,
        outgoing: &mut Outgoing,
    ) -> Result<bool, Why> {
        self.record_sent(&outgoing.calls, node);
        let mut outbox = self.outbox.0.lock();
        if self.peers.link(node).is_some() {
            return Ok(false);
        }
        let held = outbox.entry(node).or_default();
        held.admit_cast(actor)?;
        let mut head = EncodedHead::default();
        head.message(&EncodedHead::to(actor, epoch), None, outgoing, &self.peers.id);
        let target = if outgoing.is_named { NAMED } else { 0 };
        let message = Message { target, ..frames::frame(MESSAGE, &head, outgoing) };
        held.push(Frame { lane, message, cast: Some((actor, outgoing.schema)) });
        drop(outbox);
        outgoing.sent();
        self.handed_on(&outgoing.calls, node);
        self.settle_outbox(node);
        Ok(true)
    }

    /// Holds a frame about a call. In a small cluster, that is a call which has followed its actor to a node
    /// that has just joined, or a call that both sides have ended, since their connection has broken.
    pub(super) fn hold_answer(&self, node: NodeId, message: Message) {
        let (is_known, connects_on_demand) =
            (self.peers.membership.is_living(node), self.peers.membership.connects_on_demand());
        let mut outbox = self.outbox.0.lock();
        if self.peers.link(node).is_some() {
            drop(outbox);
            return self.push_surely(node, Lane::Call, message);
        }
        if is_known || outbox.contains_key(&node) || has_room_for_unknown(&mut outbox) {
            let unknown_since = (!is_known).then(Instant::now);
            let held =
                outbox.entry(node).or_insert_with(|| Held { unknown_since, ..Held::default() });
            let bytes_max =
                if is_known && connects_on_demand { ANSWER_BYTES_MAX } else { CAST_BYTES_MAX };
            if held.count < CALLS_MAX && held.bytes < bytes_max {
                held.push(Frame { lane: Lane::Call, message, cast: None });
            }
        }
        drop(outbox);
        self.settle_outbox(node);
    }

    /// Sends what was held for a new link, and then makes the link available (OX-1).
    pub(super) fn add_link(&self, node: NodeId, link: Link) {
        loop {
            let mut outbox = self.outbox.0.lock();
            let frames = outbox.get_mut(&node).map(|held| std::mem::take(&mut held.frames));
            let Some(frames) = frames.filter(|frames| !frames.is_empty()) else {
                outbox.remove(&node);
                self.peers.dials.forget(node.key);
                return self.peers.add_link(node, link);
            };
            drop(outbox);
            frames.into_iter().for_each(|frame| self.release(&link, frame));
        }
    }

    /// Requests a link if frames are held for `node`, or drops them if it is gone.
    pub(super) fn settle_outbox(&self, node: NodeId) {
        if !self.outbox.0.lock().contains_key(&node) {
            return;
        }
        self.peers.request_link(node);
        if self.peers.membership.is_gone(node) {
            let held = self.outbox.0.lock().remove(&node).unwrap_or_default();
            held.frames.into_iter().for_each(|frame| self.refuse_unsent(frame.message));
        }
    }

    /// Waits a short time until the other nodes have read what this node has sent. The news that it has left
    /// would otherwise overtake its last answers.
    pub(crate) async fn flush_outbox(&self) {
        let nodes: Vec<NodeId> = self.outbox.0.lock().keys().copied().collect();
        join_all(nodes.into_iter().map(|node| self.peers.open_link(node, FLUSH_TIMEOUT))).await;
        let modules = self.peers.linked().into_iter().filter_map(|node| self.peers.module(node));
        join_all(modules.map(|module| async move {
            module.call(|read| RoutingMsg::Flush { read }).timeout(CONFIRM_TIMEOUT).await
        }))
        .await;
    }

    fn release(&self, link: &Link, frame: Frame) {
        let Frame { lane, mut message, cast } = frame;
        let Some((actor, schema)) = cast else {
            if let Err(refused) = link.push(lane, message) {
                self.push_later(link.clone(), lane, refused);
            }
            return;
        };
        let spend = || {
            self.send_credit.send_window(link.node(), actor).is_some_and(|window| window.spend())
        };
        match self.introduce(link, lane, schema, None) {
            Ok(introduced) if actor.number == 0 || spend() => message.target |= introduced.number,
            _ => return self.refuse_unsent(message),
        }
        if let Err(refused) = link.push(lane, message) {
            self.send_credit.granted(link.node(), actor, 1);
            self.refuse_unsent(refused.message);
        }
    }
}

impl Held {
    /// Counts a cast to `actor`, if there is room for it (OX-2).
    fn admit_cast(&mut self, actor: ActorId) -> Result<(), Why> {
        if self.count >= CASTS_MAX || self.bytes >= CAST_BYTES_MAX {
            return Err(Why::Full);
        }
        let casts = self.casts.entry(actor).or_default();
        if actor.number != 0 && *casts >= CREDIT_START {
            return Err(Why::Full);
        }
        *casts += 1;
        self.unknown_since = None;
        Ok(())
    }

    fn push(&mut self, frame: Frame) {
        self.count += 1;
        self.bytes += frame.message.bytes();
        self.frames.push(frame);
    }
}

fn has_room_for_unknown(outbox: &mut Table<NodeId, Held>) -> bool {
    outbox.retain(|_, held| held.unknown_since.is_none_or(|since| since.elapsed() < UNKNOWN_TTL));
    outbox.values().filter(|held| held.unknown_since.is_some()).count() < UNKNOWN_MAX
}
