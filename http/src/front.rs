//! What happens to every request around the router: ids, probes, body limits and the access log.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use axum::Router;
use axum::extract::{ConnectInfo, DefaultBodyLimit, Request};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use http_body_util::Limited;
use hyper::body::{Body, Incoming};
use tower_service::Service;
use tracing::{Instrument, Level};

use crate::error::HttpError;
use crate::limits::Limits;
use crate::metrics::Metrics;
use crate::sites::Sites;
use crate::timeouts::Timed;
use crate::tokens::Tokens;
use crate::trace;

/// The header that identifies a request to its handler, in its response and in the access log. An
/// id of up to 128 bytes from the client is kept.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const REQUEST_ID_BYTES_MAX: usize = 128;

pub(crate) type ReadyCheck = Box<dyn Fn() -> bool + Send + Sync>;

pub(crate) struct Front {
    pub(crate) router: Router,
    pub(crate) limits: Limits,
    pub(crate) tokens: Option<Arc<Tokens>>,
    /// `None` with tokens, which foreign pages do not have.
    pub(crate) sites: Option<Sites>,
    pub(crate) metrics: Option<Metrics>,
    pub(crate) ready_checks: Vec<ReadyCheck>,
    pub(crate) alive_checks: Vec<ReadyCheck>,
    pub(crate) begins_traces: bool,
    pub(crate) is_draining: AtomicBool,
}

impl Front {
    pub(crate) async fn answer(
        &self,
        mut request: Request<Incoming>,
        peer: SocketAddr,
    ) -> Response {
        let id = identify(request.headers_mut());
        let mut entry = tracing::enabled!(target: "mobula::http::access", Level::INFO)
            .then(|| LogEntry::new(&request, peer, id.clone()));
        let mut response = match self.probe(&request).or_else(|| self.refuse(&request)) {
            Some(response) => response,
            None => {
                let span = trace::span(&request, self.begins_traces);
                let routed = self.router.clone().call(self.limit(request, peer));
                let Ok(response) = routed.instrument(span.clone()).await;
                trace::until_end(response, span)
            }
        };
        if let Some(entry) = &mut entry {
            entry.status = response.status().as_u16();
        }
        response.headers_mut().insert(REQUEST_ID, id);
        response
    }

    fn probe(&self, request: &Request<Incoming>) -> Option<Response> {
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return None;
        }
        Some(match request.uri().path() {
            "/healthz" if self.alive_checks.iter().all(|is_alive| is_alive()) => {
                "ok\n".into_response()
            }
            "/healthz" => (StatusCode::SERVICE_UNAVAILABLE, "needs a restart\n").into_response(),
            "/readyz" => self.readiness().into_response(),
            "/metrics" => {
                let metrics = self.metrics.as_ref()?;
                let allowed = self.tokens.as_ref().map_or(Ok(()), |tokens| tokens.check(request));
                let allowed = allowed.and_then(|()| self.check_site(request));
                let format = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
                allowed.map(|()| (format, metrics.render())).into_response()
            }
            _ => return None,
        })
    }

    pub(crate) fn readiness(&self) -> (StatusCode, &'static str) {
        if self.is_draining.load(Ordering::Relaxed) {
            (StatusCode::SERVICE_UNAVAILABLE, "draining\n")
        } else if self.ready_checks.iter().all(|is_ready| is_ready()) {
            (StatusCode::OK, "ready\n")
        } else {
            (StatusCode::SERVICE_UNAVAILABLE, "not ready\n")
        }
    }

    fn refuse(&self, request: &Request<Incoming>) -> Option<Response> {
        let checked = self.check_site(request).and_then(|()| self.check_size(request));
        checked.err().map(HttpError::into_response)
    }

    fn check_site(&self, request: &Request<Incoming>) -> Result<(), HttpError> {
        self.sites.as_ref().map_or(Ok(()), |sites| sites.check(request.headers()))
    }

    fn check_size(&self, request: &Request<Incoming>) -> Result<(), HttpError> {
        let (bytes, max) = (request.body().size_hint().lower(), self.limits.body_bytes_max);
        if bytes <= max as u64 {
            return Ok(());
        }
        let message = format!("the body has {bytes} bytes; the limit is {max}");
        Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, message))
    }

    fn limit(
        &self,
        mut request: Request<Incoming>,
        peer: SocketAddr,
    ) -> Request<Limited<Timed<Incoming>>> {
        let Limits { body_timeout, body_bytes_max, .. } = self.limits;
        // This limit replaces the one of axum's extractors.
        DefaultBodyLimit::disable().apply(&mut request);
        request.extensions_mut().insert(ConnectInfo(peer));
        request.map(|body| Limited::new(Timed::new(body, body_timeout), body_bytes_max))
    }
}

/// Returns the id of a request, after adding one if it has none.
fn identify(headers: &mut HeaderMap) -> HeaderValue {
    match headers.get(REQUEST_ID) {
        Some(id) if (1..=REQUEST_ID_BYTES_MAX).contains(&id.len()) => id.clone(),
        _ => {
            let id = HeaderValue::from(fastrand::u64(..));
            headers.insert(REQUEST_ID, id.clone());
            id
        }
    }
}

/// A line of the access log. It is written on drop, and so also if the client has left.
struct LogEntry {
    id: HeaderValue,
    peer: SocketAddr,
    method: Method,
    /// Without the query, which may hold secrets.
    path: String,
    status: u16,
    started: Instant,
}

impl LogEntry {
    /// The customary status for a client that left before the response.
    const CLIENT_CLOSED: u16 = 499;

    fn new(request: &Request<Incoming>, peer: SocketAddr, id: HeaderValue) -> Self {
        let (method, path) = (request.method().clone(), request.uri().path().to_owned());
        Self { id, peer, method, path, status: Self::CLIENT_CLOSED, started: Instant::now() }
    }
}

impl Drop for LogEntry {
    fn drop(&mut self) {
        let Self { id, peer, method, path, status, started } = &*self;
        let elapsed = started.elapsed();
        tracing::info!(target: "mobula::http::access", ?id, %peer, %method, path, status, ?elapsed);
    }
}
