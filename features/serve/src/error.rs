//! The errors of managing a service, of calling it, and of its handlers.

use std::time::Duration;

use axum::http::StatusCode;
use mobula_actors::{CallError, Fault, Lost, NameError, StreamError, Why};
use mobula_http::HttpError;
use serde::{Deserialize, Serialize};

use crate::limits::FAILED_STARTS_MAX;

/// Why a service could not be started, found or changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ServiceError {
    /// A setting is out of range.
    #[error("{0}")]
    Setting(String),
    /// The name is taken or invalid, or no such service runs.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The new version was given up, with this last error. An earlier version stays.
    #[error("gave up after {FAILED_STARTS_MAX} failed starts: {0}")]
    Start(String),
    /// There is no canary to promote.
    #[error("the service has no canary; start one with `canary`")]
    NoCanary,
    /// The handle came from [`Service::find`](crate::Service::find), or belongs to a
    /// [standby](crate::ServiceBuilder::on_cluster).
    #[error("only the node that controls a service can change it, with the handle from `start`")]
    NotOwner,
    /// The service or its node has stopped.
    #[error("the service has stopped")]
    Stopped,
    /// The service [waits for a majority](crate::ServiceBuilder::on_partition), and has none.
    #[error("this node reaches no majority of the cluster; try again when more nodes answer")]
    Minority,
}

/// Why a request to a service failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The request has not run: the queue is full, or longer than its deadline allows.
    #[error("no replica is free in time; the request has not run, so try again")]
    Overloaded {
        /// The expected time until the requests that wait now have been taken.
        retry_after: Duration,
    },
    /// The request has not run, and no other replica would take it.
    #[error("the request has not run: {0}")]
    Rejected(Why),
    /// The request may have run.
    #[error("the request may have run: {0}")]
    Unknown(Lost),
    /// The replica ended its stream with a fault.
    #[error("the stream failed: {0}")]
    Failed(Fault),
}

/// An error that a handler answers with; see [`Http::try_post`](crate::Http::try_post).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    status: u16,
    message: String,
    field: Option<String>,
}

impl RequestError {
    /// Whether the request has not run, and another replica may well take it.
    pub(crate) fn is_unavailable(&self) -> bool {
        let Self::Rejected(why) = self else { return false };
        !matches!(why, Why::TooLarge { .. } | Why::Incompatible(_) | Why::Denied(_) | Why::Expired)
    }
}

impl Failure {
    /// Creates a failure with an HTTP status. One outside of 400 to 599 is sent as 500.
    pub fn new(status: u16, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), field: None }
    }

    /// Creates a 422 for a field of the request.
    pub fn invalid(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self { field: Some(field.into()), ..Self::new(422, message) }
    }

    /// Converts the failure for `StreamSender::fail`, so that the client of a stream gets its
    /// status instead of 500. The text of the fault is the failure as JSON.
    pub fn into_fault(self) -> Fault {
        Fault::new(serde_json::to_string(&self).unwrap_or(self.message))
    }
}

/// For a handler whose own request to another service has failed. The status is never 503, which
/// would tell the client that nothing has run.
impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        let status = match error {
            RequestError::Rejected(Why::Expired) | RequestError::Unknown(Lost::Deadline) => 504,
            _ => 502,
        };
        Self::new(status, format!("a request to another service failed ({error})"))
    }
}

impl From<Failure> for HttpError {
    fn from(Failure { status, message, field }: Failure) -> Self {
        let status = StatusCode::from_u16(status).ok().filter(|_| (400..600).contains(&status));
        let error = Self::new(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), message);
        match field {
            Some(field) => error.field(field),
            None => error,
        }
    }
}

impl From<RequestError> for HttpError {
    fn from(error: RequestError) -> Self {
        let with = |status| Self::new(status, error.to_string());
        match error {
            RequestError::Failed(ref fault) => serde_json::from_str::<Failure>(&fault.to_string())
                .map_or_else(|_| with(StatusCode::INTERNAL_SERVER_ERROR), Self::from),
            RequestError::Overloaded { retry_after } => {
                with(StatusCode::SERVICE_UNAVAILABLE).retry_after(retry_after)
            }
            RequestError::Rejected(Why::TooLarge { .. }) => with(StatusCode::PAYLOAD_TOO_LARGE),
            RequestError::Rejected(ref why @ (Why::Incompatible(_) | Why::Denied(_)))
                if !why.is_denied_for_now() =>
            {
                with(StatusCode::INTERNAL_SERVER_ERROR)
            }
            RequestError::Rejected(_) => {
                with(StatusCode::SERVICE_UNAVAILABLE).retry_after(Duration::from_secs(1))
            }
            RequestError::Unknown(Lost::Deadline) => with(StatusCode::GATEWAY_TIMEOUT),
            RequestError::Unknown(_) => with(StatusCode::BAD_GATEWAY),
        }
    }
}

impl From<CallError> for RequestError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Rejected(why) => Self::Rejected(why),
            CallError::Unknown(lost) => Self::Unknown(lost),
            _ => Self::Unknown(Lost::Dropped),
        }
    }
}

impl From<StreamError> for RequestError {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::Failed(fault) => Self::Failed(fault),
            StreamError::Lost(error) => error.into(),
            _ => Self::Unknown(Lost::Dropped),
        }
    }
}
