//! Projections keep tables of the application up to date with entities.
//!
//! A projection has an actor for each entity, which compares the entity's records with its own row in
//! `mobula_projected`. Stored messages only tell it when to look: from the entity's commit, from an erasure,
//! and from the `sweep` that finds whatever the other two have missed.

mod api;
pub(crate) mod runner;
pub(crate) mod sweep;

pub use self::api::{Change, Projection};
