//! Which replicas run.
//!
//! [`scaler`] decides how many are needed and [`rollout`] which to start and stop; both are state
//! machines without a clock. A [`deployment`] carries that out for the regular replicas or for the
//! canary, driven by the [`controller`]. Other nodes exchange [`reports`] with it as a [`follower`],
//! and a [`standby`] replaces it when its node is gone. That has its [`record`], and adopts the replicas in
//! their [`tree`]. [`spread`] decides which replicas move to emptier nodes. The [`declarers`] of a service have their
//! own specs for its replicas.

pub(crate) mod controller;
pub(crate) mod declarers;
pub(crate) mod deployment;
pub(crate) mod follower;
mod history;
pub(crate) mod home;
pub(crate) mod orders;
pub(crate) mod record;
pub(crate) mod replica;
pub(crate) mod reports;
pub(crate) mod rollout;
pub(crate) mod scaler;
mod spread;
pub(crate) mod standby;
pub(crate) mod tree;
pub(crate) mod version;
