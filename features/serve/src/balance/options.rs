//! How one request is routed.

use std::hash::Hash;
use std::time::Duration;

use crate::balance::hash;

/// How one request is routed. As an axum extractor, it is read from the headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct RequestOptions {
    pub(crate) timeout: Option<Duration>,
    pub(crate) is_idempotent: bool,
    pub(crate) affinity: Option<u64>,
    pub(crate) affinity_wait: Option<Duration>,
    pub(crate) canary_key: Option<u64>,
    /// For a request that blocks its replica, the places that it counts for; otherwise 0.
    pub(crate) weight: usize,
}

impl RequestOptions {
    /// Shortens the [timeout of the service](crate::ServiceBuilder::timeout) for this request.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(self.timeout.map_or(timeout, |other| other.min(timeout))), ..self }
    }

    /// Allows one more attempt after a replica failed while it had the request.
    pub fn idempotent(self) -> Self {
        Self { is_idempotent: true, ..self }
    }

    /// Prefers the same replica for all requests with this key, such as the name of a model.
    pub fn affinity(self, key: impl Hash) -> Self {
        Self { affinity: Some(hash(key)), ..self }
    }

    /// Sets how long the request waits for the replica of its [key](Self::affinity) before it takes
    /// another (default 100 ms).
    pub fn affinity_wait(self, wait: Duration) -> Self {
        Self { affinity_wait: Some(wait), ..self }
    }

    /// Sends all requests with this key, such as a user id, to the canary, or none of them.
    pub fn canary_key(self, key: impl Hash) -> Self {
        Self { canary_key: Some(hash(key)), ..self }
    }

    /// Fills in what these options leave open.
    pub(crate) fn or(self, defaults: Self) -> Self {
        Self {
            timeout: self.timeout.into_iter().chain(defaults.timeout).min(),
            is_idempotent: self.is_idempotent || defaults.is_idempotent,
            affinity: self.affinity.or(defaults.affinity),
            affinity_wait: self.affinity_wait.or(defaults.affinity_wait),
            canary_key: self.canary_key.or(defaults.canary_key),
            weight: self.weight.max(defaults.weight),
        }
    }
}
