//! Sending messages and getting answers: casts that wait for capacity, calls, replies and streams.

pub(crate) mod call;
mod cycles;
pub(crate) mod deadline;
pub(crate) mod delivery;
pub(crate) mod method_call;
pub(crate) mod reply;
pub(crate) mod send;
pub(crate) mod stream;
