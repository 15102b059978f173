//! The routes of a Python class. `python/mobula/_serving/replica.py` is the other side.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use axum::extract::Request;
use axum::response::Response;
use futures::{StreamExt, TryFutureExt, stream};
use mobula_actors::{Payload, Reply, StreamSender, protocol};
use mobula_http::HttpError;
use mobula_node::Node;
use mobula_node::extension::engine;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::balance::health::Verdict;
use crate::balance::options::RequestOptions;
use crate::balance::stream::ServiceStream;
use crate::balance::{Balancer, STABLE};
use crate::error::{Failure, RequestError};
use crate::http::events::{self, Events};
use crate::http::openai::models::Models;
use crate::http::openai::{Chat, ChatItem, EmbeddingRequest, Embeddings, FullChatRequest};
use crate::http::openapi::Operation;
use crate::http::route::Route;
use crate::http::upload::Upload;
use crate::http::{Http, json_text};
use crate::service::Service;

/// JSON on one line, or an error for the client. A payload can be larger than a frame of the process.
type Answer = Result<Payload, Failure>;
type Items = ServiceStream<ClassMsg, Answer>;

/// Requests name their method. Python parses the body, so its numbers keep all their digits.
#[derive(Serialize, Deserialize)]
pub(crate) enum ClassMsg {
    /// Returns a [`Class`] as JSON.
    Describe(Reply<String>),
    Call(String, Upload, Reply<Answer>),
    Batch(String, Upload, Reply<Answer>),
    Stream(String, Upload, StreamSender<Answer>),
    Chat(FullChatRequest, StreamSender<ChatItem>),
    Embed(EmbeddingRequest, Reply<Result<Embeddings, Failure>>),
    Health(Reply<Verdict>),
}
protocol!(ClassMsg = "mobula.serve.class/2");

#[derive(Deserialize)]
pub(crate) struct Class {
    /// The requests that a process takes at a time.
    pub(crate) concurrency: usize,
    pub(crate) methods: Vec<Method>,
    models: Vec<String>,
    /// Whether a request may name any model.
    is_lenient: bool,
    /// The parameters of `chat`, if that serves OpenAI's clients.
    chat: Option<Vec<String>>,
    has_embeddings: bool,
}

#[derive(Clone, Deserialize)]
pub(crate) struct Method {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) path: String,
    /// How many of its calls a process can have, if they keep it from doing anything else.
    blocking: Option<usize>,
    is_idempotent: bool,
    doc: String,
    /// The JSON schema of the body; `None` for an upload.
    schema: Option<Value>,
    answer: Value,
    /// The schemas that these two refer to.
    schemas: Map<String, Value>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
pub(crate) enum Kind {
    Call,
    Batch,
    Stream,
}

/// The handles to classes that a node has. Its callers share them, and thus one queue.
#[derive(Default)]
pub(crate) struct Handles(Mutex<HashMap<String, Weak<Service<ClassMsg>>>>);

impl Handles {
    pub(crate) fn get(node: &Node, name: &str) -> Option<Arc<Service<ClassMsg>>> {
        let handle = engine(node).attached::<Self>().0.lock().get(name)?.upgrade()?;
        handle.balancer.pools[STABLE].is_open().then_some(handle)
    }

    /// Offers a handle for as long as the result exists.
    pub(crate) fn share(node: &Node, service: Service<ClassMsg>) -> Arc<Service<ClassMsg>> {
        let (service, handles) = (Arc::new(service), engine(node).attached::<Self>());
        let mut handles = handles.0.lock();
        handles.retain(|_, handle| handle.strong_count() > 0);
        handles.insert(service.name().to_owned(), Arc::downgrade(&service));
        service
    }
}

impl Class {
    /// Asks a regular replica, and returns the JSON.
    pub(crate) async fn describe(service: &Service<ClassMsg>) -> Result<String, RequestError> {
        let options = RequestOptions { canary_key: Some(u64::MAX), ..RequestOptions::default() };
        service.call_with(options.idempotent(), ClassMsg::Describe).await
    }

