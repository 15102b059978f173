//! Links: the handle through which messages are sent to one run of a peer.

mod connections;

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::task::AtomicWaker;
use mobula_actors::id::NodeId;
use parking_lot::{Mutex, MutexGuard};

use self::connections::Bulk;
use super::{
    access::rights::{Denied, Rights, Verb},
    direct::connect::Opened,
    hello::{Hello, RELEASE, Terms},
    hub::Hub,
    limits::HEAD_BYTES_MAX,
    message::{Lane, Message, Order, Pieces, Refused, Why},
    queue::Queue,
};

/// The traffic with one run of a peer, in both directions. Clones are cheap and share the same
/// link.
///
/// If one of the connections of a link fails, all of them are closed.
#[derive(Clone)]
pub struct Link(Arc<Inner>);

struct Inner {
    node: NodeId,
    address: Option<String>,
    terms: Terms,
    release: u8,
    hub: Arc<Hub>,
    control: Queue,
    call: Queue,
    bulk: Queue,
    end: AtomicU8,
    used: AtomicBool,
    is_direct: AtomicBool,
    /// The turns of transfers that are still kept short because of the last call.
    short_turns: AtomicU8,
    /// The verbs of `State::rights`, where each message finds them.
    verbs: AtomicU16,
    /// Likewise, whether they include the kind `code`.
    may_send_code: AtomicBool,
    rtt_ns: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The wakers of the tasks of its connections.
    task_wakers: Vec<Arc<AtomicWaker>>,
    bulk: Bulk,
    /// Direct connections that the peer has dialled and not announced yet, at most one for each lane.
    offers: Vec<Opened>,
    bye: bool,
    /// The rights of the peer; empty means all.
    rights: Vec<Rights>,
    unwritten: Vec<Message>,
}

/// The state of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Open,
    /// Both sides write and deliver all waiting messages, then close.
    Retire,
    /// Write waiting messages, announce the end, then close.
    Leave,
    /// Close.
    Cut,
}

impl Link {
    pub(super) fn new(hub: Arc<Hub>, node: NodeId, address: Option<String>, hello: &Hello) -> Self {
        let queue =
            |lane| Queue::new(lane, hub.limits.lane_bytes_max, hub.limits.lane_messages_max);
        Self(Arc::new(Inner {
            node,
            address,
            terms: hello.terms(&hub.versions, hub.features),
            release: hello.release(),
            control: queue(Lane::Control),
            call: queue(Lane::Call),
            bulk: queue(Lane::Bulk),
            end: AtomicU8::new(0),
            used: AtomicBool::new(true),
            is_direct: AtomicBool::new(false),
            short_turns: AtomicU8::new(0),
            verbs: AtomicU16::new(u16::MAX),
            may_send_code: AtomicBool::new(true),
            rtt_ns: AtomicU64::new(0),
            state: Mutex::default(),
            hub,
        }))
    }

    /// The peer at the other end.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// The protocol version and features that both sides agreed on.
    #[inline]
    #[must_use]
    pub fn terms(&self) -> Terms {
        self.0.terms
    }

    /// Whether the peer runs the release before that of this node.
    #[doc(hidden)]
    #[must_use]
    pub fn is_of_previous_release(&self) -> bool {
        self.0.release < RELEASE
    }

    /// Queues a message without waiting. Messages of a lane are written in the order in which they
    /// were pushed.
    ///
    /// Success means only that the message is queued. If the link closes before the message is
    /// written, it is returned in `Inbound::disconnected`; a written message may or may not have
    /// arrived.
    ///
    /// # Errors
    /// Returns the message with the reason; nothing was queued.
    pub fn push(&self, lane: Lane, message: Message) -> Result<(), Refused> {
        self.push_in(Order::Strict, lane, message)
    }

