//! The routes that entities and keyed actors share: each request becomes a call.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use axum::http::StatusCode;
use axum::routing::MethodFilter;
use mobula_actors::{Protocol, Reply, Wire};
use mobula_http::HttpError;
use mobula_keyed::CallOnceError;
use serde::de::DeserializeOwned;

use super::Prefix;
use super::request::{IDEMPOTENCY_KEY, KeyRequest};
use crate::error::RequestError;
use crate::http::json;
use crate::http::openapi::Operation;
use crate::http::routes::{respond, warn_if_result};
use crate::http::schema::schema_of;

/// The routes of one type of entity or keyed actor. Their paths are added to the one with the key, and may
/// be empty. Each takes the constructor of a message variant, or a closure that makes the message.
///
/// # Panics
/// Adding a route panics if its path is in use, has a parameter, or begins with anything but `/`.
#[must_use = "return it to add its routes"]
pub struct MessageRoutes<T> {
    pub(super) prefix: Prefix,
    target: PhantomData<fn() -> T>,
}

/// What the requests are sent to.
pub trait Target: 'static {
    /// Its messages.
    type Msg: Protocol;

    /// Makes a call, which may be repeated if it `only_reads`.
    fn call<T: Wire>(
        request: KeyRequest,
        only_reads: bool,
        message: impl FnOnce(Reply<T>) -> Self::Msg + Send,
    ) -> impl Future<Output = Result<T, HttpError>> + Send;
}

impl<T: Target> MessageRoutes<T> {
    /// Adds `POST path` with JSON in and out. An empty body counts as `null`.
    ///
    /// Each answer has the status 200, so this logs a warning if `Out` is a `Result`.
    #[track_caller]
    pub fn post<In: DeserializeOwned + Send + 'static, Out: Wire>(
        self,
        path: &str,
        message: impl Fn(In, Reply<Out>) -> T::Msg + Send + Sync + 'static,
    ) -> Self {
        warn_if_result::<Out>("post", &[&self.prefix.path, path].concat());
        self.add(MethodFilter::POST, path, message, Ok)
    }

    /// Like [`post`](Self::post), for an answer whose `Err`, such as a [`Failure`](crate::Failure), becomes
    /// an error response.
    #[track_caller]
    pub fn try_post<In: DeserializeOwned + Send + 'static, Out: Wire, E: Into<HttpError> + Wire>(
        self,
        path: &str,
        message: impl Fn(In, Reply<Result<Out, E>>) -> T::Msg + Send + Sync + 'static,
    ) -> Self {
        self.add(MethodFilter::POST, path, message, |answer| answer.map_err(E::into))
    }

    /// Adds `GET path`, which reads a struct or `()` from the query and answers with JSON. The message must
    /// change nothing, since it may be repeated.
    #[track_caller]
    pub fn get<In: DeserializeOwned + Send + 'static, Out: Wire>(
        self,
        path: &str,
        message: impl Fn(In, Reply<Out>) -> T::Msg + Send + Sync + 'static,
    ) -> Self {
        warn_if_result::<Out>("get", &[&self.prefix.path, path].concat());
        self.add(MethodFilter::GET, path, message, Ok)
    }

    /// Like [`get`](Self::get), with an answer as for [`try_post`](Self::try_post).
    #[track_caller]
    pub fn try_get<In: DeserializeOwned + Send + 'static, Out: Wire, E: Into<HttpError> + Wire>(
        self,
        path: &str,
        message: impl Fn(In, Reply<Result<Out, E>>) -> T::Msg + Send + Sync + 'static,
    ) -> Self {
        self.add(MethodFilter::GET, path, message, |answer| answer.map_err(E::into))
    }

    pub(super) fn new(prefix: Prefix) -> Self {
        Self { prefix, target: PhantomData }
    }

    #[track_caller]
    fn add<In: DeserializeOwned + Send + 'static, Answer: Wire, Out: Wire>(
        self,
        method: MethodFilter,
        path: &str,
        message: impl Fn(In, Reply<Answer>) -> T::Msg + Send + Sync + 'static,
        output: fn(Answer) -> Result<Out, HttpError>,
    ) -> Self {
        let (only_reads, input) = (method == MethodFilter::GET, schema_of::<In>());
        let operation = if only_reads {
            Operation::query(&input)
        } else {
            Operation::json(input).parameter("header", IDEMPOTENCY_KEY)
        };
        let (operation, message) = (operation.answers(schema_of::<Out>()), Arc::new(message));
        Self::new(self.prefix.route(method, path, operation, move |request| {
            let message = message.clone();
            Box::pin(async move {
                let input = if only_reads {
                    json::query(&request.uri)
                } else {
                    json::parse(&request.body)
                }?;
                let answer = T::call(request, only_reads, move |reply| message(input, reply));
                respond(output(answer.await?)?)
            })
        }))
    }
}

impl<T> fmt::Debug for MessageRoutes<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MessageRoutes").field(&self.prefix.path).finish()
    }
}

pub(super) fn response_for(error: CallOnceError) -> HttpError {
    let with = |status| HttpError::new(status, error.to_string());
    match error {
        CallOnceError::Call(error) => RequestError::from(error).into(),
        CallOnceError::KeyReused => with(StatusCode::UNPROCESSABLE_ENTITY).field(IDEMPOTENCY_KEY),
        CallOnceError::Invalid(_) => with(StatusCode::UNPROCESSABLE_ENTITY),
        _ => with(StatusCode::INTERNAL_SERVER_ERROR),
    }
}
