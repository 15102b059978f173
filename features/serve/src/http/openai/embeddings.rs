//! Embeddings, as OpenAI's clients request them.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use base64::prelude::{BASE64_STANDARD, Engine};
use mobula_actors::wire::PAYLOADS_PER_MESSAGE_MAX;
use mobula_actors::{Payload, Protocol, Reply};
use mobula_http::HttpError;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::models::Models;
use crate::balance::options::RequestOptions;
use crate::error::Failure;
use crate::http::openapi::Operation;
use crate::http::route::Route;
use crate::http::schema::schema_of;
use crate::http::{Http, json};
use crate::service::Service;

/// The most texts in one request.
const TEXTS_MAX: usize = 2_048;

/// A request for a vector for each text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EmbeddingRequest {
    /// The model that the client named.
    pub model: String,
    /// The texts, of which there is at least one.
    pub input: Vec<String>,
    /// The length that the vectors must have. The route answers 422 if they have another.
    pub dimensions: Option<usize>,
}

/// The answer to an [`EmbeddingRequest`].
///
/// ```
/// let answer = mobula_serve::Embeddings::new([[0.6, 0.8], [1.0, 0.0]]).prompt_tokens(7);
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Embeddings {
    /// Little-endian `f32`, as in base64.
    vectors: Vec<Payload>,
    prompt_tokens: Option<u32>,
    /// Set if the only payload has all vectors, each of this many bytes. A message can have only a few payloads.
    #[serde(default)]
    vector_bytes: Option<usize>,
}

#[derive(Deserialize)]
struct Body {
    #[serde(default)]
    model: String,
    input: Input,
    dimensions: Option<usize>,
    encoding_format: Option<Encoding>,
}

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "expected a text or a list of texts, not tokens (in LangChain, set `check_embedding_ctx_length=False`)"
)]
enum Input {
    One(String),
    Several(Vec<String>),
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    Float,
    Base64,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Vector {
    Floats(Vec<f32>),
    Base64(String),
}

#[derive(Serialize)]
struct Entry {
    object: &'static str,
    index: usize,
    embedding: Vector,
}

#[derive(Serialize)]
struct Answer<'a> {
    object: &'static str,
    model: &'a str,
    data: Vec<Entry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: Option<serde_json::Value>,
}

impl Embeddings {
    /// Takes one vector for each text, in their order.
    pub fn new(vectors: impl IntoIterator<Item: AsRef<[f32]>>) -> Self {
        let bytes = |vector: &[f32]| Vec::from_iter(vector.iter().flat_map(|it| it.to_le_bytes()));
        let mut vectors = Vec::from_iter(vectors.into_iter().map(|vector| bytes(vector.as_ref())));
        // The vectors are joined if one message cannot have so many payloads.
        let vector_bytes = vectors.get(PAYLOADS_PER_MESSAGE_MAX).map(Vec::len);
        let vector_bytes = vector_bytes
            .filter(|&length| length > 0 && vectors.iter().all(|it| it.len() == length));
        if vector_bytes.is_some() {
            vectors = vec![vectors.concat()];
        }
        let vectors = vectors.into_iter().map(|vector| Payload(vector.into())).collect();
        Self { vectors, prompt_tokens: None, vector_bytes }
    }

    /// Sets the number of tokens in all texts, without which the answer has no `usage`.
    #[must_use]
    pub fn prompt_tokens(self, tokens: u32) -> Self {
        Self { prompt_tokens: Some(tokens), ..self }
    }

    fn encode(
        &self,
        request: &EmbeddingRequest,
        encoding: Encoding,
    ) -> Result<Response, HttpError> {
        let payloads = self.vectors.iter().map(|Payload(bytes)| &bytes[..]);
        let separate: Vec<_> = match self.vector_bytes {
            Some(length) => payloads.flat_map(|bytes| bytes.chunks(length.max(1))).collect(),
            None => payloads.collect(),
        };
        let (texts, vectors) = (request.input.len(), separate.len());
        if texts != vectors {
            let message = format!("the model has returned {vectors} vectors for {texts} texts");
            return Err(HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, message));
        }
        let mut data = Vec::new();
        for (index, bytes) in separate.into_iter().enumerate() {
            let floats =
                Vec::from_iter(bytes.as_chunks().0.iter().copied().map(f32::from_le_bytes));
            if request.dimensions.is_some_and(|wanted| wanted != floats.len()) {
                return Err(json::invalid(
                    "dimensions",
                    &format!("this model has {}", floats.len()),
                ));
            }
            let embedding = match encoding {
                Encoding::Float => Vector::Floats(floats),
                Encoding::Base64 => Vector::Base64(BASE64_STANDARD.encode(bytes)),
            };
            data.push(Entry { object: "embedding", index, embedding });
        }
        let usage = self.prompt_tokens.map(|it| json!({"prompt_tokens": it, "total_tokens": it}));
        json::encode(&Answer { object: "list", model: &request.model, data, usage })
            .map(json::json_text)
    }
}

impl Http {
    /// Adds `POST prefix/embeddings`, which answers with floats or base64. Requests may name any model.
    pub fn embeddings<M: Protocol>(
        self,
        prefix: &str,
        service: &Service<M>,
        message: impl Fn(EmbeddingRequest, Reply<Result<Embeddings, Failure>>) -> M
        + Send
        + Sync
        + 'static,
    ) -> Self {
        self.embeddings_of(prefix, Models::new([service.name()], true), service, message)
    }

    pub(crate) fn embeddings_of<M: Protocol>(
        self,
        prefix: &str,
        models: Models,
        service: &Service<M>,
        message: impl Fn(EmbeddingRequest, Reply<Result<Embeddings, Failure>>) -> M
        + Send
        + Sync
        + 'static,
    ) -> Self {
        let path = format!("{}/embeddings", prefix.trim_end_matches('/'));
        let operation = Operation::json(schema_of::<Body>()).answers(json!({"type": "object"}));
        self.route(&path, service, operation, (models, message), embed)
    }
}

async fn embed<M: Protocol>(
    route: Arc<
        Route<M, (Models, impl Fn(EmbeddingRequest, Reply<Result<Embeddings, Failure>>) -> M)>,
    >,
    options: RequestOptions,
    request: Request,
) -> Result<Response, HttpError> {
    let (models, message) = &route.state;
    let Body { model, input, dimensions, encoding_format } =
        json::parse(&json::body(request).await?)?;
    let input = match input {
        Input::One(text) => vec![text],
        Input::Several(texts) if (1..=TEXTS_MAX).contains(&texts.len()) => texts,
        Input::Several(_) => {
            return Err(json::invalid("input", &format!("expected 1 to {TEXTS_MAX} texts")));
        }
    };
    let request = EmbeddingRequest { model: models.find(&model)?.to_owned(), input, dimensions };
    let encoding = encoding_format.unwrap_or(Encoding::Float);
    let output = |answer: Result<Embeddings, Failure>| answer?.encode(&request, encoding);
    let options = models.route(options, &request.model);
    route.balancer.try_call(options, || Some(request.clone()), message, output).await
}
