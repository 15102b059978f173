//! What can keep a run from its end.

use std::path::PathBuf;

use mobula::prelude::*;
use mobula::supervision::SuperviseError;
use thiserror::Error;

use crate::npy::NpyError;

/// A run that did not come to its end.
#[derive(Debug, Error)]
pub enum Failure {
    #[error("{0}: {1}")]
    Input(PathBuf, NpyError),
    #[error("the table has {needed} MiB and this machine {installed}: take fewer rows")]
    TooLarge { needed: u64, installed: u64 },
    #[error("the table cannot be read: {0}")]
    Read(#[from] std::io::Error),
    #[error("no node has a shard")]
    Idle,
    #[error("the shards did not start: {0}")]
    Shards(#[from] SuperviseError),
    #[error("a shard did not answer in time: {0}")]
    Silent(#[from] CallError),
    #[error("a shard refused a search: {0}")]
    Refused(String),
}
