//! JSON bodies and queries, with errors that name the field.

use axum::body::Body;
use axum::extract::{FromRequest, Query, Request};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::Response;
use bytes::Bytes;
use mobula_http::HttpError;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Errors quote the input, which can be large.
const MESSAGE_CHARS_MAX: usize = 500;

pub(super) async fn body(request: Request) -> Result<Bytes, HttpError> {
    if request.headers().get(header::CONTENT_ENCODING).is_some_and(|coding| coding != "identity") {
        let message = "compressed requests are not supported; send the body as it is";
        return Err(HttpError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
    }
    raw_body(request).await
}

pub(super) async fn raw_body(request: Request) -> Result<Bytes, HttpError> {
    Bytes::from_request(request, &()).await.map_err(|error| HttpError::of_body(&error))
}

pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, HttpError> {
    let body = body.trim_prefix("\u{feff}".as_bytes());
    if body.trim_ascii().is_empty() {
        let empty = |_| HttpError::new(StatusCode::BAD_REQUEST, "the body is empty; send JSON");
        return serde_json::from_str("null").map_err(empty);
    }
    // Clients send an empty object to a route without arguments.
    let is_nothing =
        size_of::<T>() == 0 && body.iter().filter(|byte| !byte.is_ascii_whitespace()).eq(b"{}");
    if is_nothing && let Ok(nothing) = serde_json::from_str("null") {
        return Ok(nothing);
    }
    serde_json::from_slice(body).map_err(|error| {
        // Tracking the path takes time, so it is only done to explain a failure.
        let mut reader = serde_json::Deserializer::from_slice(body);
        let tracked = serde_path_to_error::deserialize::<_, T>(&mut reader).err();
        explain(&error, &tracked.map_or_default(|error| error.path().to_string()))
    })
}

pub(super) fn query<In: DeserializeOwned>(uri: &Uri) -> Result<In, HttpError> {
    let query = Query::try_from_uri(uri).map(|Query(input)| input);
    query.map_err(|error| HttpError::new(StatusCode::UNPROCESSABLE_ENTITY, error.body_text()))
}

pub(super) fn encode(value: &impl Serialize) -> Result<String, HttpError> {
    serde_json::to_string(value).map_err(|error| {
        let message = format!("the answer cannot be written as JSON: {error}");
        HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    })
}

pub(crate) fn json_text(text: impl Into<Body>) -> Response {
    let mut response = Response::new(text.into());
    let json = const { HeaderValue::from_static("application/json") };
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    response
}

fn explain(error: &serde_json::Error, path: &str) -> HttpError {
    let text: String = error.to_string().chars().take(MESSAGE_CHARS_MAX).collect();
    if !error.is_data() {
        return HttpError::new(StatusCode::BAD_REQUEST, format!("the body is not JSON: {text}"));
    }
    // The path of a missing field ends at the object that lacks it.
    let missing = text.strip_prefix("missing field `").and_then(|rest| rest.split('`').next());
    match format!("{path}.{}", missing.unwrap_or_default()).trim_matches('.') {
        "" => HttpError::new(StatusCode::UNPROCESSABLE_ENTITY, text),
        field => invalid(field, &text),
    }
}

pub(super) fn invalid(field: &str, reason: &str) -> HttpError {
    HttpError::new(StatusCode::UNPROCESSABLE_ENTITY, format!("{field}: {reason}")).field(field)
}