    /// [`Link::push`] of a message that may overtake others, or be overtaken.
    ///
    /// # Errors
    /// Returns the message with the reason; nothing was queued.
    #[doc(hidden)]
    pub fn push_in(&self, order: Order, lane: Lane, message: Message) -> Result<(), Refused> {
        if let Err(why) = self.allows(lane, message.head.len(), message.payload.len()) {
            return Err(Refused { message, why });
        }
        let lane = self.carrier_of(lane);
        self.queue(lane).push(order, message).map_err(|(message, why)| Refused { message, why })?;
        if lane == Lane::Bulk {
            self.dial_bulk();
        }
        Ok(())
    }

    /// [`Link::push_in`] of a message that a lane copies, of at most `FRAMED_BYTES_MAX`.
    ///
    /// # Errors
    /// The reason; nothing was queued.
    #[doc(hidden)]
    pub fn push_pieces(&self, order: Order, lane: Lane, message: &Pieces<'_>) -> Result<(), Why> {
        self.allows(lane, message.head_bytes(), message.payload_bytes())?;
        let lane = self.carrier_of(lane);
        self.queue(lane).push_pieces(order, message)?;
        if lane == Lane::Bulk {
            self.dial_bulk();
        }
        Ok(())
    }

    /// Waits until the lane could accept a message of this many [bytes](Message::bytes), or the
    /// link is closed. Another sender may be faster, so push in a loop. Cancel safe.
    pub async fn room(&self, lane: Lane, bytes: usize) {
        self.queue(self.carrier_of(lane)).room(bytes).await;
    }

