//! Python actors: ordinary supervised actors, each of which stands for a worker process.
//!
//! A [`blueprint`] describes a supervisor with its children, the [`child`] actors. It starts on the node
//! of its creator ([`attached`]) or as a tree on the cluster ([`detached`], [`starting`]). Each [`run`] of a
//! child gets a process, calls the constructor and restores the state that [`checkpoints`] has stored. What
//! is too large for a checkpoint lies in the [`blob_store`] of its creator, and what must outlive that in
//! [`lasting_files`]. A run reaches both through [`copies`]. Actors for each key are [`keyed`].
//!
//! Invariants:
//! - **PA-1** The calls of one handle start in order, also across restarts and moves. Each run has a
//!   secret of its own, and returns the calls that carry another secret. It also returns the calls that
//!   follow a call with a lost input in its [`line`](crate::line).
//! - **PA-2** A call that asks for it is answered only once a state that includes it is stored.
//! - **PA-3** A run that moves finishes the calls that it has begun, and stores its state before it ends.

pub(crate) mod address;
pub(crate) mod attached;
mod blob_store;
pub(crate) mod blueprint;
pub(crate) mod checkpoints;
pub(crate) mod child;
mod copies;
pub(crate) mod detached;
pub(crate) mod interop;
pub(crate) mod keyed;
mod kind;
pub(crate) mod lasting_files;
pub(crate) mod monitor;
mod run;
pub(crate) mod service;
pub(crate) mod starting;
