//! What the tests of several crates share: skips, waits, child processes and PostgreSQL.
//!
//! Clusters, and waits for conditions that are `async`, are in `mobula::testing`, which users have too.

pub mod namespace;
pub mod needs;
mod postgres;
mod process;
mod skip;
mod wait;

pub use rustix::process::Signal;

pub use crate::postgres::Postgres;
pub use crate::process::{ChildGuard, is_alone, test_command, this_test};
pub use crate::skip::{has, has_python, skip, skip_because};
pub use crate::wait::{eventually, eventually_contains, eventually_within, spin_until};
