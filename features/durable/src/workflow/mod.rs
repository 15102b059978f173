//! Workflows: async functions whose steps are recorded, so that they continue after a crash.
//!
//! `format` is what is stored, and `history` what follows from it. The code of a workflow adds to the
//! history through `flow` and `step`, and the `driver` commits whenever that code waits. The two share
//! an `execution`. That code is `native`, in Rust, or `python`, in another process.

mod admission;
mod answers;
mod budget;
mod changes;
pub(crate) mod children;
pub(crate) mod client;
pub(crate) mod driver;
mod entities;
pub(crate) mod execution;
pub(crate) mod first;
pub(crate) mod flow;
pub(crate) mod format;
pub(crate) mod history;
pub(crate) mod native;
mod notes;
mod options;
pub(crate) mod protocol;
pub(crate) mod published;
#[cfg(feature = "python")]
pub(crate) mod python;
mod random;
mod rehearsal;
pub(crate) mod settlement;
mod step;
pub(crate) mod step_run;
pub(crate) mod stream;
pub(crate) mod versions;
mod waits;
