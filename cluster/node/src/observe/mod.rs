//! Status queries: what a node answers to observers.

mod check;
mod states;
pub(crate) mod status;
pub(crate) mod table;
pub(crate) mod timeline;
pub(crate) mod topics;
