//! How runs end. These are plain values, which can be sent in messages.
//!
//! Invariant **E-1**: every run ends with exactly one [`Exit`].

mod conversions;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::id::{ActorId, Epoch, NodeId};

/// Why an actor cannot continue: a message for humans.
///
/// `?` converts any error into a fault, and also an `anyhow::Error`, a `Box<dyn Error>` and a text. That is why it
/// does not implement [`std::error::Error`] itself. `?` converts it into an `anyhow::Error` or a
/// `Box<dyn Error + Send + Sync>`; see [`into_error`](Self::into_error) for other types.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Fault {
    text: String,
    /// Whether a [`DeviceLost`](crate::DeviceLost) is among the causes.
    #[serde(skip)]
    lost_device: bool,
    #[serde(skip)]
    is_permanent: bool,
}

/// How errors say that work may have been done: those of Mobula, and those of the standard library,
/// tokio and HTTP clients. Their types may be private, and only the text of a fault survives
/// formatting, the wire and the journal.
const UNKNOWN_PHRASES: [&str; 8] = [
    "outcome unknown",
    "may have run",
    "timed out",
    "deadline has elapsed",
    "connection abort",
    "connection closed",
    "connection reset",
    "unexpected end of file",
];

/// Only the text of a fault reaches other nodes, so this one is recognised by its words.
const UNREADABLE_CHECKPOINT: &str = "the checkpoint cannot be decoded";

impl Fault {
    /// Creates a fault with this text.
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), lost_device: false, is_permanent: false }
    }

    /// Creates a fault for work that may have been done, such as a request whose answer never came.
    ///
    /// # Examples
    /// ```
    /// use mobula_actors::Fault;
    ///
    /// let fault = Fault::unknown("the bank has not answered");
    /// assert!(Fault::new(format!("order 7: {fault}")).is_unknown());
    /// ```
    #[must_use]
    pub fn unknown(text: impl fmt::Display) -> Self {
        Self::new(format!("outcome unknown: {text}"))
    }

    /// Creates a fault that no further attempt would cure, such as the status 400 of a request.
    ///
    /// A step of a workflow, a stored message and an effect are not retried after it. The mark is not
    /// sent to other nodes.
    #[must_use]
    pub fn permanent(text: impl Into<String>) -> Self {
        Self { is_permanent: true, ..Self::new(text) }
    }

    /// Whether the work that has failed may have been done nevertheless.
    ///
    /// This is true of [`unknown`](Self::unknown), of the errors of calls, tasks and services with an
    /// unknown outcome, and of any fault that quotes one of them. It is also true if the text speaks of
    /// a timeout or a broken connection in the usual words, such as "timed out" or "connection reset".
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        let text = self.text.to_ascii_lowercase();
        UNKNOWN_PHRASES.iter().any(|phrase| text.contains(phrase))
    }

    /// Creates the fault of a start that cannot read its checkpoint.
    pub(crate) fn unreadable_checkpoint(why: &str) -> Self {
        Self::new(format!("{UNREADABLE_CHECKPOINT}: {why}"))
    }

    /// Whether this is, or quotes, the fault of [`Context::restored`](crate::Context::restored).
    /// Internal: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    pub fn is_unreadable_checkpoint(&self) -> bool {
        self.text.contains(UNREADABLE_CHECKPOINT)
    }

    /// Whether the fault was made by [`permanent`](Self::permanent).
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        self.is_permanent
    }

    /// Returns the exit of a run whose handler has returned this fault.
    #[must_use]
    pub fn exit(self) -> Exit {
        if self.lost_device { Exit::DeviceLost(self.text) } else { Exit::Failed(self) }
    }

    pub(crate) fn has_lost_device(&self) -> bool {
        self.lost_device
    }
}

impl fmt::Debug for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// How a run of an actor ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Exit {
    /// The actor stopped itself.
    Normal,
    /// The actor was asked to stop.
    Shutdown,
    /// The actor was asked to stop, with a reason.
    ShutdownWith(String),
    /// The actor panicked with this message.
    Panicked(String),
    /// A handler returned a fault.
    Failed(Fault),
    /// The actor was killed: its handler was dropped at an await point.
    Killed,
    /// `start` failed.
    InitFailed(Fault),
    /// The supervisor gave up, because restarts exceeded its limit.
    MaxIntensity,
    /// The node of the actor died.
    NodeDead(NodeId),
    /// A newer run of the same actor exists on another node.
    Fenced(Epoch),
    /// No node had capacity for the actor in time.
    NoCapacity(String),
    /// The actor to be watched does not exist.
    NoProc,
    /// `start` reported that the actor is not needed.
    Ignored,
    /// The node of the actor denied the monitor.
    Denied(String),
    /// The process of the actor was ended by this signal.
    Signalled(i32),
    /// The process of the actor ended with this exit code, without reporting a reason.
    Exited(i32),
    /// The process of the actor exceeded its memory limit.
    OutOfMemory,
    /// The process of the actor did not respond for this many milliseconds and was killed.
    Hung(u64),
    /// The node of the actor was drained, or the actor was pre-empted. It continues elsewhere or
    /// later with its state and its waiting messages.
    Drained,
    /// The actor lost its device and all data on it.
    DeviceLost(String),
}

