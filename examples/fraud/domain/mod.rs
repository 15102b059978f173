//! What is computed: plain functions and values, which the actors and the oracle share.

pub mod auc;
pub mod digest;
pub mod event;
pub mod features;
pub mod halves;
pub mod history;
pub mod join;
pub mod model;
pub mod verdict;
