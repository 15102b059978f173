//! What the steps on one thread share, and what they produce beside their batches.

use std::any::Any;
use std::collections::HashMap;

use bytes::Bytes;
use mobula_node::WeakNode;
use serde::{Deserialize, Serialize};

use crate::batch::Stamp;

pub(crate) struct Scope {
    #[cfg_attr(not(feature = "serve"), expect(dead_code, reason = "only `ask` needs it"))]
    pub(crate) node: WeakNode,
    /// What steps keep until the stream restarts, such as a process of Python.
    #[cfg_attr(not(feature = "python"), expect(dead_code, reason = "steps in Rust keep nothing"))]
    pub(crate) kept: HashMap<String, Box<dyn Any + Send>>,
    /// Tells the status what this thread is waiting for, or that it continues.
    pub(crate) waits_for: Box<dyn Fn(Option<String>) + Send + Sync>,
    /// The events that an operator has set aside.
    pub(crate) skipped: Vec<Stamp>,
    /// The results of the current round, for each sink.
    pub(crate) outputs: Vec<Vec<Encoded>>,
    /// The bad events of the current round, each with the reason.
    pub(crate) bad: Vec<(Stamp, String)>,
}

/// A result on its way to a sink.
#[derive(Serialize, Deserialize)]
pub(crate) struct Encoded {
    pub(crate) stamp: Stamp,
    pub(crate) key: Option<Bytes>,
    pub(crate) value: Bytes,
}

impl Scope {
    #[cold]
    pub(crate) fn set_aside(&mut self, stamp: &Stamp, reason: String) {
        self.bad.push((stamp.clone(), reason));
    }

    /// Sets the event aside if an operator has asked for that.
    #[inline]
    pub(crate) fn skips(&mut self, stamp: &Stamp) -> bool {
        let is_skipped = self.skipped.contains(stamp);
        if is_skipped {
            self.set_aside(stamp, "it kept failing, and an operator has skipped it".into());
        }
        is_skipped
    }
}