impl Exit {
    /// Whether the run failed. Transient children are only restarted after such an exit.
    #[must_use]
    pub fn is_abnormal(&self) -> bool {
        !matches!(
            self,
            Self::Normal | Self::Shutdown | Self::ShutdownWith(_) | Self::Ignored | Self::Drained
        )
    }

    /// Whether linked actors end with the same exit.
    pub(crate) fn is_shared(&self) -> bool {
        !matches!(self, Self::Normal | Self::Drained)
    }

    /// Whether no node was found whose program can read the checkpoint of the actor.
    /// Internal: no promise of stability.
    #[doc(hidden)]
    #[must_use]
    pub fn lacks_reader(&self) -> bool {
        matches!(self, Self::NoCapacity(why) if why.contains(UNREADABLE_CHECKPOINT))
    }

    /// Whether the infrastructure caused the end, not the code of the actor. Such ends have a
    /// separate restart budget.
    #[must_use]
    pub fn is_infrastructure(&self) -> bool {
        matches!(self, Self::NodeDead(_) | Self::Fenced(_) | Self::NoCapacity(_))
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Normal => f.write_str("normal"),
            Self::Shutdown => f.write_str("shutdown"),
            Self::ShutdownWith(why) => write!(f, "shutdown: {why}"),
            Self::Panicked(text) => write!(f, "panicked: {text}"),
            Self::Failed(fault) => write!(f, "failed: {fault}"),
            Self::Killed => f.write_str("killed"),
            Self::InitFailed(fault) => write!(f, "start failed: {fault}"),
            Self::MaxIntensity => f.write_str("restarted too often"),
            Self::NodeDead(node) => write!(f, "node {node} left or died"),
            Self::Fenced(_) => f.write_str("a newer run on another node has replaced it"),
            Self::NoCapacity(why) => write!(f, "no capacity: {why}"),
            Self::NoProc => f.write_str("no such actor"),
            Self::Ignored => f.write_str("not needed"),
            Self::Denied(why) => write!(f, "monitor denied: {why}"),
            Self::Signalled(signal) => write!(f, "its process was ended by signal {signal}"),
            Self::Exited(code) => write!(f, "its process ended with code {code}"),
            Self::OutOfMemory => f.write_str("its process ran out of memory"),
            Self::Hung(ms) => write!(f, "its process did not respond for {ms} ms"),
            Self::Drained => {
                f.write_str("its node was drained, or a higher priority needed its room")
            }
            Self::DeviceLost(why) => write!(f, "lost its device: {why}"),
        }
    }
}

/// The notice of a monitor. It is sent once, after the monitored run has ended and everything it
/// owned was dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Down {
    /// The actor.
    pub actor: ActorId,
    /// The run.
    pub epoch: Epoch,
    /// How the run ended.
    pub exit: Exit,
    /// Whether the supervisor is going to restart the actor.
    pub restarting: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demand::device::DeviceLost;

    #[test]
    fn fault_keeps_the_chain_of_causes() {
        let inner = std::io::Error::other("disk on fire");
        let outer = std::io::Error::other(inner);
        assert!(Fault::from(outer).to_string().contains("disk on fire"));
    }

    #[test]
    fn a_fault_that_a_lost_device_caused_says_so() {
        #[derive(Debug, thiserror::Error)]
        #[error("no scores")]
        struct NoScores(#[source] DeviceLost);
        let exit = Fault::from(NoScores(DeviceLost("error 700".into()))).exit();
        assert!(matches!(&exit, Exit::DeviceLost(why) if why.contains("error 700")), "{exit}");
        assert_eq!(Fault::new("why").exit(), Exit::Failed(Fault::new("why")));
    }

    #[tokio::test(start_paused = true)]
    async fn an_unknown_outcome_is_told_from_a_failure() {
        use std::io;

        use crate::{CallError, Lost, Why};

        #[derive(Debug, thiserror::Error)]
        #[error("cannot pay")]
        struct Request(#[source] io::Error);

        let late = tokio::time::timeout(std::time::Duration::ZERO, std::future::pending::<()>());
        let unknown = [
            Fault::from(late.await.unwrap_err()),
            Request(io::ErrorKind::ConnectionReset.into()).into(),
            io::Error::from(io::ErrorKind::TimedOut).into(),
            Fault::new("error sending request: Connection reset by peer"),
            Fault::new(format!("order 7: {}", CallError::Unknown(Lost::Deadline))),
        ];
        let failed = [
            Fault::new("declined"),
            io::Error::from(io::ErrorKind::ConnectionRefused).into(),
            Request(io::ErrorKind::ConnectionRefused.into()).into(),
            CallError::Rejected(Why::Expired).into(),
        ];
        assert!(unknown.iter().all(Fault::is_unknown) && !failed.iter().any(Fault::is_unknown));
    }

    #[test]
    fn only_orderly_ends_are_normal_for_a_transient_child() {
        assert!(!Exit::Normal.is_abnormal() && !Exit::Shutdown.is_abnormal());
        assert!(Exit::Killed.is_abnormal() && Exit::MaxIntensity.is_abnormal());
    }
}
