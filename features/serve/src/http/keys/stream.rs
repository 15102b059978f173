//! The stream of a workflow as server-sent events, for a browser's `EventSource`.

use axum::Extension;
use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use mobula_actors::Wire;
use mobula_durable::{StreamEvent, Workflow, WorkflowError, WorkflowRef};
use mobula_http::{Endless, HttpError};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;

use super::follow::start;
use super::request::KeyRequest;
use super::workflows::response_for;
use crate::http::relay::{COMMENT, error_event};
use crate::http::{events, json};
use crate::limits::KEEP_ALIVE_INTERVAL;

/// The events that are ready at the same time share one write, up to this many.
const EVENTS_PER_WRITE_MAX: usize = 256;

type Batch<T> = Vec<Result<(u64, StreamEvent<T>), WorkflowError>>;

/// The data of an event without a type.
#[derive(Serialize, Deserialize)]
pub(super) struct Item<T> {
    step: String,
    writer: u64,
    value: T,
}

pub(super) async fn respond<W: Workflow, T: Wire>(
    workflow: WorkflowRef<W>,
    request: &KeyRequest,
) -> Result<Response, HttpError> {
    let events = workflow.read::<T>(start(request)?.unwrap_or(0));
    let mut batches = events.ready_chunks(EVENTS_PER_WRITE_MAX).boxed();
    let Some(first) = next(&mut batches).await else {
        return Ok(StatusCode::NO_CONTENT.into_response());
    };
    // A browser gives up at any other status than 200, so only errors that last get one.
    if let Some(Err(error @ (WorkflowError::NotFound | WorkflowError::Invalid(_)))) = first.first()
    {
        return Err(response_for(error.clone()));
    }
    let rest = stream::unfold(batches, async |mut it| Some((next(&mut it).await?, it)));
    let body = stream::iter([first]).chain(rest).map(|batch| Ok::<_, !>(text(batch)));
    Ok((events::HEADERS, Extension(Endless), Body::from_stream(body)).into_response())
}

/// Returns an empty batch if none comes soon, which keeps the connection open.
async fn next<T>(batches: &mut BoxStream<'static, Batch<T>>) -> Option<Batch<T>> {
    timeout(KEEP_ALIVE_INTERVAL, batches.next()).await.unwrap_or_else(|_| Some(Vec::new()))
}

fn text<T: Wire>(batch: Batch<T>) -> Bytes {
    if batch.is_empty() {
        return COMMENT;
    }
    let encoded = batch.into_iter().map(|event| event.map_err(response_for).and_then(encode));
    encoded
        .map(|event| event.unwrap_or_else(|error| error_event(&error)))
        .collect::<String>()
        .into()
}

fn encode<T: Wire>((position, event): (u64, StreamEvent<T>)) -> Result<String, HttpError> {
    let (kind, data) = match event {
        StreamEvent::Item { step, writer, value } => {
            ("message", json::encode(&Item { step, writer, value })?)
        }
        StreamEvent::Retry { writer } => ("retry", json!({ "writer": writer }).to_string()),
        StreamEvent::End(status) => ("end", json!({ "status": status }).to_string()),
        _ => ("gap", "null".into()),
    };
    Ok(format!("event: {kind}\nid: {position}\ndata: {data}\n\n"))
}
