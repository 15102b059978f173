//! The kinds of routes.

use std::sync::Arc;

use axum::extract::{Query, Request};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use axum::routing::{get, post};
use futures::StreamExt;
use mobula_actors::{Protocol, Reply, StreamSender, Wire};
use mobula_http::HttpError;
use serde::de::DeserializeOwned;

use crate::balance::dispatch::RequestOptions;
use crate::http::openapi::Operation;
use crate::http::schema::schema_of;
use crate::http::upload::Upload;
use crate::http::{Http, events, json};
use crate::service::Service;

impl Http {
    /// Adds `POST path` with JSON in and out. An empty body counts as `null`.
    pub fn post<M: Protocol, In: DeserializeOwned + Send + 'static, Out: Wire>(
        self,
        path: &str,
        service: &Service<M>,
        message: impl Fn(In, Reply<Out>) -> M + Send + Sync + 'static,
    ) -> Self {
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
        let route = Arc::new((service.balancer.clone(), message));
        let handler = move |options: RequestOptions, uri: Uri| async move {
            let input = repeatable(move || query(&uri))?;
            respond(route.0.call(options.idempotent(), input, &route.1).await?)
        };
        let operation = Operation::query(&schema_of::<In>()).answers(schema_of::<Out>());
        self.route(path, service, operation, get(handler))
    }

    /// Adds `POST path` with JSON in, and one server-sent event with JSON for each item.
    ///
    /// The response begins with the first item, so an earlier failure has a status. A later one is
    /// sent as an event of the type `error`.
    pub fn events<M: Protocol, In: DeserializeOwned + Send + 'static, Item: Wire>(
        self,
        path: &str,
        service: &Service<M>,
        message: impl Fn(In, StreamSender<Item>) -> M + Send + Sync + 'static,
    ) -> Self {
        let route = Arc::new((service.balancer.clone(), message));
        let handler = move |options: RequestOptions, request: Request| async move {
            let body = json::body(request).await?;
            let input = repeatable(move || json::parse(&body))?;
            let items = route.0.stream(options, input, &route.1).await?;
            events::respond(items.map(|item| json::encode(&item?)).boxed()).await
        };
        let operation = Operation::json(schema_of::<In>()).streams(schema_of::<Item>());
        self.route(path, service, operation, post(handler))
    }

    /// Adds `POST path` for a raw body or a multipart form. It answers like
    /// [`try_post`](Self::try_post).
    pub fn upload<M: Protocol, Out: Wire, E: Into<HttpError> + Send + 'static>(
        self,
        path: &str,
        service: &Service<M>,
        message: impl Fn(Upload, Reply<Result<Out, E>>) -> M + Send + Sync + 'static,
    ) -> Self {
        let route = Arc::new((service.balancer.clone(), message));
        let handler = move |options: RequestOptions, upload: Upload| async move {
            let input = move || Some(upload.clone());
            let output = |answer: Result<Out, E>| respond(answer.map_err(E::into)?);
            route.0.try_call(options, input, &route.1, output).await
        };
        self.route(path, service, Operation::upload().answers(schema_of::<Out>()), post(handler))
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
        let route = Arc::new((service.balancer.clone(), message));
        let handler = move |request: Request| async move {
            let options = RequestOptions::from_headers(request.headers())?;
            let body = json::body(request).await?;
            let input = repeatable(move || json::parse(&body))?;
            route.0.try_call(options, input, &route.1, |answer| respond(output(answer)?)).await
        };
        let operation = Operation::json(schema_of::<In>()).answers(schema_of::<Out>());
        self.route(path, service, operation, post(handler))
    }
}

/// Parses an input now, and again for each retry, so that its type need not be `Clone`.
fn repeatable<In>(
    parse: impl Fn() -> Result<In, HttpError>,
) -> Result<impl FnMut() -> Option<In>, HttpError> {
    let mut first = Some(parse()?);
    Ok(move || first.take().or_else(|| parse().ok()))
}

pub(super) fn query<In: DeserializeOwned>(uri: &Uri) -> Result<In, HttpError> {
    let query = Query::try_from_uri(uri).map(|Query(input)| input);
    query.map_err(|error| HttpError::new(StatusCode::UNPROCESSABLE_ENTITY, error.body_text()))
}

pub(super) fn respond(answer: impl Wire) -> Result<Response, HttpError> {
    json::encode(&answer).map(json::json_text)
}
