//! A request to a key, as all its routes read it.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequestParts, Path, Request};
use axum::http::{HeaderMap, StatusCode, Uri};
use bytes::Bytes;
use mobula_actors::Why;
use mobula_http::{HttpError, refuse_foreign_link};
use mobula_keyed::IdempotencyKey;
use mobula_node::keys::check_key;
use mobula_node::{Node, WeakNode};

use crate::balance::options::RequestOptions;
use crate::error::RequestError;
use crate::http::json;
use crate::limits::KEY_TIMEOUT;

pub(super) const IDEMPOTENCY_KEY: &str = "Idempotency-Key";

/// A request to a key.
#[derive(Debug)]
pub struct KeyRequest {
    pub(super) node: Node,
    pub(super) key: String,
    pub(super) timeout: Duration,
    pub(super) uri: Uri,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// The part of the path that follows the key.
    route: Arc<str>,
}

impl KeyRequest {
    pub(super) async fn read(
        node: &WeakNode,
        route: Arc<str>,
        request: Request,
    ) -> Result<Self, HttpError> {
        refuse_foreign_link(request.extensions())?;
        let (mut parts, body) = request.into_parts();
        let invalid = |why| HttpError::new(StatusCode::BAD_REQUEST, why);
        // An outer router may have parameters of its own, which come first.
        let path = Path::<Vec<String>>::from_request_parts(&mut parts, &()).await;
        let key = path.map_err(|error| invalid(error.body_text()))?.0.pop().unwrap_or_default();
        if key.is_empty() {
            return Err(HttpError::new(StatusCode::NOT_FOUND, "the key in the path is empty"));
        }
        check_key(&key).map_err(invalid)?;
        let timeout = RequestOptions::from_headers(&parts.headers)?.timeout;
        let timeout = timeout.map_or(KEY_TIMEOUT, |timeout| timeout.min(KEY_TIMEOUT));
        let (uri, headers) = (parts.uri.clone(), parts.headers.clone());
        let body = json::body(Request::from_parts(parts, body)).await?;
        let node = node.upgrade().ok_or(RequestError::Rejected(Why::Stopped))?;
        Ok(Self { node, key, timeout, uri, headers, body, route })
    }

    /// Returns the idempotency key, for which a repeat must have the same route and body.
    pub(super) fn idempotency_key(&self) -> Result<Option<IdempotencyKey>, HttpError> {
        let mut values = self.headers.get_all(IDEMPOTENCY_KEY).into_iter();
        let Some(first) = values.next() else { return Ok(None) };
        let key = str::from_utf8(first.as_bytes()).ok();
        let key = key.filter(|key| {
            !key.is_empty() && check_key(key).is_ok() && values.all(|it| it == first)
        });
        let invalid = "expected one key of 1 to 255 bytes in UTF-8";
        let key = key.ok_or_else(|| bad_header(IDEMPOTENCY_KEY, invalid))?;
        let content = [self.route.as_bytes(), &[0], &self.body].concat();
        Ok(Some(IdempotencyKey::from(key).for_content(content)))
    }
}

pub(super) fn bad_header(name: &str, why: &str) -> HttpError {
    HttpError::new(StatusCode::BAD_REQUEST, format!("{name}: {why}")).field(name)
}
