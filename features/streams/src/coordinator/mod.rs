//! The *coordinator* of a stream cuts its input into rounds, commits them, and takes checkpoints.
//!
//! `frontier`, `rounds`, `checkpoints` and `figures` decide without I/O. An `attempt` connects them with the
//! `store` and the `sites`. `term` makes one attempt after the other while its node holds the stream, and
//! `once` makes a single one without a journal.

mod attempt;
mod checkpoints;
mod figures;
mod frontier;
mod lags;
mod once;
mod reads;
mod rounds;
mod sites;
mod store;
mod term;
mod warnings;

pub(crate) use self::once::run_once;
pub(crate) use self::reads::Read;
pub(crate) use self::term::{FindExtension, SharedStream, Term};
