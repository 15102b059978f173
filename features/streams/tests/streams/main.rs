//! Streams from end to end, with a source and a sink that the tests control.

mod bank;
#[cfg(feature = "postgres")]
mod changes;
mod cluster;
mod declared;
mod deploys;
mod failures;
mod files;
mod generated;
mod kills;
mod late;
mod memory;
mod mishaps;
mod order;
mod records;
mod redeclared;
mod restarts;
#[cfg(feature = "serve")]
mod services;
mod shapes;
mod sources;
mod stuck;
mod support;
mod time;
mod windows;
