//! Direct connections: a socket that carries one lane of a link, with records and frames but without
//! a muxer.
//!
//! The control connection opens one for the call lane when that is busy, and one for the bulk lane at
//! its first message ([`connect`], `handler::switch`). Each side sends `SWITCH` on the control
//! connection before it sends messages here, and `BYE` here before it returns to the control connection.
//!
//! No task owns the [`connection`]. A sender that finds it idle writes at once, and a task on the runtime
//! of the actors does the rest, so that a call passes no other thread. A second task on the runtime of
//! the network sends the heartbeats, and takes over while handlers block the first task ([`tasks`]).
//! While calls overtake large messages, the large messages follow the [`pacing`] of the peer.
//!
//! - **DC-1** A direct connection is accepted only from a peer with an open link, and ends with that link.
//! - **DC-2** N-4, N-5 and N-9 hold while a lane switches to a direct connection and back.
//! - **DC-3** Messages are read and written even if the runtime of the actors is blocked.
//! - **DC-4** If a direct connection fails or is silent for `heartbeat_timeout`, its link is closed. If it
//!   cannot be opened, the link is not affected.
//! - **DC-5** A direct connection is closed after `idle_timeout` without a message.

pub(super) mod connect;
mod connection;
mod pacing;
mod socket;
mod tasks;

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Wake, Waker};

use futures::task::AtomicWaker;

use self::connect::Opened;
use self::connection::{Connection, Failure};
use self::tasks::Bell;
use crate::link::Link;
use crate::message::Lane;

/// A direct connection that belongs to a link.
pub(super) struct Direct {
    link: Link,
    lane: Lane,
    /// Whether this side has dialled. Only that side sends messages on the bulk lane.
    has_dialled: bool,
    connection: Mutex<Connection>,
    reading: Direction,
    writing: Direction,
    /// Whether bytes have arrived, and whether messages have passed, since the last heartbeat.
    has_heard: AtomicBool,
    was_used: AtomicBool,
    is_over: AtomicBool,
    /// The number of turns that the task on the runtime of the actors has taken.
    turns: AtomicU64,
    primary: Bell,
    reserve: Bell,
    /// Wakes the task that sends the heartbeats and reports the end.
    task_waker: Arc<AtomicWaker>,
    /// The waker that the queue of the lane calls when a message is pushed.
    on_push: Waker,
}

/// The state of one direction of a direct connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Messages still use the control connection.
    Waiting,
    Open,
    /// Messages use the control connection again.
    Ended,
}

#[derive(Default)]
struct Direction(AtomicU8);

struct OnPush(Weak<Direct>);

impl Direct {
    /// Attaches a connection to its link and starts its tasks. Both directions are still waiting.
    pub(super) fn start(link: &Link, opened: Opened) -> Arc<Self> {
        let direct = Arc::new_cyclic(|me| Self {
            link: link.clone(),
            lane: opened.lane,
            has_dialled: opened.has_dialled,
            connection: Mutex::new(Connection::new(link.hub(), opened)),
            reading: Direction::default(),
            writing: Direction::default(),
            has_heard: AtomicBool::new(true),
            was_used: AtomicBool::new(true),
            is_over: AtomicBool::new(false),
            turns: AtomicU64::new(0),
            primary: Bell::default(),
            reserve: Bell::default(),
            task_waker: Arc::default(),
            on_push: Arc::new(OnPush(me.clone())).into(),
        });
        tasks::spawn(&direct);
        direct
    }

    pub(super) fn reading(&self) -> Stage {
        self.reading.get()
    }

    pub(super) fn writing(&self) -> Stage {
        self.writing.get()
    }

    /// Whether the connection has ended or failed.
    pub(super) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Acquire)
    }

    /// Begins to deliver messages. All earlier messages of the lane must have been delivered.
    pub(super) fn open_reading(&self) {
        self.reading.advance(Stage::Open);
        self.ring();
    }

    /// Begins to take messages from the queue. All earlier messages of the lane must have been written.
    pub(super) fn open_writing(&self) {
        self.writing.advance(Stage::Open);
        self.ring();
    }

    /// Delivers what has arrived, before the link is closed because its peer is gone.
    pub(super) fn catch_up(&self) {
        self.lock().catch_up(self);
    }

    fn sends_messages(&self) -> bool {
        self.lane == Lane::Call || self.has_dialled
    }

    fn receives_messages(&self) -> bool {
        self.lane == Lane::Call || !self.has_dialled
    }

    fn ring(&self) {
        self.primary.ring();
        self.reserve.ring();
    }

    fn lock(&self) -> MutexGuard<'_, Connection> {
        self.connection.lock().unwrap_or_else(|poisoned| {
            // A receiver has panicked, and the rest of its batch is lost.
            let mut connection = poisoned.into_inner();
            connection.end(self, Err(Failure::Lost));
            connection
        })
    }
}

impl Direction {
    fn get(&self) -> Stage {
        match self.0.load(Ordering::Acquire) {
            0 => Stage::Waiting,
            1 => Stage::Open,
            _ => Stage::Ended,
        }
    }

    fn advance(&self, to: Stage) {
        self.0.fetch_max(to as u8, Ordering::AcqRel);
    }
}

impl Wake for OnPush {
    /// The sender may go on for long, and the task may have to wait for its thread. So the sender writes
    /// what waits now, and the task writes what is pushed until it runs.
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let Some(direct) = self.0.upgrade() else { return };
        if let Ok(mut connection) = direct.connection.try_lock() {
            connection.write_small_messages(&direct);
        }
        direct.ring();
    }
}
