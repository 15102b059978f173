//! Files, tables and PostgreSQL as sources and sinks.

mod folders;
mod lines;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "postgres")]
#[expect(dead_code, reason = "the journal's own tests use the rest")]
#[path = "../../../durable/tests/durable/server.rs"]
mod server;
mod sinks;
mod sorting;
mod support;
#[cfg(feature = "tables")]
mod tables;
