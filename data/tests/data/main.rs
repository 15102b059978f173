//! Pipelines from end to end.

mod bad_rows;
mod cluster;
mod folders;
mod formats;
#[cfg(feature = "images")]
mod images;
mod memory;
#[cfg(feature = "models")]
mod models;
mod pools;
mod resume;
#[cfg(feature = "s3")]
mod s3;
#[cfg(feature = "sql")]
mod sql;
mod support;
mod values;
mod versions;
