//! The events of an entity as server-sent events, for a browser's `EventSource`.

use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::response::IntoResponse;
use axum::routing::MethodFilter;
use futures::{StreamExt, stream};
use mobula_actors::Wire;
use mobula_durable::{Entity, EntityRef, EventId, Events};
use mobula_http::{Endless, HttpError};
use serde::Deserialize;

use super::entities::EntityRoutes;
use super::messages::response_for;
use super::request::{KeyRequest, bad_header};
use crate::http::json::query;
use crate::http::openapi::Operation;
use crate::http::relay::error_event;
use crate::http::schema::schema_of;
use crate::http::{events, json};

pub(super) const LAST_EVENT_ID: &str = "Last-Event-ID";

#[derive(Deserialize)]
pub(super) struct Start {
    after: Option<String>,
}

impl<E: Entity> EntityRoutes<E> {
    /// Adds `GET path`, which sends each stored event as JSON for as long as the client listens. `show` turns
    /// an event into what the client may see, or leaves it out; pass `Some` for all as they are.
    ///
    /// The stream begins at present, or at `?after=ID`, where 0 is the beginning. A client that reconnects
    /// with `Last-Event-ID` misses and repeats nothing. If the events that it needs are no longer kept, it gets
    /// one of the type `gap`, and the stream continues at present.
    #[track_caller]
    pub fn events<Shown: Wire>(
        self,
        path: &str,
        show: impl Fn(E::Event) -> Option<Shown> + Send + Sync + 'static,
    ) -> Self {
        let operation = Operation::query(&schema_of::<Start>()).parameter("header", LAST_EVENT_ID);
        let (operation, show) = (operation.streams(schema_of::<Shown>()), Arc::new(show));
        Self::new(self.prefix.route(MethodFilter::GET, path, operation, move |request| {
            let show = show.clone();
            Box::pin(async move {
                let entity = EntityRef::<E>::new(&request.node, &request.key);
                let start = match start(&request)? {
                    Some(start) => start,
                    None => entity.events(None).await.map_err(response_for)?.next,
                };
                let pages = stream::unfold(Some(start), move |after| {
                    let (entity, show) = (entity.clone(), show.clone());
                    async move {
                        let page = entity.events(Some(after?)).await.map_err(response_for);
                        Some(match page.and_then(|page| encode(page, &*show)) {
                            Ok((text, next)) => (text, Some(next)),
                            Err(error) => (error_event(&error), None),
                        })
                    }
                });
                let body = stream::iter([place(start)]).chain(pages).map(Ok::<_, !>);
                Ok((events::HEADERS, Extension(Endless), Body::from_stream(body)).into_response())
            })
        }))
    }
}

/// A browser that reconnects sends the original query too, so the header counts first.
pub(super) fn start<Id: FromStr<Err: Display>>(
    request: &KeyRequest,
) -> Result<Option<Id>, HttpError> {
    let header = request.headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty());
    let (name, id) = match header {
        Some(id) => (LAST_EVENT_ID, Some(String::from_utf8_lossy(id.as_bytes()).into_owned())),
        None => ("after", query::<Start>(&request.uri)?.after),
    };
    id.map(|id| id.parse::<Id>().map_err(|error| bad_header(name, &error.to_string()))).transpose()
}

fn encode<Event, Shown: Wire>(
    page: Events<Event>,
    show: impl Fn(Event) -> Option<Shown>,
) -> Result<(String, EventId), HttpError> {
    let mut text = String::new();
    if page.has_gap {
        text += &format!("event: gap\nid: {}\ndata: null\n\n", page.next);
    }
    for (id, shown) in page.events.into_iter().filter_map(|(id, event)| Some((id, show(event)?))) {
        text += &format!("id: {id}\ndata: {}\n\n", json::encode(&shown)?);
    }
    Ok((text + &place(page.next), page.next))
}

/// A browser notes an id without data and reports no event. It also keeps a quiet connection open.
fn place(id: EventId) -> String {
    format!("id: {id}\n\n")
}
