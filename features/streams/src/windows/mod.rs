//! Windows over event time, which are plain values in the state of an actor.
//!
//! Their encoding is a stored format. It has times and never a span, so a deploy may change the span.

mod closing;
mod decayed;
mod panes;
mod setting;
mod sliding;
mod stats;
mod survey;

pub use self::closing::{Session, Tumbling, Window};
pub use self::decayed::Decayed;
pub(crate) use self::setting::{Findings, Lateness, Origin, Setting};
pub use self::sliding::Sliding;
pub use self::stats::{Count, Merge, Stats};
pub(crate) use self::survey::{Survey, having_missed, survey};
