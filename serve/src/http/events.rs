//! Server-sent events.

use std::convert::Infallible;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures::stream::{self, BoxStream, StreamExt};
use mobula_http::HttpError;

/// Events that are ready at the same time share one write, up to this many.
const EVENTS_PER_WRITE_MAX: usize = 32;
pub(super) const HEADERS: [(&str, &str); 3] = [
    ("content-type", "text/event-stream"),
    ("cache-control", "no-cache"),
    // Without it, nginx holds events back.
    ("x-accel-buffering", "no"),
];

/// Sends each item, which is one line, as an event. An error in place of the first is returned.
pub(crate) async fn respond(
    mut items: BoxStream<'static, Result<String, HttpError>>,
) -> Result<Response, HttpError> {
    let Some(first) = items.next().await.transpose()? else { return Ok(HEADERS.into_response()) };
    let writes = stream::iter([Ok(first)]).chain(items).ready_chunks(EVENTS_PER_WRITE_MAX);
    Ok((HEADERS, Body::from_stream(writes.map(encode).map(Ok::<_, Infallible>))).into_response())
}

pub(super) fn encode(items: Vec<Result<String, HttpError>>) -> String {
    let mut text = String::new();
    for item in items {
        match item {
            Ok(data) => text.extend(["data: ", &data, "\n\n"]),
            Err(error) => text.extend(["event: error\ndata: ", &error.to_json(), "\n\n"]),
        }
    }
    text
}
