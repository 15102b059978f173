//! Why a stream does not run or answer.

use std::panic::{AssertUnwindSafe, catch_unwind};

use futures::future::BoxFuture;
use mobula_actors::{Fault, describe_panic};
use mobula_connectors::why_replaced;
use mobula_durable::log::LogError;
use serde::{Deserialize, Serialize};

use crate::batch::Stamp;

/// A failed run of a stream, or a failed request to one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StreamError {
    /// The definition or the request has a mistake. Nothing was changed.
    #[error("{0}")]
    Invalid(String),
    /// The stream cannot continue without a person. What it has delivered so far remains.
    #[error("{0}")]
    Stuck(String),
    /// The stream, or a server that it needs, has not answered in time.
    #[error("{0}")]
    Unavailable(String),
}

/// What the function of `decode` or `encode` returns if it cannot decide now, for example because a schema
/// registry is down. The stream waits with this reason, and calls the function again.
///
/// # Examples
/// ```
/// use mobula_streams::{Source, TryAgain};
/// # fn schema_of(_: &[u8]) -> std::io::Result<u8> { Ok(0) }
///
/// let payments = Source::json_lines("inbox/").decode(|record| {
///     let schema = schema_of(record).map_err(TryAgain::new)?;
///     Ok((schema, record.to_vec()))
/// });
/// ```
#[derive(Clone, Debug, thiserror::Error)]
#[error("{TRY_AGAIN}{0}")]
pub struct TryAgain(String);

/// A fault keeps only the text of its error.
const TRY_AGAIN: &str = "the stream has to try again: ";

impl TryAgain {
    /// Creates the error with the reason that the status shows.
    pub fn new(reason: impl std::fmt::Display) -> Self {
        Self(reason.to_string())
    }

    /// Returns the reason, if the text of a fault is that of this error.
    pub(crate) fn reason_in(text: &str) -> Option<&str> {
        text.split_once(TRY_AGAIN).map(|(_, reason)| reason)
    }
}

/// Why an attempt to run a stream ends early. If it has an event, the coordinator adds where that is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Halt {
    /// Another attempt may succeed.
    // Other nodes know the variant by its earlier name.
    #[serde(rename = "Passing")]
    Transient(String),
    /// The user's code has panicked or ended its process.
    Crashed {
        reason: String,
        event: Option<Stamp>,
    },
    Stuck {
        reason: String,
        repair: Option<Repair>,
    },
    /// Another node coordinates the stream now.
    Fenced,
}

/// What an operator can allow, so that a stuck stream continues.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Repair {
    SkipEvent(Stamp),
    /// Tolerates all bad records up to this round.
    SkipBadRecords(u64),
    /// Numbers the next rounds after this round, which a sink already has.
    ContinueAfter(u64),
    /// Forgets the rounds since the checkpoint, whose input has changed.
    ForgetRounds,
    /// Takes further input, although timers have fired early at its former end.
    Reopen,
    /// Drops the state of a kind that is no stage any more.
    ForgetKind(String),
    /// Checks the states of a kind after each event: those of all keys in the rounds so far, and that of this
    /// key from then on.
    CheckStates {
        kind: String,
        key: String,
    },
    /// Goes on without the source in a slot, and keeps its position.
    ParkSource(u16),
    /// Reads a source from its start, because its position is no longer valid.
    ResetSource(String),
    /// Sets all events aside that have null in a column of the key of a sink, from now on.
    SkipNullKeys {
        sink: String,
        column: String,
    },
}

pub(crate) type Work<'a, T> = BoxFuture<'a, Result<T, Halt>>;

impl Halt {
    pub(crate) fn stuck(reason: impl Into<String>) -> Self {
        Self::Stuck { reason: reason.into(), repair: None }
    }

    /// Returns the halt for a key whose state cannot be stored or read.
    pub(crate) fn of_key(kind: &str, key: &str, reason: String) -> Self {
        let repair = Repair::CheckStates { kind: kind.to_owned(), key: key.to_owned() };
        Self::Stuck { reason, repair: Some(repair) }
    }

    /// Turns the fault of a connector into a halt that names it.
    pub(crate) fn of(connector: &str, fault: &Fault) -> Self {
        if let Some(cause) = why_replaced(fault) {
            return Self::replaced(connector, &cause);
        }
        let reason = format!("{connector}: {fault}");
        if fault.is_permanent() { Self::stuck(reason) } else { Self::Transient(reason) }
    }

    /// Returns the halt for a source in which the stored position is no longer valid.
    pub(crate) fn replaced(source: &str, cause: &str) -> Self {
        let repair = Some(Repair::ResetSource(source.to_owned()));
        Self::Stuck { reason: format!("{source}: {cause}"), repair }
    }

    pub(crate) fn damaged(why: impl std::fmt::Display) -> Self {
        Self::stuck(format!("its data in the journal cannot be read: {why}: restore a backup"))
    }

    /// Puts the place of its event before the reason.
    pub(crate) fn located(mut self, locate: impl Fn(&Stamp, &str) -> String) -> Self {
        if let Self::Crashed { reason, event: Some(event) }
        | Self::Stuck { reason, repair: Some(Repair::SkipEvent(event)) } = &mut self
        {
            *reason = locate(event, reason);
        }
        self
    }

    pub(crate) fn reason(&self) -> &str {
        match self {
            Self::Transient(reason) | Self::Crashed { reason, .. } | Self::Stuck { reason, .. } => {
                reason
            }
            Self::Fenced => "another node has taken the stream over",
        }
    }
}

impl From<LogError> for Halt {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Fenced => Self::Fenced,
            LogError::Unreadable(why) => Self::damaged(why),
        }
    }
}

/// Runs the user's code, and turns a panic into its message.
#[inline]
pub(crate) fn catch_panic<T>(code: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(code)).map_err(|panic| describe_panic(&*panic))
}
