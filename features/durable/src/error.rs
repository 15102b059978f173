//! The errors of a journal.

use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use mobula_actors::describe_panic;
use thiserror::Error;

/// A failed operation on a [`Journal`](crate::Journal).
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum JournalError {
    /// The database cannot be reached, or has refused a statement.
    #[error("{0}")]
    Store(String),
    /// The journal was written by a later version of Mobula.
    #[error(
        "the journal has format {found}, and this version reads up to {supported}: upgrade Mobula"
    )]
    Format {
        /// The format of the journal.
        found: u32,
        /// The latest format that this version knows.
        supported: u32,
    },
    /// Stored data is damaged, or does not fit the type that is expected.
    #[error("{0}")]
    Unreadable(String),
    /// The request or the configuration cannot be carried out.
    #[error("{0}")]
    Invalid(String),
}

impl JournalError {
    /// The end of the message if no server was there to accept a connection.
    pub(crate) const OUTAGE: &str = " (the database of the journal is away)";

    pub(crate) fn is_outage(&self) -> bool {
        matches!(self, Self::Store(message) if message.ends_with(Self::OUTAGE))
    }
}

pub(crate) type Result<T, E = JournalError> = std::result::Result<T, E>;

/// Runs user code and turns a panic into its message.
pub(crate) async fn catch_panic<T>(code: impl Future<Output = T>) -> Result<T, String> {
    AssertUnwindSafe(code).catch_unwind().await.map_err(|panic| describe_panic(&*panic))
}

/// Shortens the text of an error and removes NUL, which PostgreSQL cannot store.
pub(crate) fn storable(text: &str) -> String {
    text.chars().filter(|c| *c != '\0').take(2_000).collect()
}
