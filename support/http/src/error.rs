//! Errors for the program that listens, and for its clients.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use http_body_util::LengthLimitError;

use crate::budget::BudgetSpent;
use crate::timeouts::BodyTimeout;

/// Why a listener could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ListenError {
    /// The address is malformed, in use, or not one of this host.
    #[error("cannot listen on `{address}`: {error}; use a free PORT, or HOST:PORT of this host")]
    Address {
        /// The address as it was given.
        address: String,
        /// The error of the operating system.
        error: io::Error,
    },
    /// A file with a certificate, a key or tokens is missing or malformed.
    #[error("cannot use {}: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The fixed token is empty, or has a character that a header cannot carry.
    #[error("the token is not usable: a token consists of ASCII without spaces")]
    Token,
    /// An origin for CORS is malformed.
    #[error("`{0}` is not an origin: write it like `https://app.example`, or `*` for all")]
    Origin(String),
    /// The process has a metrics recorder already.
    #[error("a metrics recorder is already installed: use it through `Metrics::rendered_by`")]
    Recorder,
    /// The handlers for SIGTERM and SIGINT could not be installed.
    #[error("cannot wait for signals: {0}")]
    Signal(io::Error),
    /// The node behind the listener cannot continue, for this reason.
    #[error("{0}")]
    Node(String),
    /// The address of a trusted proxy is malformed.
    #[error("`{0}` is not the address of a proxy: write it like `10.0.0.7` or `10.0.0.0/8`")]
    Proxy(String),
}

impl ListenError {
    pub(crate) fn file(path: &Path, reason: impl ToString) -> Self {
        Self::File { path: path.to_owned(), reason: reason.to_string() }
    }
}

/// An error response: `{"error": {"message": …, "type": …, "param": …}}`, the form that OpenAI's
/// clients display.
///
/// Every 5xx except 503 has the header `x-should-retry: false`, since those clients would otherwise
/// repeat a request that may have run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct HttpError {
    status: StatusCode,
    message: String,
    field: Option<String>,
    retry_after: Option<Duration>,
}

impl HttpError {
    /// Creates an error with a message for the client.
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), field: None, retry_after: None }
    }

    /// Describes why the body of a request could not be read: 413, 408, 503 or 400.
    pub fn of_body(error: &(dyn Error + 'static)) -> Self {
        let causes = || std::iter::successors(Some(error), |&error| error.source());
        // The extractors of axum box it once more.
        if causes().any(|it| it.is::<LengthLimitError>() || it.is::<Box<LengthLimitError>>()) {
            Self::new(StatusCode::PAYLOAD_TOO_LARGE, "the body exceeds the server's limit")
        } else if causes().any(|cause| cause.is::<BodyTimeout>()) {
            Self::new(StatusCode::REQUEST_TIMEOUT, BodyTimeout.to_string())
        } else if causes().any(|cause| cause.is::<BudgetSpent>()) {
            Self::overloaded(BudgetSpent.to_string())
        } else {
            let cause = causes().last().unwrap_or(error);
            Self::new(StatusCode::BAD_REQUEST, format!("cannot read the body: {cause}"))
        }
    }

    /// Names the field or header of the request that is wrong.
    #[must_use]
    pub fn field(self, field: impl Into<String>) -> Self {
        Self { field: Some(field.into()), ..self }
    }

    /// Adds the headers `Retry-After` (seconds) and `Retry-After-Ms`, both rounded up.
    #[must_use]
    pub fn retry_after(self, wait: Duration) -> Self {
        Self { retry_after: Some(wait), ..self }
    }

    /// Returns the status of the response.
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns the body of the response, on one line.
    pub fn to_json(&self) -> String {
        let kind = self.status.canonical_reason().unwrap_or("error");
        let kind = kind.to_lowercase().replace(' ', "_");
        serde_json::json!({"error": {"message": self.message, "type": kind, "param": self.field}})
            .to_string()
    }

    pub(crate) fn overloaded(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message).retry_after(Duration::from_secs(1))
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let mut response = (self.status, self.to_json()).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if self.status.is_server_error() && self.status != StatusCode::SERVICE_UNAVAILABLE {
            headers.insert("x-should-retry", HeaderValue::from_static("false"));
        }
        if let Some(wait) = self.retry_after {
            let wait_ms = u64::try_from(wait.as_micros().div_ceil(1000)).unwrap_or(u64::MAX).max(1);
            headers.insert(header::RETRY_AFTER, wait_ms.div_ceil(1000).into());
            headers.insert("retry-after-ms", wait_ms.into());
        }
        response
    }
}
