//! Server-sent events.

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use mobula_http::HttpError;

use crate::http::relay::{COMMENT, Framing, Relay};
use crate::limits::KEEP_ALIVE_INTERVAL;

/// The data of events, each of which is one line.
pub(crate) type Events = BoxStream<'static, Result<String, HttpError>>;

/// Events that are ready at the same time share one write, up to this many.
const EVENTS_PER_WRITE_MAX: usize = 32;
pub(super) const HEADERS: [(&str, &str); 3] = [
    ("content-type", "text/event-stream"),
    ("cache-control", "no-cache"),
    // Without it, nginx holds events back.
    ("x-accel-buffering", "no"),
];

/// Sends events. The headers wait briefly for the first, so that an early error has its status.
pub(crate) async fn respond(relay: Relay, events: Events) -> Result<Response, HttpError> {
    let mut chunks =
        events.ready_chunks(EVENTS_PER_WRITE_MAX).flat_map(|it| stream::iter(join(it)));
    let first = match tokio::time::timeout(KEEP_ALIVE_INTERVAL, chunks.next()).await {
        Ok(Some(first)) => first?,
        Ok(None) => return Ok(HEADERS.into_response()),
        Err(_) => COMMENT,
    };
    let chunks = stream::iter([Ok(first)]).chain(chunks).boxed();
    Ok(relay.respond(HEADERS.into_response(), Framing::Events, chunks))
}

/// Returns one chunk with the events before the first error, and that error.
fn join(events: Vec<Result<String, HttpError>>) -> impl Iterator<Item = Result<Bytes, HttpError>> {
    let mut text = String::new();
    let failed = events.into_iter().try_for_each(|data| {
        text.extend(["data: ", &data?, "\n\n"]);
        Ok(())
    });
    (!text.is_empty()).then(|| Ok(text.into())).into_iter().chain(failed.err().map(Err))
}
