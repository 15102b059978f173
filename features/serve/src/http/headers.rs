//! The headers that set the options of a request.

use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use mobula_http::HttpError;

use crate::balance::options::RequestOptions;

impl<S: Sync> FromRequestParts<S> for RequestOptions {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, HttpError> {
        Self::from_headers(&parts.headers)
    }
}

impl RequestOptions {
    pub(super) fn from_headers(headers: &HeaderMap) -> Result<Self, HttpError> {
        headers.iter().try_fold(Self::default(), |options, (name, value)| {
            let text = || String::from_utf8_lossy(value.as_bytes());
            let within = |seconds: Option<f64>, example| match seconds.and_then(duration) {
                Some(timeout) => Ok(options.timeout(timeout)),
                None => {
                    let message = format!("{name}: expected a time above zero, such as {example}");
                    Err(HttpError::new(StatusCode::BAD_REQUEST, message).field(name.as_str()))
                }
            };
            match name.as_str() {
                "request-timeout" | "x-request-timeout-seconds" => {
                    within(text().parse().ok(), "2.5 (seconds)")
                }
                "grpc-timeout" => within(grpc_seconds(&text()), "2500m"),
                "x-affinity-key" if !value.is_empty() => Ok(options.affinity(text())),
                "x-canary-key" => Ok(options.canary_key(text())),
                _ => Ok(options),
            }
        })
    }
}

fn duration(seconds: f64) -> Option<Duration> {
    (seconds > 0.0).then(|| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
}

fn grpc_seconds(text: &str) -> Option<f64> {
    let units = [('H', 3600.0), ('M', 60.0), ('S', 1.0), ('m', 1e-3), ('u', 1e-6), ('n', 1e-9)];
    units.into_iter().find_map(|(unit, seconds)| {
        Some(f64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) * seconds)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(headers: &[(&str, &str)]) -> Option<RequestOptions> {
        let parse = |(name, value): &(&str, &str)| {
            (name.parse().unwrap(), value.as_bytes().try_into().unwrap())
        };
        RequestOptions::from_headers(&headers.iter().map(parse).collect()).ok()
    }

    #[test]
    fn the_shortest_timeout_counts() {
        let expected = Some(RequestOptions::default().timeout(Duration::from_millis(2500)));
        assert_eq!(options(&[("Request-Timeout", "2.5"), ("grpc-timeout", "1M")]), expected);
        assert_eq!(options(&[("Request-Timeout", "1e99"), ("grpc-timeout", "2500m")]), expected);
    }

    #[test]
    fn malformed_timeouts_are_refused() {
        for value in ["", "0", "-1", "NaN", "5s", "é"] {
            assert_eq!(options(&[("request-timeout", value)]), None, "{value}");
            assert_eq!(options(&[("grpc-timeout", value)]), None, "{value}");
        }
    }
}
