//! The span of a request, which continues the trace of its client (W3C Trace Context).

use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderMap;
use axum::response::Response;
use http_body_util::BodyExt;
use tracing::Span;
use tracing::field::Empty;

/// The standard asks to pass on at least this much of a `tracestate`. A longer one is dropped.
const STATE_BYTES_MAX: usize = 512;

/// Without `begins_traces`, a request that is not part of a trace has no span.
pub(crate) fn span<B>(request: &Request<B>, begins_traces: bool) -> Span {
    let traceparent = request.headers().get("traceparent").and_then(|value| value.to_str().ok());
    if traceparent.is_none() && !begins_traces {
        return Span::none();
    }
    let (tracestate, path) = (state(request.headers()), request.uri().path());
    tracing::info_span!(
        target: "mobula::http", parent: None, "request", traceparent, tracestate, path, otel.kind = "server",
        http.request.method = request.method().as_str(), http.response.status_code = Empty
    )
}

/// Keeps the span open until the body has been sent, which takes long for a stream.
pub(crate) fn until_end(response: Response, span: Span) -> Response {
    if span.is_disabled() {
        return response;
    }
    span.record("http.response.status_code", response.status().as_u16());
    // Unlike the other adapters, this one keeps the length of the body.
    let hold_span = move |error| span.in_scope(|| error);
    response.map(|body| Body::new(body.map_err(hold_span)))
}

/// Several headers count as one list.
fn state(headers: &HeaderMap) -> Option<String> {
    let values = headers.get_all("tracestate").iter().map(|value| value.to_str().ok());
    let state = values.collect::<Option<Vec<_>>>()?.join(",");
    (1..=STATE_BYTES_MAX).contains(&state.len()).then_some(state)
}
