//! Files, tables and PostgreSQL as sources and sinks.

mod folders;
mod lines;
mod notices;
#[cfg(feature = "postgres")]
mod postgres;
mod sinks;
mod sorting;
mod support;
#[cfg(feature = "tables")]
mod tables;
#[cfg(feature = "tables")]
mod typed;
