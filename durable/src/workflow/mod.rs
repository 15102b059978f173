//! Workflows: async functions whose steps are recorded, so that they continue after a crash.
//!
//! `format` is what is stored, and `history` what follows from it. The code of a workflow adds to the
//! history through `flow` and `step`, and the `driver` commits whenever that code waits. The two share
//! an `execution`.

pub(crate) mod children;
pub(crate) mod client;
pub(crate) mod driver;
mod entities;
mod execution;
pub(crate) mod first;
pub(crate) mod flow;
pub(crate) mod format;
pub(crate) mod history;
mod options;
pub(crate) mod protocol;
pub(crate) mod step;
mod versions;
mod waits;
