//! Streams from end to end, with a source and a sink that the tests control.

mod bank;
#[cfg(feature = "postgres")]
mod changes;
mod cluster;
mod deploys;
mod files;
mod kills;
mod memory;
mod order;
mod records;
#[cfg(feature = "serve")]
mod services;
mod shapes;
mod stuck;
mod support;
mod time;
mod windows;
