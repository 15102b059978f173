//! The behaviour of supervised children, with real actors. The cases of OTP's `supervisor_SUITE`
//! are in `conformance`, with their original names.

mod administration;
mod auto_shutdown;
mod bad_input;
mod conformance;
mod ignore;
mod mailbox;
mod matrix;
mod model;
mod nested;
mod node_loss;
mod orphans;
mod pauses;
mod plan;
mod print;
mod probe;
mod restart;
mod start_stop;
mod storm;
