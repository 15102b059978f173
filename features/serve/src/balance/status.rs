//! The figures of a service, for programs and as metrics.

use std::time::Duration;

use metrics::{counter, gauge, histogram};

/// The state of a service, with the requests made through one handle and its clones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServiceStatus {
    /// The regular replicas.
    pub stable: VersionStatus,
    /// The canary, if there is one.
    pub canary: Option<VersionStatus>,
}

/// The state of the regular replicas of a service, or of its canary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct VersionStatus {
    /// Replicas that take requests.
    pub replicas: usize,
    /// Requests that replicas have now.
    pub open: usize,
    /// Requests that wait for a replica.
    pub waiting: usize,
    /// Requests that were answered.
    pub answered: u64,
    /// The answered requests whose status was 500 or more.
    pub errors: u64,
    /// Requests that a replica took and did not answer.
    pub failed: u64,
    /// Requests that were refused because of overload.
    pub refused: u64,
    /// Requests whose client left.
    pub cancelled: u64,
    /// The recent average time for a request, without its wait in the queue.
    pub service_time: Duration,
}

/// The labels of the metrics of one pool. Handles are looked up for each report, because the
/// recorder may be installed after the service has started.
pub(crate) struct Meters {
    pub(super) service: String,
    version: &'static str,
}

impl Meters {
    pub(crate) fn new(service: &str, version: &'static str) -> Self {
        Self { service: service.to_owned(), version }
    }

    /// Counts a replica that has crashed, hung, failed its health check or failed to start.
    pub(crate) fn count_replica_failure(&self) {
        counter!("mobula_serve_replica_failures_total", &self.labels()).increment(1);
    }

    pub(crate) fn report(&self, before: &VersionStatus, now: &VersionStatus, times: &[Duration]) {
        let labels = self.labels();
        gauge!("mobula_serve_replicas", &labels).set(now.replicas as f64);
        gauge!("mobula_serve_open", &labels).set(now.open as f64);
        gauge!("mobula_serve_waiting", &labels).set(now.waiting as f64);
        // An alert sees the first failure only if the counter existed before.
        counter!("mobula_serve_replica_failures_total", &labels).increment(0);
        let seconds = histogram!("mobula_serve_request_seconds", &labels);
        times.iter().for_each(|time| seconds.record(time.as_secs_f64()));
        for (outcome, count) in [
            ("answered", now.answered - before.answered),
            ("failed", now.failed - before.failed),
            ("refused", now.refused - before.refused),
            ("cancelled", now.cancelled - before.cancelled),
        ] {
            let labels = [&labels[..], &[("outcome", outcome.to_owned())]].concat();
            counter!("mobula_serve_requests_total", &labels).increment(count);
        }
    }

    fn labels(&self) -> [(&'static str, String); 2] {
        [("service", self.service.clone()), ("version", self.version.to_owned())]
    }
}
