//! Sets up the export to a collector.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use mobula_node::NodeConfig;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{RetryPolicy, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::trace::{BatchConfigBuilder, BatchSpanProcessor};
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE};
use reqwest::{Url, blocking};

use super::variables;
use crate::direct;
use crate::error::{OperateError, Result};

const QUEUED_MAX: usize = 16_384;
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a batch waits for a collector that is unavailable.
const RETRY_TIME: Duration = Duration::from_secs(300);
/// A stop waits 5 s for the export, so a collector that has returned is asked within that time.
const BACKOFF_MAX: Duration = Duration::from_secs(4);

/// Starts the thread that exports to `url`. This blocks.
pub(super) fn start(url: &str) -> Result<BatchSpanProcessor> {
    let retries = RetryPolicy::default().with_max_retries(usize::MAX).with_max_delay(BACKOFF_MAX);
    let mut exporter = SpanExporter::builder()
        .with_http()
        .with_endpoint(url)
        .with_http_client(Collector::at(url)?)
        .with_retry_policy(retries);
    if variables::setting("TIMEOUT").is_none() {
        exporter = exporter.with_timeout(RETRY_TIME);
    }
    let mut batches = BatchConfigBuilder::default();
    if NodeConfig::variable("OTEL_BSP_MAX_QUEUE_SIZE").is_none() {
        batches = batches.with_max_queue_size(QUEUED_MAX);
    }
    if NodeConfig::variable("OTEL_BSP_SCHEDULE_DELAY").is_none() {
        batches = batches.with_scheduled_delay(EXPORT_INTERVAL);
    }
    Ok(BatchSpanProcessor::new(exporter.build().map_err(OperateError::new)?, batches.build()))
}

#[derive(Debug)]
struct Collector {
    http: blocking::Client,
    /// Whether the variables name another collector. Their headers have its credentials.
    is_other: bool,
    is_failing: AtomicBool,
}

impl Collector {
    fn at(url: &str) -> Result<Self> {
        let is_usable =
            |url: &Url| matches!(url.scheme(), "http" | "https") && !url.authority().contains('@');
        let malformed =
            || OperateError::new("expected http://HOST:PORT or https://HOST:PORT as the collector");
        let url = Url::parse(url).ok().filter(is_usable).ok_or_else(malformed)?;
        let is_same =
            |named: &str| Url::parse(named).is_ok_and(|named| named.origin() == url.origin());
        let is_other = variables::setting("ENDPOINT").is_some_and(|named| !is_same(&named));
        if is_other && variables::setting("HEADERS").is_some() {
            tracing::warn!(
                "the headers in OpenTelemetry's variables are for another collector, and are not sent"
            );
        }
        let authorities = variables::setting("CERTIFICATE");
        let http = direct::client(&url, authorities.as_deref().map(Path::new))?;
        let http = blocking::ClientBuilder::from(http)
            .build()
            .map_err(|error| direct::explained(&error))?;
        Ok(Self { http, is_other, is_failing: AtomicBool::new(false) })
    }
}

#[async_trait]
impl HttpClient for Collector {
    async fn send_bytes(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        if self.is_other {
            let all = std::mem::take(request.headers_mut());
            for name in [CONTENT_ENCODING, CONTENT_TYPE] {
                request.headers_mut().extend(all.get(&name).map(|value| (name, value.clone())));
            }
        }
        let answer = self.http.send_bytes(request).await.map_err(without_url);
        let failure = match &answer {
            Ok(answer) if answer.status().is_success() => None,
            Ok(answer) => Some(format!("the collector answers {}", answer.status())),
            Err(error) => Some(direct::explained(&**error).to_string()),
        };
        // The exporter says nothing until it gives up, and then it withholds the cause.
        let was_failing = self.is_failing.swap(failure.is_some(), Relaxed);
        if let Some(failure) = failure.filter(|_| !was_failing) {
            tracing::warn!("cannot export spans: {failure}");
        }
        answer
    }
}

/// The query of a URL may have a secret.
fn without_url(error: HttpError) -> HttpError {
    match error.downcast::<reqwest::Error>() {
        Ok(error) => error.without_url().into(),
        Err(other) => other,
    }
}
