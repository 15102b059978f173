//! Reads the state of a stream over HTTP.

use mobula_serve::HttpError;
use mobula_serve::axum::Router;
use mobula_serve::axum::extract::{Path, State};
use mobula_serve::axum::http::{StatusCode, header};
use mobula_serve::axum::response::IntoResponse;
use mobula_serve::axum::routing::get;

use super::StreamRef;
use crate::error::StreamError;
use crate::graph::check_name;
use crate::steps::Form;
use crate::time::{age, millis};

impl StreamRef {
    /// Returns the route `GET /STREAM/KIND/KEY` for `Http::merge`. It answers with the actor's
    /// [view](crate::StreamActor::view) as JSON, and with its event time in the header `Event-Time`.
    /// `State-Age` says by how many milliseconds that is behind the clock.
    ///
    /// An unknown kind or key gets 404. A stream that does not answer, or is stuck without a checkpoint, gives 503.
    ///
    /// # Panics
    /// Panics if no stream can have the name of this handle.
    #[track_caller]
    pub fn routes(&self) -> Router {
        if let Err(why) = check_name("stream", &self.name) {
            panic!("{why}");
        }
        Router::new()
            .route(&format!("/{}/{{kind}}/{{*key}}", self.name), get(view))
            .with_state(self.clone())
    }
}

async fn view(
    State(stream): State<StreamRef>,
    Path((kind, key)): Path<(String, String)>,
) -> Result<impl IntoResponse, HttpError> {
    match stream.find(&kind, &key, Form::View).await {
        Ok(Some((time, json))) => Ok((
            [(header::CONTENT_TYPE, "application/json")],
            [("event-time", time), ("state-age", millis(age(time)))],
            json,
        )),
        Ok(None) => {
            Err(HttpError::new(StatusCode::NOT_FOUND, format!("there is no {kind} {key:?}")))
        }
        Err(StreamError::Invalid(why)) => Err(HttpError::new(StatusCode::NOT_FOUND, why)),
        Err(error) => Err(HttpError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}
