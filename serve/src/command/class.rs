//! The routes of a Python class. `python/mobula/_serving/replica.py` is the other side.

use std::fmt;

use axum::routing::{MethodRouter, post};
use futures::{StreamExt, stream};
use mobula_actors::{Reply, StreamSender, protocol};
use mobula_http::HttpError;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::balance::dispatch::{RequestOptions, ServiceStream};
use crate::error::Failure;
use crate::http::openai::ChatRequest;
use crate::http::openapi::Operation;
use crate::http::upload::Upload;
use crate::http::{Http, events, json_text};
use crate::service::Service;

/// JSON on one line, or an error for the client.
type Answer = Result<String, Failure>;
type Items = ServiceStream<ClassMsg, Answer>;

/// Requests name their method. Python parses the body, so its numbers keep all their digits.
#[derive(Serialize, Deserialize)]
pub(super) enum ClassMsg {
    Describe(Reply<Class>),
    Call(String, Upload, Reply<Answer>),
    Batch(String, Upload, Reply<Answer>),
    Stream(String, Upload, StreamSender<Answer>),
    Chat(ChatRequest, StreamSender<String>),
}
protocol!(ClassMsg = "mobula.serve.class/1");

#[derive(Serialize, Deserialize)]
pub(super) struct Class {
    pub(super) concurrency: usize,
    methods: Vec<Method>,
    /// Empty unless the class can chat.
    models: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Method {
    name: String,
    path: String,
    kind: Kind,
    /// The JSON schema of the body; `None` for an upload.
    schema: Option<String>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Kind {
    Call,
    Batch,
    Stream,
}

impl Class {
    pub(super) fn routes(&self, service: &Service<ClassMsg>) -> Http {
        let http = self.methods.iter().fold(Http::new(), |http, method| {
            http.route(&method.path, service, method.operation(), method.handler(service))
        });
        if self.models.is_empty() {
            return http;
        }
        http.openai_models("/v1", &self.models, service, ClassMsg::Chat)
    }
}

impl Method {
    fn operation(&self) -> Operation {
        let schema = self.schema.as_ref().and_then(|schema| serde_json::from_str(schema).ok());
        let operation = schema.map_or_else(Operation::upload, Operation::json);
        match self.kind {
            Kind::Stream => operation.streams(json!({})),
            Kind::Call | Kind::Batch => operation.answers(json!({})),
        }
    }

    fn handler(&self, service: &Service<ClassMsg>) -> MethodRouter {
        let (balancer, name, kind) = (service.balancer.clone(), self.name.clone(), self.kind);
        post(move |options: RequestOptions, body: Upload| async move {
            let body = move || Some(body.clone());
            let variant = match kind {
                Kind::Call => ClassMsg::Call,
                Kind::Batch => ClassMsg::Batch,
                Kind::Stream => {
                    let message = |body, sender| ClassMsg::Stream(name.clone(), body, sender);
                    let items = balancer.stream(options, body, message).await?;
                    return events::respond(stream::unfold(items, next_event).boxed()).await;
                }
            };
            let message = |body, reply| variant(name.clone(), body, reply);
            balancer.try_call(options, body, message, |answer| Ok(json_text(answer?))).await
        })
    }
}

async fn next_event(mut items: Items) -> Option<(Result<String, HttpError>, Items)> {
    let event = match items.next().await? {
        Ok(answer) => answer.map_err(HttpError::from).inspect_err(|error| items.note_answer(error)),
        Err(error) => Err(error.into()),
    };
    Some((event, items))
}

/// Lists the routes, one on each line.
impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let chat = (!self.models.is_empty()).then_some("/v1/chat/completions");
        let mut paths = self.methods.iter().map(|method| method.path.as_str()).chain(chat);
        paths.try_for_each(|path| writeln!(f, "  POST {path}"))
    }
}
