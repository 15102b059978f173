//! Streams from end to end, with a source and a sink that the tests control.

mod bank;
#[cfg(feature = "postgres")]
mod changes;
mod cluster;
mod deploys;
mod files;
mod kills;
mod late;
mod memory;
mod order;
mod records;
mod restarts;
#[cfg(feature = "serve")]
mod services;
mod shapes;
mod stuck;
mod support;
mod time;
mod windows;
