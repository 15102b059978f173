//! Sends spans to a collector. It blocks, and runs on a thread of its own.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use hyper::{HeaderMap, Request, Uri, header};
use mobula_actors::ExponentialBackoff;
use mobula_node::NodeConfig;
use serde_json::Value;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;

use super::queue::Queue;
use super::{span, variables};
use crate::error::{Context, Result};
use crate::https::HttpClient;

const PATH: &str = "/v1/traces";
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause doubles up to this while the collector is unavailable.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The longest pause that a collector can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Client {
    http: HttpClient,
    url: Uri,
    headers: HeaderMap,
    resource: BTreeMap<String, String>,
}

#[derive(Debug, PartialEq)]
enum Failure {
    /// The spans are sent again, no earlier than the collector has asked for.
    Transient(String, Duration),
    Permanent(String),
}

impl Client {
    pub(super) fn new(endpoint: &str, resource: BTreeMap<String, String>) -> Result<Self> {
        let (url, headers) = (url_of(endpoint), variables::headers(endpoint));
        let invalid = format!("the OTLP endpoint {endpoint:?} cannot be used");
        Ok(Self { http: HttpClient::new(&url, roots).context(invalid)?, url, headers, resource })
    }

    /// Exports periodically, and a last time when the sender of `stop` is dropped.
    pub(super) fn run(&self, queue: &Queue, stop: &Receiver<()>) {
        let (mut is_running, mut warn_at, mut pause) = (true, Instant::now(), EXPORT_INTERVAL);
        while is_running {
            is_running = stop.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
            let failure = self.export(queue).err();
            pause = next_pause(pause, failure.as_ref());
            if let Some(Failure::Transient(error, _) | Failure::Permanent(error)) = failure
                && Instant::now() >= warn_at
            {
                tracing::warn!("cannot export all spans to {}: {error}", self.url);
                warn_at = Instant::now() + WARNING_INTERVAL;
            }
        }
    }

    fn export(&self, queue: &Queue) -> Result<(), Failure> {
        let mut result = Ok(());
        for _ in 0..queue.batches() {
            let batch = queue.take_batch();
            let posted = self.post(&span::request(&self.resource, &batch));
            if let Err(Failure::Transient(..)) = posted {
                batch.into_iter().for_each(|span| queue.push(span));
                return posted;
            }
            result = result.and(posted);
        }
        result?;
        match queue.take_dropped() {
            0 => Ok(()),
            dropped => Err(Failure::Permanent(format!(
                "{dropped} did not fit into the queue: sample fewer traces"
            ))),
        }
    }

    fn post(&self, body: &str) -> Result<(), Failure> {
        let failed = |error: &dyn ToString| Failure::Transient(error.to_string(), Duration::ZERO);
        let head = Request::post(self.url.path()).header(header::CONTENT_TYPE, "application/json");
        let head = self.headers.iter().fold(head, |head, (name, value)| head.header(name, value));
        // The last export must not depend on the runtime of a node that is stopping.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| failed(&error))?;
        let answer = runtime.block_on(self.http.send(head, body.to_owned()));
        runtime.shutdown_background();
        let (head, body) = answer.map_err(|error| failed(&error))?.into_parts();
        let retry_after = head.headers.get("retry-after").and_then(|value| value.to_str().ok());
        judge(head.status.as_u16(), retry_after, &body)
    }
}

/// What is no URL becomes an empty one, which is refused with the form that is expected.
pub(super) fn url_of(endpoint: &str) -> Uri {
    let url = format!("{}{PATH}", endpoint.trim_end_matches('/').trim_end_matches(PATH));
    url.parse().unwrap_or_default()
}

/// The authorities of the file that OpenTelemetry's variable names, or else those of the system.
fn roots() -> Result<Vec<CertificateDer<'static>>> {
    match NodeConfig::variable("OTEL_EXPORTER_OTLP_CERTIFICATE") {
        Some(file) => {
            CertificateDer::pem_file_iter(&file).and_then(Iterator::collect).context(file)
        }
        None => Ok(rustls_native_certs::load_native_certs().certs),
    }
}

fn judge(status: u16, retry_after: Option<&str>, body: &[u8]) -> Result<(), Failure> {
    let refusal = format!("the collector answers with the status {status}");
    match status {
        200..=299 => {}
        429 | 502..=504 => {
            // For a date in place of seconds, the back-off has to do.
            let seconds = retry_after.and_then(|seconds| seconds.trim().parse().ok());
            return Err(Failure::Transient(refusal, Duration::from_secs(seconds.unwrap_or(0))));
        }
        _ => return Err(Failure::Permanent(refusal)),
    }
    let partial = &serde_json::from_slice::<Value>(body).unwrap_or_default()["partialSuccess"];
    // In the JSON of protobuf, a large integer is usually a string.
    match partial["rejectedSpans"].to_string().trim_matches('"').parse::<u64>() {
        Ok(count @ 1..) => {
            let why = partial["errorMessage"].as_str().unwrap_or("no reason");
            Err(Failure::Permanent(format!("the collector has rejected {count}: {why}")))
        }
        _ => Ok(()),
    }
}

fn next_pause(last: Duration, failure: Option<&Failure>) -> Duration {
    let Some(Failure::Transient(_, asked)) = failure else { return EXPORT_INTERVAL };
    let doubled = ExponentialBackoff::new(EXPORT_INTERVAL, BACKOFF_MAX).pause_after(last);
    // The nodes of a cluster must not all return at the same moment.
    let backoff = doubled.mul_f64(1.0 - fastrand::f64() / 4.0);
    backoff.max(RETRY_AFTER_MAX.min(*asked))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_collector_is_asked_less_often_and_no_earlier_than_it_says() {
        let busy = judge(429, None, b"").err();
        let pauses = std::iter::successors(Some(EXPORT_INTERVAL), |last| {
            Some(next_pause(*last, busy.as_ref()))
        });
        let pauses: Vec<_> = pauses.take(20).collect();
        assert!(
            pauses[1] > pauses[0] && (BACKOFF_MAX / 2..=BACKOFF_MAX).contains(&pauses[19]),
            "{pauses:?}"
        );
        let pause_after =
            |answer: Result<(), Failure>| next_pause(BACKOFF_MAX, answer.err().as_ref());
        assert_eq!(pause_after(judge(503, Some("120"), b"")), Duration::from_secs(120));
        assert_eq!([judge(400, Some("120"), b""), Ok(())].map(pause_after), [EXPORT_INTERVAL; 2]);
    }

    #[test]
    fn spans_that_are_rejected_in_a_success_are_reported() {
        let body = br#"{"partialSuccess": {"rejectedSpans": "2", "errorMessage": "too old"}}"#;
        assert_eq!(
            judge(200, None, body),
            Err(Failure::Permanent("the collector has rejected 2: too old".into()))
        );
        assert_eq!(
            [&br#"{"partialSuccess": {}}"#[..], b""].map(|body| judge(200, None, body)),
            [Ok(()), Ok(())]
        );
    }
}
