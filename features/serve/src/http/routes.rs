//! The kinds of routes.

use std::any::type_name;
use std::sync::Arc;

use axum::extract::{FromRequest, Request};
use axum::response::Response;
use futures::{StreamExt, TryFutureExt};
use mobula_actors::{Protocol, Reply, StreamSender, Wire};
use mobula_http::{HttpError, refuse_foreign_link};
use serde::de::DeserializeOwned;

use crate::balance::options::RequestOptions;
use crate::http::openapi::Operation;
use crate::http::route::Route;
use crate::http::schema::schema_of;
use crate::http::upload::Upload;
use crate::http::{Http, events, json};
use crate::service::Service;

impl Http {
    /// Adds `POST path` with JSON in and out. An empty body counts as `null`.
    ///
    /// Each answer has the status 200, so this logs a warning if `Out` is a `Result`.
    pub fn post<M: Protocol, In: DeserializeOwned + Send + 'static, Out: Wire>(
        self,
        path: &str,
        service: &Service<M>,
        message: impl Fn(In, Reply<Out>) -> M + Send + Sync + 'static,
    ) -> Self {
        warn_if_result::<Out>("post", path);
        self.post_json(path, service, message, Ok)
    }

    /// Like [`post`](Self::post), for an answer whose `Err`, such as a
    /// [`Failure`](crate::Failure), becomes an error response.
    pub fn try_post<M: Protocol, In, Out: Wire, E>(
        self,
        path: &str,
        service: &Service<M>,
        message: impl Fn(In, Reply<Result<Out, E>>) -> M + Send + Sync + 'static,
    ) -> Self
    where
        In: DeserializeOwned + Send + 'static,
        E: Into<HttpError> + Send + 'static,
    {
        self.post_json(path, service, message, |answer| answer.map_err(E::into))
    }

    /// Adds `GET path`, which reads a struct or `()` from the query and answers with JSON. Such
    /// requests count as [idempotent](RequestOptions::idempotent).
    pub fn get<M: Protocol, In: DeserializeOwned + Send + 'static, Out: Wire>(
        self,
        path: &str,
        service: &Service<M>,
        message: impl Fn(In, Reply<Out>) -> M + Send + Sync + 'static,
    ) -> Self {
        warn_if_result::<Out>("get", path);
        self.get_json(path, service, message, Ok)
    }

    /// Like [`get`](Self::get), with an answer as for [`try_post`](Self::try_post).
    pub fn try_get<M: Protocol, In, Out: Wire, E>(
        self,
        path: &str,
        service: &Service<M>,
        message: impl Fn(In, Reply<Result<Out, E>>) -> M + Send + Sync + 'static,
    ) -> Self
    where
        In: DeserializeOwned + Send + 'static,
        E: Into<HttpError> + Send + 'static,
    {
        self.get_json(path, service, message, |answer| answer.map_err(E::into))
    }

    /// Adds `POST path` with JSON in, and one server-sent event with JSON for each item.
    ///
    /// The response begins with the first item, or after 5 s, so an earlier failure has a status. A later
    /// one is sent as an event of the type `error`. While no item comes, comments keep the stream open.
    pub fn events<M: Protocol, In: DeserializeOwned + Send + 'static, Item: Wire>(
        self,
        path: &str,
        service: &Service<M>,
        message: impl Fn(In, StreamSender<Item>) -> M + Send + Sync + 'static,
    ) -> Self {
        let handler = |route: Arc<Route<M, _>>, options, request| async move {
            let body = json::body(request).await?;
            let (input, relay) = (repeatable(move || json::parse(&body))?, route.relay());
            let items = async move {
                route.balancer.stream::<In, Item>(options, input, &route.state).await
            };
            let events = items.try_flatten_stream().map(|item| json::encode(&item?));
            events::respond(relay, events.boxed()).await
        };
        let operation = Operation::json(schema_of::<In>()).streams(schema_of::<Item>());
        self.route(path, service, operation, message, handler)
    }

    /// Adds `POST path` for a raw body or a multipart form. It answers like
    /// [`try_post`](Self::try_post).
    pub fn upload<M: Protocol, Out: Wire, E: Into<HttpError> + Send + 'static>(
        self,
        path: &str,
        service: &Service<M>,
        message: impl Fn(Upload, Reply<Result<Out, E>>) -> M + Send + Sync + 'static,
    ) -> Self {
        let handler = |route: Arc<Route<M, _>>, options, request| async move {
            let upload = Upload::from_request(request, &()).await?;
            let input = move || Some(upload.clone());
            let output = |answer: Result<Out, E>| respond(answer.map_err(E::into)?);
            route.balancer.try_call(options, input, &route.state, output).await
        };
        self.route(path, service, Operation::upload().answers(schema_of::<Out>()), message, handler)
    }

    fn get_json<
        M: Protocol,
        In: DeserializeOwned + Send + 'static,
        T: Send + 'static,
        Out: Wire,
    >(
        self,
        path: &str,
        service: &Service<M>,
        message: impl Fn(In, Reply<T>) -> M + Send + Sync + 'static,
        output: fn(T) -> Result<Out, HttpError>,
    ) -> Self {
        let handler = move |route: Arc<Route<M, _>>, options, request: Request| async move {
            refuse_foreign_link(request.extensions())?;
            let uri = request.into_parts().0.uri;
            let input = repeatable(move || json::query(&uri))?;
            let output = |answer| respond(output(answer)?);
            route.balancer.try_call::<In, T, _>(options, input, &route.state, output).await
        };
        let operation = Operation::query(&schema_of::<In>()).answers(schema_of::<Out>());
        self.route(path, &service.idempotent(), operation, message, handler)
    }

    fn post_json<
        M: Protocol,
        In: DeserializeOwned + Send + 'static,
        T: Send + 'static,
        Out: Wire,
    >(
        self,
        path: &str,
        service: &Service<M>,
        message: impl Fn(In, Reply<T>) -> M + Send + Sync + 'static,
        output: fn(T) -> Result<Out, HttpError>,
    ) -> Self {
        let handler = move |route: Arc<Route<M, _>>, options: RequestOptions, request| async move {
            let body = json::body(request).await?;
            let input = repeatable(move || json::parse(&body))?;
            let output = |answer| respond(output(answer)?);
            route.balancer.try_call::<In, T, _>(options, input, &route.state, output).await
        };
        let operation = Operation::json(schema_of::<In>()).answers(schema_of::<Out>());
        self.route(path, service, operation, message, handler)
    }
}

/// Parses an input now, and again for each retry, so that its type need not be `Clone`.
fn repeatable<In>(
    parse: impl Fn() -> Result<In, HttpError>,
) -> Result<impl FnMut() -> Option<In>, HttpError> {
    let mut first = Some(parse()?);
    Ok(move || first.take().or_else(|| parse().ok()))
}

/// Reports a route that would send an `Err` as a success. It stays, since its clients may expect that.
pub(super) fn warn_if_result<Out>(builder: &str, route: &str) {
    let without_parameters = |name: &'static str| name.split('<').next();
    if without_parameters(type_name::<Out>()) == without_parameters(type_name::<Result<(), ()>>()) {
        tracing::warn!(
            target: "mobula::serve", route,
            "`{builder}` sends the `Err` of this route with the status 200: return a `Failure`, and use `try_{builder}`"
        );
    }
}

pub(super) fn respond(answer: impl Wire) -> Result<Response, HttpError> {
    json::encode(&answer).map(json::json_text)
}
