//! Reads the state of a stream over HTTP.

use mobula_serve::HttpError;
use mobula_serve::axum::Router;
use mobula_serve::axum::extract::{Path, State};
use mobula_serve::axum::http::{StatusCode, Uri, header};
use mobula_serve::axum::response::IntoResponse;
use mobula_serve::axum::routing::get;
use percent_encoding::percent_decode_str;

use super::StreamRef;
use crate::define::compound_key;
use crate::error::StreamError;
use crate::graph::check_name;
use crate::protocol::CURRENT_WINDOW;
use crate::steps::Form;
use crate::time::{age, millis};

impl StreamRef {
    /// Returns the route `GET /STREAM/KIND/KEY` for `Http::merge`. It answers with the actor's
    /// [view](crate::StreamActor::view) as JSON, and with its event time in the header `Event-Time`.
    /// `State-Age` says by how many milliseconds that is behind the clock. With `?window=now`, it answers like
    /// [`read_window`](Self::read_window).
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
    uri: Uri,
) -> Result<impl IntoResponse, HttpError> {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let asked = match parameters.find_map(|it| it.strip_prefix("window=")) {
        None => kind.clone(),
        Some("now") => format!("{kind}{CURRENT_WINDOW}"),
        Some(_) => return Err(HttpError::new(StatusCode::BAD_REQUEST, "`window` must be `now`")),
    };
    let mut found = stream.find(&asked, &key, Form::View).await;
    if let (Ok(None), Some(compound)) =
        (&found, compound_key_in(uri.path()).filter(|it| *it != key))
    {
        found = stream.find(&asked, &compound, Form::View).await;
    }
    match found {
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

/// Reads the rest of a path as a compound key, each of whose parts is percent-encoded once.
fn compound_key_in(path: &str) -> Option<String> {
    let parts = path.split('/').skip(3).map(|part| percent_decode_str(part).decode_utf8().ok());
    parts.collect::<Option<Vec<_>>>().map(compound_key)
}
