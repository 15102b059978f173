//! What happens to every request around the router: ids, probes, body limits and the access log.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use axum::extract::{ConnectInfo, DefaultBodyLimit, Request};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::body::{Body, Incoming};
use tower_service::Service;
use tracing::{Instrument, Level};

use crate::budget::{Account, Bounded, Budget};
use crate::descriptors::Capacity;
use crate::error::HttpError;
use crate::forwarded::{Hop, Proxies};
use crate::limits::Limits;
use crate::metrics::Metrics;
use crate::routes::Routes;
use crate::sites::{Sites, refuse_foreign_link};
use crate::tokens::Tokens;
use crate::{trace, warnings};

/// The header that identifies a request to its handler, in its response and in the access log. An
/// id of up to 128 bytes from the client is kept.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const REQUEST_ID_BYTES_MAX: usize = 128;

pub(crate) type ReadyCheck = Box<dyn Fn() -> bool + Send + Sync>;
/// Returns the answer of `/readyz` if that fails.
pub(crate) type Refusal = Box<dyn Fn() -> Option<String> + Send + Sync>;

pub(crate) struct Front {
    pub(crate) routes: Routes,
    pub(crate) limits: Limits,
    pub(crate) capacity: Capacity,
    pub(crate) budget: Arc<Budget>,
    pub(crate) tokens: Option<Arc<Tokens>>,
    /// `None` with tokens, which foreign pages do not have.
    pub(crate) sites: Option<Sites>,
    pub(crate) proxies: Proxies,
    pub(crate) has_tls: bool,
    pub(crate) metrics: Option<Metrics>,
    pub(crate) ready_checks: Vec<Refusal>,
    pub(crate) alive_checks: Vec<ReadyCheck>,
    pub(crate) begins_traces: bool,
    pub(crate) is_draining: AtomicBool,
}

impl Front {
    pub(crate) async fn answer(
        &self,
        mut request: Request<Incoming>,
        peer: SocketAddr,
        account: &Arc<Account>,
    ) -> Response {
        let id = identify(request.headers_mut());
        let mut entry = tracing::enabled!(target: "mobula::http::access", Level::INFO)
            .then(|| LogEntry::new(&request, peer, id.clone()));
        let mut response = match self.probe(&request).or_else(|| self.screen(&mut request)) {
            Some(response) => response,
            None => match self.claim(request.body(), account) {
                Ok(()) => {
                    let span = trace::span(&request, self.begins_traces);
                    let routed = self.routes.current().call(self.limit(request, peer, account));
                    let Ok(response) = routed.instrument(span.clone()).await;
                    trace::until_end(response, span)
                }
                Err(error) => Box::pin(self.routes.refuse(request, error)).await,
            },
        };
        if let Some(entry) = &mut entry {
            entry.status = response.status().as_u16();
        }
        response.headers_mut().insert(REQUEST_ID, id);
        response
    }

    /// Answers the only request of a connection beyond the limit. Probes get their real answer, so
    /// that a busy server is not taken for a dead one.
    pub(crate) async fn answer_beyond_limit(&self, request: Request<Incoming>) -> Response {
        let mut response = match self.probe(&request) {
            Some(response) => response,
            None => {
                warnings::CONNECTIONS.raise();
                let error = HttpError::overloaded("the server has too many connections");
                self.routes.refuse(request, error).await
            }
        };
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        response
    }

    fn probe(&self, request: &Request<Incoming>) -> Option<Response> {
        if !is_read(request) {
            return None;
        }
        Some(match request.uri().path() {
            "/healthz" if self.alive_checks.iter().all(|is_alive| is_alive()) => {
                "ok\n".into_response()
            }
            "/healthz" => (StatusCode::SERVICE_UNAVAILABLE, "needs a restart\n").into_response(),
            "/readyz" => self.readiness().into_response(),
            _ => return None,
        })
    }

    pub(crate) fn readiness(&self) -> (StatusCode, String) {
        if self.is_draining.load(Ordering::Relaxed) {
            (StatusCode::SERVICE_UNAVAILABLE, "draining\n".into())
        } else if let Some(refusal) = self.ready_checks.iter().find_map(|check| check()) {
            (StatusCode::SERVICE_UNAVAILABLE, refusal)
        } else {
            (StatusCode::OK, "ready\n".into())
        }
    }

    /// Answers the requests of foreign pages, and the requests for the metrics.
    fn screen(&self, request: &mut Request<Incoming>) -> Option<Response> {
        if let Some(Err(error)) = self.sites.as_ref().map(|sites| sites.check(request)) {
            return Some(error.into_response());
        }
        let is_asked = is_read(request) && request.uri().path() == "/metrics";
        let metrics = self.metrics.as_ref().filter(|_| is_asked)?;
        let allowed = self.tokens.as_ref().map_or(Ok(()), |tokens| tokens.check(request));
        let allowed = allowed.and_then(|()| refuse_foreign_link(request.extensions()));
        let format = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
        Some(allowed.map(|()| (format, metrics.render())).into_response())
    }

    /// Checks the announced length of a body, and takes it from the budget.
    fn claim(&self, body: &Incoming, account: &Account) -> Result<(), HttpError> {
        let (bytes, max) = (body.size_hint().lower(), self.limits.body_bytes_max);
        if bytes > max as u64 {
            warnings::BODY_SIZE.raise();
            let message = format!("the body has {bytes} bytes; the limit is {max}");
            return Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, message));
        }
        account.claim(body).map_err(|spent| HttpError::of_body(&spent))
    }

    fn limit(
        &self,
        mut request: Request<Incoming>,
        peer: SocketAddr,
        account: &Arc<Account>,
    ) -> Request<Bounded> {
        // These limits replace the limit of axum's extractors.
        DefaultBodyLimit::disable().apply(&mut request);
        request.extensions_mut().insert(ConnectInfo(peer));
        let hop = Hop { is_trusted: self.proxies.contains(peer.ip()), has_tls: self.has_tls };
        if hop != Hop::default() {
            request.extensions_mut().insert(hop);
        }
        request.map(|body| Bounded::new(body, &self.limits, account))
    }
}

fn is_read(request: &Request<Incoming>) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD)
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
