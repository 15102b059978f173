//! Sends spans to a collector. It blocks, and runs on a thread of its own.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use ureq::Agent;
use ureq::http::Uri;

use super::queue::Queue;
use super::span::{self, Fields};
use crate::error::{Context, Result};

const PATH: &str = "/v1/traces";
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Client {
    agent: Agent,
    url: Uri,
    resource: Fields,
}

impl Client {
    pub(super) fn new(endpoint: &str, resource: Fields) -> Result<Self> {
        let url = format!("{}{PATH}", endpoint.trim_end_matches('/').trim_end_matches(PATH));
        let url = url.parse::<Uri>().ok().filter(|url| url.scheme_str() == Some("http"));
        let url = url
            .ok_or("expected http://HOST:PORT; for TLS, export through a local collector")
            .context(format!("the OTLP endpoint {endpoint:?} is invalid"))?;
        let config = Agent::config_builder().timeout_global(Some(REQUEST_TIMEOUT)).proxy(None);
        Ok(Self { agent: config.build().into(), url, resource })
    }

    /// Exports periodically, and a last time when the sender of `stop` is dropped.
    pub(super) fn run(&self, queue: &Queue, stop: &Receiver<()>) {
        let (mut is_running, mut warn_at) = (true, Instant::now());
        while is_running {
            is_running = stop.recv_timeout(EXPORT_INTERVAL) == Err(RecvTimeoutError::Timeout);
            if let Err(error) = self.export(queue)
                && Instant::now() >= warn_at
            {
                tracing::warn!("cannot export all spans to {}: {error}", self.url);
                warn_at = Instant::now() + WARNING_INTERVAL;
            }
        }
    }

    fn export(&self, queue: &Queue) -> Result<(), String> {
        for _ in 0..queue.batches() {
            let batch = queue.take_batch();
            if let Err(error) = self.post(&span::request(&self.resource, &batch)) {
                if is_transient(&error) {
                    batch.into_iter().for_each(|span| queue.push(span));
                }
                return Err(error.to_string());
            }
        }
        match queue.take_dropped() {
            0 => Ok(()),
            dropped => Err(format!("{dropped} did not fit into the queue: sample fewer traces")),
        }
    }

    fn post(&self, body: &str) -> Result<(), ureq::Error> {
        let response = self.agent.post(&self.url).content_type("application/json").send(body)?;
        response.into_body().read_to_vec().map(drop)
    }
}

fn is_transient(error: &ureq::Error) -> bool {
    match error {
        ureq::Error::StatusCode(status) => matches!(status, 429 | 502..=504),
        _ => true,
    }
}
