//! The node's side of the Python package.
//!
//! Drivers and workers are clients of their node, each over one socket. Their pickles are opaque
//! bytes here. `python/mobula/_tasks/frames.py` is the other end of `frames`.

mod client;
#[cfg(feature = "cli")]
pub(crate) mod driver;
mod executor;
mod frames;
mod job;
mod options;
mod outbox;
mod output;
mod pool;
mod requests;
mod worker;

pub(crate) use executor::executor;
pub(crate) use worker::end_workers;
