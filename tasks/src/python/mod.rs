//! The node's side of the Python package.
//!
//! Drivers and workers are clients of their node, each over one socket. Their pickles are opaque
//! bytes here. `python/mobula/_tasks/frames.py` is the other end of `frames`.

mod actor;
mod client;
#[cfg(feature = "cli")]
pub(crate) mod driver;
mod executor;
mod frames;
mod interop;
mod job;
mod needs;
mod options;
mod outbox;
mod output;
mod pickle;
mod pool;
mod process;
mod requests;
mod reservations;
mod reserver;
mod template;
mod worker;

pub(crate) use actor::child::PythonActor;
pub(crate) use actor::detached::Founder;
pub(crate) use actor::keyed::PythonKey;
pub(crate) use actor::service::ActorService;
pub(crate) use executor::executor;
pub use interop::{InteropError, InteropNode};
pub(crate) use pool::Pool;
pub(crate) use reserver::Reserver;
pub(crate) use worker::end_workers;
