//! Status queries: what a node answers to observers.

pub(crate) mod status;
pub(crate) mod table;
pub(crate) mod timeline;