    /// Whether the link still accepts messages.
    #[inline]
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.end() == End::Open
    }

    /// Returns whether the call lane or the bulk lane has carried anything since the last call.
    #[doc(hidden)]
    pub fn take_used(&self) -> bool {
        self.0.used.swap(false, Ordering::Relaxed) || !self.0.bulk.is_empty()
    }

    /// Closes the link without losing a message in either direction; `Inbound::retired` follows.
    /// Only the node with the smaller key can do this: on the other one, nothing happens.
    #[doc(hidden)]
    pub fn retire(&self) {
        if self.0.hub.chooses(&self.0.node.key) {
            self.close(End::Retire);
        }
    }

    /// Whether the link was closed by [`retire`](Self::retire), on either side.
    #[doc(hidden)]
    #[must_use]
    pub fn is_retired(&self) -> bool {
        self.end() == End::Retire
    }

    pub(super) fn hub(&self) -> &Hub {
        &self.0.hub
    }

    /// Where the peer can be dialled.
    pub(super) fn address(&self) -> Option<&str> {
        self.0.address.as_deref()
    }

    pub(super) fn note_used(&self) {
        // Senders read the neighbouring fields, so a needless write would slow them down.
        if !self.0.used.load(Ordering::Relaxed) {
            self.0.used.store(true, Ordering::Relaxed);
        }
    }

    /// Checks whether the peer has the right for this kind of request. This is a single atomic
    /// load.
    ///
    /// # Errors
    /// [`Denied::Verb`].
    #[inline]
    pub fn may(&self, verb: Verb) -> Result<(), Denied> {
        let granted = self.0.verbs.load(Ordering::Relaxed) & verb.bit() != 0;
        granted.ok_or(Denied::Verb(verb))
    }

    /// Checks whether the peer may start an actor of this kind here. `amounts` returns what all
    /// actors of the peer would then use, and is called only if a limit applies.
    ///
    /// # Errors
    /// [`Denied`], for the last of the peer's grants.
    pub fn may_start(&self, kind: &str, amounts: impl Fn() -> [u64; 5]) -> Result<(), Denied> {
        let rights = self.state().rights.clone();
        let mut denied = Ok(());
        for rights in &rights {
            let amounts = if rights.has_caps() { amounts() } else { [0; 5] };
            denied = rights.may_start(kind, &amounts);
            if denied.is_ok() {
                return Ok(());
            }
        }
        denied
    }

    /// Whether the peer has the right [`Rights::CODE`]. This is a single atomic load.
    #[inline]
    #[must_use]
    pub fn may_send_code(&self) -> bool {
        self.0.may_send_code.load(Ordering::Relaxed)
    }

    /// Sets the rights of the peer.
    pub(super) fn apply_rights(&self, rights: Vec<Rights>) {
        let verbs = rights.iter().fold(0, |verbs, rights| verbs | rights.bits());
        self.0.verbs.store(verbs, Ordering::Relaxed);
        self.state().rights = rights;
        let may_send_code = self.may_start(Rights::CODE, || [0; 5]).is_ok();
        self.0.may_send_code.store(may_send_code, Ordering::Relaxed);
    }

    /// The last round-trip time of a heartbeat, `None` before the first.
    #[must_use]
    pub fn rtt(&self) -> Option<Duration> {
        let rtt = self.0.rtt_ns.load(Ordering::Relaxed);
        (rtt > 0).then(|| Duration::from_nanos(rtt))
    }

    pub(super) fn set_rtt(&self, rtt: Duration) {
        let rtt = u64::try_from(rtt.as_nanos()).unwrap_or(u64::MAX);
        self.0.rtt_ns.store(rtt, Ordering::Relaxed);
    }

    pub(super) fn queue(&self, lane: Lane) -> &Queue {
        match lane {
            Lane::Control => &self.0.control,
            Lane::Call => &self.0.call,
            Lane::Bulk => &self.0.bulk,
        }
    }

    pub(super) fn end(&self) -> End {
        match self.0.end.load(Ordering::Acquire) {
            0 => End::Open,
            1 => End::Retire,
            2 => End::Leave,
            _ => End::Cut,
        }
    }

    /// Closes the link for good. `Cut` overrides an earlier `Leave`.
    pub(super) fn close(&self, end: End) {
        let level = match end {
            End::Open => return,
            End::Retire => 1,
            End::Leave => 2,
            End::Cut => 3,
        };
        let state = self.state();
        if self.0.end.fetch_max(level, Ordering::AcqRel) >= level {
            return;
        }
        let task_wakers = state.task_wakers.clone();
        drop(state);
        for lane in Lane::ALL {
            self.queue(lane).close();
        }
        for task_waker in task_wakers {
            task_waker.wake();
        }
    }

    /// A connection begins to carry a part. `false` when the link is over.
    pub(super) fn attach(&self, task_waker: &Arc<AtomicWaker>) -> bool {
        let mut state = self.state();
        let open = self.is_open();
        if open {
            state.task_wakers.push(Arc::clone(task_waker));
        }
        open
    }

    /// Wakes the tasks of all connections.
    pub(super) fn wake_tasks(&self) {
        self.state().task_wakers.iter().for_each(|task| task.wake());
    }

    /// A connection carries its part no longer. The last one reports that the link is closed.
    pub(super) fn detach(&self, task_waker: &Arc<AtomicWaker>, unwritten: Vec<Message>, bye: bool) {
        let mut state = self.state();
        state.task_wakers.retain(|other| !Arc::ptr_eq(other, task_waker));
        state.unwritten.extend(unwritten);
        state.bye |= bye;
        if !state.task_wakers.is_empty() {
            return;
        }
        state.offers.clear();
        let (mut unwritten, bye) = (std::mem::take(&mut state.unwritten), state.bye);
        drop(state);
        for lane in Lane::ALL {
            unwritten.extend(self.queue(lane).drain());
        }
        if self.is_retired() && unwritten.is_empty() {
            self.0.hub.inbound.retired(self.0.node);
        } else {
            self.0.hub.inbound.disconnected(self.0.node, bye, unwritten);
        }
        self.0.hub.release(self);
    }

    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// The lane that carries the messages for `lane`. A peer without an address gets no bulk connection.
    fn carrier_of(&self, lane: Lane) -> Lane {
        let is_diverted = lane == Lane::Bulk && self.0.address.is_none();
        if is_diverted { Lane::Call } else { lane }
    }

    fn allows(&self, lane: Lane, head_bytes: usize, payload_bytes: usize) -> Result<(), Why> {
        let max = self.0.hub.message_bytes_max(lane);
        for (bytes, max) in [(payload_bytes, max), (head_bytes, HEAD_BYTES_MAX)] {
            if bytes > max {
                return Err(Why::TooLarge { bytes, max });
            }
        }
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({}, {:?})", self.0.node, self.end())
    }
}
