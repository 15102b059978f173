//! Messages that were accepted and never handled.
//!
//! Invariant **DL-1**: each such message is counted once, on the node that has dropped it. The log has at
//! most one line about them in [`LOG_INTERVAL`], however many there are.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use metrics::counter;
use serde::Serialize;
use tokio::sync::broadcast::{self, error::RecvError};

use crate::engine::Engine;
use crate::error::Why;
use crate::id::{ActorId, NodeId};

/// The number of dead letters by which a subscriber can fall behind before it misses the oldest.
pub const DEAD_LETTERS_MAX: usize = 1_024;
/// The number of dead letters that a node remembers for its dashboard.
const RECENT_MAX: usize = 20;
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Messages to one actor that were accepted and will never be handled, all for the same reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The actor for which they were meant.
    pub actor: ActorId,
    /// The type of that actor, or its protocol, or its kind and key, as far as it is known.
    pub receiver: String,
    /// The reason.
    pub why: Why,
    /// The number of messages.
    pub messages: u64,
    /// Set if this node has sent them and that node has refused them. They are counted there.
    pub refused_by: Option<NodeId>,
}

/// A subscription to the dead letters of a node; see [`Engine::dead_letters`].
#[derive(Debug)]
pub struct DeadLetters {
    receiver: broadcast::Receiver<DeadLetter>,
    missed: u64,
}

/// The dead letters of an engine.
#[derive(Default)]
struct Office(Mutex<Records>);

#[derive(Default)]
struct Records {
    count: u64,
    recent: VecDeque<DeadLetter>,
    subscribers: Option<broadcast::Sender<DeadLetter>>,
    logged_at: Option<Instant>,
    /// The messages since then.
    unlogged: u64,
}

impl Engine {
    /// Subscribes to the messages that this node accepts from now on and that are never handled: because
    /// their actor has ended, their deadline has passed, or another node has refused them.
    ///
    /// # Examples
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/counter.rs"));
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let engine = Engine::new(1, tokio::runtime::Handle::current());
    /// let mut dead_letters = engine.dead_letters();
    /// let counter = engine.spawn(Counter::spec(0)).await?;
    /// counter.cast(CounterMsg::Add(1))?;
    /// counter.stop();
    /// let letter = dead_letters.next().await.ok_or("the node has ended")?;
    /// assert_eq!((letter.actor, letter.messages), (counter.id(), 1));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn dead_letters(&self) -> DeadLetters {
        let office = self.attached::<Office>();
        let mut records = office.records();
        let sender =
            records.subscribers.get_or_insert_with(|| broadcast::Sender::new(DEAD_LETTERS_MAX));
        DeadLetters { receiver: sender.subscribe(), missed: 0 }
    }

    /// Returns the number of accepted messages that this node has dropped.
    #[must_use]
    pub fn dead_letters_count(&self) -> u64 {
        self.attached::<Office>().records().count
    }

    /// Returns the latest dead letters, the newest first. Equal letters in a row are added up.
    #[must_use]
    pub fn recent_dead_letters(&self) -> Vec<DeadLetter> {
        self.attached::<Office>().records().recent.iter().rev().cloned().collect()
    }

    /// Reports messages that will never be handled. Internal: no promise of stability.
    #[doc(hidden)]
    #[cold]
    pub fn report_dead_letter(&self, letter: DeadLetter) {
        let office = self.attached::<Office>();
        let unlogged = office.records().add(&letter);
        if letter.refused_by.is_none() {
            let labels = [("reason", reason_label(&letter.why))];
            counter!("mobula_dead_letters_total", &labels).increment(letter.messages);
        }
        if let Some(others) = unlogged {
            tracing::warn!(target: "mobula::actors", actor = %letter.actor, others, "dead letter: {letter}");
        }
    }
}

impl DeadLetter {
    #[doc(hidden)]
    #[must_use]
    pub fn new(actor: ActorId, receiver: impl Into<String>, why: Why, messages: u64) -> Self {
        Self { actor, receiver: receiver.into(), why, messages, refused_by: None }
    }
}

impl DeadLetters {
    /// Waits for the next dead letter. Returns `None` once the node has ended and has been dropped.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<DeadLetter> {
        loop {
            match self.receiver.recv().await {
                Ok(letter) => return Some(letter),
                Err(RecvError::Lagged(missed)) => self.missed += missed,
                Err(RecvError::Closed) => return None,
            }
        }
    }

    /// Returns how many dead letters were skipped because more than 1,024 waited for this subscriber.
    #[must_use]
    pub fn missed(&self) -> u64 {
        self.missed
    }
}

impl fmt::Display for DeadLetter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { receiver, why, messages, .. } = self;
        match messages {
            1 => write!(f, "a message to {receiver} was")?,
            _ => write!(f, "{messages} messages to {receiver} were")?,
        }
        match self.refused_by {
            Some(node) => write!(f, " refused by node {node}: {why}"),
            None => write!(f, " not handled: {why}"),
        }
    }
}

impl Office {
    fn records(&self) -> MutexGuard<'_, Records> {
        // No user code runs under this lock, so the data is consistent even if it is poisoned.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Records {
    /// Records a dead letter. If it is to be logged, returns the number of messages that were not.
    fn add(&mut self, letter: &DeadLetter) -> Option<u64> {
        self.count += if letter.refused_by.is_none() { letter.messages } else { 0 };
        match self
            .recent
            .back_mut()
            .filter(|last| (last.actor, &last.why) == (letter.actor, &letter.why))
        {
            Some(last) => last.messages += letter.messages,
            None => self.recent.push_back(letter.clone()),
        }
        if self.recent.len() > RECENT_MAX {
            self.recent.pop_front();
        }
        if let Some(subscribers) = &self.subscribers {
            // This fails if all of them have left.
            let _ = subscribers.send(letter.clone());
        }
        if self.logged_at.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            self.unlogged += letter.messages;
            return None;
        }
        self.logged_at = Some(Instant::now());
        Some(std::mem::take(&mut self.unlogged))
    }
}

fn reason_label(why: &Why) -> &'static str {
    match why {
        Why::Stopped => "stopped",
        Why::Restarted => "restarted",
        Why::Expired => "expired",
        Why::Incompatible(_) | Why::TooLarge { .. } => "incompatible",
        Why::Denied(_) => "denied",
        Why::Full | Why::NoCredit | Why::TooManyCalls => "full",
        Why::NoRoute | Why::Unreachable | Why::Moving => "unreachable",
    }
}