    pub(crate) fn routes(&self, service: &Service<ClassMsg>) -> Http {
        let (mut http, models) = (Http::new(), Models::new(&self.models, self.is_lenient));
        for method in &self.methods {
            let service = self.handle_for(method, service);
            http = http.route(&method.path, &service, method.operation(), method.clone(), answer);
            match (method.name.as_str(), &self.chat) {
                ("chat", Some(fields)) => {
                    http = http.chat("/v1", &service, chat(&models, fields.clone()))
                }
                ("embeddings", chat) if self.has_embeddings => {
                    http = http.embeddings_of("/v1", models.clone(), &service, ClassMsg::Embed);
                    if chat.is_none() {
                        http = http.list_models("/v1", &service, &models);
                    }
                }
                _ => {}
            }
        }
        http
    }

    /// Lists the routes, one on each line.
    pub(crate) fn listing(&self) -> String {
        let chat = self.chat.as_ref().map(|_| "/v1/chat/completions");
        let paths = self.methods.iter().map(|method| method.path.as_str()).chain(chat);
        let paths = paths.chain(self.has_embeddings.then_some("/v1/embeddings"));
        paths.flat_map(|path| ["  POST ", path, "\n"]).collect()
    }

    /// Returns the handle with the options that the method has declared.
    pub(crate) fn handle_for(
        &self,
        method: &Method,
        service: &Service<ClassMsg>,
    ) -> Service<ClassMsg> {
        // A concurrency that the user has chosen applies to all methods alike.
        let is_default = service.balancer.policy().concurrency == self.concurrency;
        let calls = method.blocking.filter(|_| is_default);
        let weight = calls.map_or(0, |calls| (self.concurrency / calls.max(1)).max(1));
        service.with_options(RequestOptions {
            weight,
            is_idempotent: method.is_idempotent,
            ..RequestOptions::default()
        })
    }
}

impl Method {
    /// Calls a method that is no generator.
    pub(crate) async fn call(
        &self,
        balancer: &Balancer<ClassMsg>,
        options: RequestOptions,
        body: Upload,
    ) -> Result<Payload, HttpError> {
        let variant = if self.kind == Kind::Batch { ClassMsg::Batch } else { ClassMsg::Call };
        let message = |body, reply| variant(self.name.clone(), body, reply);
        balancer.try_call(options, || Some(body.clone()), message, |answer| Ok(answer?)).await
    }

    pub(crate) fn stream(
        &self,
        balancer: Arc<Balancer<ClassMsg>>,
        options: RequestOptions,
        body: Upload,
    ) -> Events {
        let name = self.name.clone();
        let items = async move {
            let message = |body, sender| ClassMsg::Stream(name.clone(), body, sender);
            let items = balancer.stream(options, || Some(body.clone()), message).await?;
            Ok(stream::unfold(Some(items), next_event))
        };
        items.try_flatten_stream().boxed()
    }

    fn operation(&self) -> Operation {
        let operation = self.schema.clone().map_or_else(Operation::upload, Operation::json);
        let operation = operation.explained(&self.doc, self.schemas.clone());
        match self.kind {
            Kind::Stream => operation.streams(self.answer.clone()),
            Kind::Call | Kind::Batch => operation.answers(self.answer.clone()),
        }
    }
}

fn chat(models: &Models, parameters: Vec<String>) -> Chat<ClassMsg, ChatItem> {
    Chat {
        models: models.clone(),
        takes: Box::new(move |field| parameters.iter().any(|parameter| parameter == field)),
        message: Box::new(ClassMsg::Chat),
        convert: |item| item,
    }
}

async fn answer(
    route: Arc<Route<ClassMsg, Method>>,
    options: RequestOptions,
    request: Request,
) -> Result<Response, HttpError> {
    let method = &route.state;
    // Clients of JSON add parameters of their own, such as the version of an API.
    let is_field =
        |name: &str| method.schema.as_ref().is_none_or(|it| it["properties"].get(name).is_some());
    let body = Upload::with_query(request, is_field).await?;
    match method.kind {
        Kind::Stream => {
            events::respond(route.relay(), method.stream(route.balancer.clone(), options, body))
                .await
        }
        Kind::Call | Kind::Batch => {
            Ok(json_text(method.call(&route.balancer, options, body).await?.0))
        }
    }
}

async fn next_event(items: Option<Items>) -> Option<(Result<String, HttpError>, Option<Items>)> {
    let mut items = items?;
    let error = match items.next().await? {
        Ok(Ok(Payload(json))) => {
            return Some((Ok(String::from_utf8_lossy(&json).into_owned()), Some(items)));
        }
        Ok(Err(failure)) => {
            let error = HttpError::from(failure);
            items.note_answer(error.status());
            items.finish();
            error
        }
        Err(error) => error.into(),
    };
    Some((Err(error), None))
}
