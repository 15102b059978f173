//! What the scorer says of one event, and what was true: the input of the sink.

use serde::{Deserialize, Serialize};

use super::auc::Auc;
use super::digest::Digest;

/// The prediction for the event at `index`, and its label.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Verdict {
    /// Position of the event in the stream, from zero.
    pub index: u64,
    /// The chance that the rating is the rating for fraudsters, as predicted before it was seen.
    pub prediction: f64,
    /// Whether it was.
    pub label: bool,
}

/// Sums verdicts up.
#[derive(Clone, Default)]
pub struct Counter {
    events: u64,
    auc: Auc,
    digest: Digest,
}

/// What a [`Counter`] has found.
pub struct Counted {
    pub events: u64,
    pub auc: Option<f64>,
    pub digest: String,
}

impl Counter {
    pub fn record(&mut self, verdict: &Verdict) {
        self.auc.record(verdict);
        self.digest.record(verdict);
        self.events += 1;
    }

    pub fn events(&self) -> u64 {
        self.events
    }

    pub fn finish(self) -> Counted {
        Counted { events: self.events, auc: self.auc.area(), digest: self.digest.hex() }
    }
}
