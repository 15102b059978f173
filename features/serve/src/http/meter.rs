//! Counts the responses of one route by their status, and logs its failures.

use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use metrics::{Counter, counter};
use mobula_http::HttpError;
use parking_lot::{Mutex, RwLock};

/// A route logs at most one failure in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct RouteMeter {
    service: String,
    route: String,
    counters: RwLock<Vec<(StatusCode, Counter)>>,
    logged: Mutex<Option<Instant>>,
    idempotency_warning: Once,
}

/// The extension of a streamed response. It is counted at its end, since it can still fail.
#[derive(Clone, Copy)]
pub(crate) struct CountedLater;

impl RouteMeter {
    pub(crate) fn new(service: &str, route: &str) -> Arc<Self> {
        let (service, route) = (service.to_owned(), route.to_owned());
        let (counters, logged) = Default::default();
        Arc::new(Self { service, route, counters, logged, idempotency_warning: Once::new() })
    }

    /// `path` is for the log, if the name of the route does not tell it.
    pub(crate) fn counted(
        &self,
        result: Result<Response, HttpError>,
        path: Option<&str>,
    ) -> Response {
        match result {
            Ok(response) if response.extensions().get::<CountedLater>().is_some() => response,
            Ok(response) => {
                self.count(response.status());
                response
            }
            Err(error) => {
                self.count_error(&error, path);
                error.into_response()
            }
        }
    }

    pub(crate) fn count(&self, status: StatusCode) {
        if let Some((_, counter)) = self.counters.read().iter().find(|(of, _)| *of == status) {
            return counter.increment(1);
        }
        let labels = [
            ("service", self.service.to_string()),
            ("route", self.route.to_string()),
            ("status", status.as_str().to_owned()),
        ];
        let counter = counter!("mobula_serve_responses_total", &labels);
        counter.increment(1);
        self.counters.write().push((status, counter));
    }

    pub(crate) fn count_error(&self, error: &HttpError, path: Option<&str>) {
        let status = error.status();
        self.count(status);
        let is_limit =
            matches!(status, StatusCode::PAYLOAD_TOO_LARGE | StatusCode::REQUEST_TIMEOUT);
        if (status.is_server_error() || is_limit) && self.may_log() {
            let (Self { service, route, .. }, status) = (self, status.as_u16());
            tracing::warn!(target: "mobula::serve", service, route, path, status, %error, "a request failed");
        }
    }

    /// Says once that a client relies on an `Idempotency-Key` in vain.
    pub(crate) fn warn_of_idempotency_key(&self) {
        let Self { service, route, .. } = self;
        self.idempotency_warning.call_once(|| {
            tracing::warn!(
                target: "mobula::serve", service, route,
                "a request has an Idempotency-Key, but a service stores no answers, so a repeat runs again: \
                 use a keyed actor or an entity, or declare the route idempotent if that does no harm"
            );
        });
    }

    fn may_log(&self) -> bool {
        let mut logged = self.logged.lock();
        let may_log = logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if may_log {
            *logged = Some(Instant::now());
        }
        may_log
    }
}
