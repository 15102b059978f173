//! Uploads: raw bodies and multipart forms.

use axum::extract::multipart::MultipartError;
use axum::extract::{FromRequest, Multipart, Request};
use axum::http::{StatusCode, header};
use mobula_actors::Payload;
use mobula_http::HttpError;
use serde::{Deserialize, Serialize};

use crate::http::json;
use crate::limits::PARTS_MAX;

/// The body of an upload. It is also an axum extractor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// The fields of a multipart form in their order, or one part without a name for a raw body.
    pub parts: Vec<Part>,
}

/// A file or another field of an [`Upload`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The name of the form field.
    pub name: Option<String>,
    /// The file name as the client sent it. It is not safe to use as a path.
    pub file_name: Option<String>,
    /// The media type as the client sent it.
    pub content_type: Option<String>,
    /// The content.
    pub data: Payload,
}

impl Upload {
    /// Returns the first part with this name.
    pub fn part(&self, name: &str) -> Option<&Part> {
        self.parts.iter().find(|part| part.name.as_deref() == Some(name))
    }

    /// Returns the raw body, or the first file of a form.
    pub fn file(&self) -> Option<&Part> {
        self.parts.iter().find(|part| part.name.is_none() || part.file_name.is_some())
    }

    /// Reads the body, and adds the wanted parameters of the query as further fields.
    #[cfg(feature = "cli")]
    pub(crate) async fn with_query(
        request: Request,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Self, HttpError> {
        let fields: Vec<(String, String)> = json::query(request.uri())?;
        let mut upload = Self::from_request(request, &()).await?;
        let part = |(name, text): (_, String)| Part {
            name: Some(name),
            data: Payload(text.into()),
            ..Part::default()
        };
        upload.parts.extend(fields.into_iter().filter(|(name, _)| is_wanted(name)).map(part));
        Ok(upload)
    }
}

impl<S: Sync> FromRequest<S> for Upload {
    type Rejection = HttpError;

    async fn from_request(request: Request, _: &S) -> Result<Self, HttpError> {
        let content_type = request.headers().get(header::CONTENT_TYPE);
        let content_type = content_type.and_then(|value| value.to_str().ok()).map(str::to_owned);
        let is_form = |kind: &str| kind.to_ascii_lowercase().starts_with("multipart/form-data");
        if content_type.as_deref().is_some_and(is_form) {
            return Box::pin(read_form(request)).await;
        }
        let data = Payload(json::body(request).await?);
        Ok(Self { parts: vec![Part { content_type, data, ..Part::default() }] })
    }
}

async fn read_form(request: Request) -> Result<Upload, HttpError> {
    let form = Multipart::from_request(request, &()).await;
    let mut form = form.map_err(|error| HttpError::new(error.status(), error.body_text()))?;
    let unreadable = |error: MultipartError| HttpError::of_body(&error);
    let mut parts = Vec::new();
    while let Some(field) = form.next_field().await.map_err(unreadable)? {
        if parts.len() == PARTS_MAX {
            let message = format!("a form can have at most {PARTS_MAX} parts");
            return Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, message));
        }
        parts.push(Part {
            name: Some(field.name().unwrap_or_default().to_owned()),
            file_name: field.file_name().map(str::to_owned),
            content_type: field.content_type().map(str::to_owned),
            data: Payload(field.bytes().await.map_err(unreadable)?),
        });
    }
    Ok(Upload { parts })
}
