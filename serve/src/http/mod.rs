//! Routes that lead to services, and in `keys` to entities, workflows and keyed actors.

pub(crate) mod events;
mod headers;
mod json;
#[cfg(feature = "keyed")]
pub(crate) mod keys;
pub(crate) mod openai;
pub(crate) mod openapi;
mod routes;
mod schema;
pub(crate) mod upload;

use std::fmt;
use std::sync::Arc;

use axum::Router;
use axum::http::{Method, StatusCode, Uri};
use axum::routing::{MethodRouter, get};
use mobula_actors::Protocol;
use mobula_actors::carrier::BoxFuture;
use mobula_http::{HttpError, ListenError, Listener, Metrics, Server, ServerHandle};
use mobula_node::extension::engine;
use mobula_node::limits::DRAIN_TIMEOUT_DEFAULT;
use mobula_node::{Entrance, Node, ShutdownError, WeakNode};

pub(crate) use self::json::json_text;
use self::openapi::{OpenApi, Operation};
use crate::service::Service;

/// The routes of an HTTP server. See the [crate] for an example.
///
/// A route takes the constructor of a message variant, or a closure that makes the message.
///
/// # Panics
/// As in axum, adding a route panics if its path does not begin with `/` or is in use.
#[must_use = "nothing is served until it is started"]
pub struct Http {
    router: Router,
    description: OpenApi,
    listener: Listener,
    ready_checks: Vec<Box<dyn Fn() -> bool + Send + Sync>>,
    node: Option<WeakNode>,
}

/// A listener as its node knows it.
struct HttpEntrance(ServerHandle);

impl Http {
    /// Creates a server without routes, for port 8000 on loopback.
    pub fn new() -> Self {
        Self {
            router: Router::new(),
            description: OpenApi::default(),
            listener: Listener::new("8000"),
            ready_checks: Vec::new(),
            node: None,
        }
    }

    /// Adds routes of your own. The router must not have a fallback.
    pub fn merge(self, router: Router) -> Self {
        Self { router: self.router.merge(router), ..self }
    }

    /// Sets the address, or a [`Listener`] with TLS, tokens, CORS and limits.
    pub fn listen(self, listener: impl Into<Listener>) -> Self {
        Self { listener: listener.into(), ..self }
    }

    /// Makes the listener an [entrance](Entrance) of a node. It then finishes its requests before a
    /// [shutdown](Node::shut_down) drains the node, and `/healthz` fails if the cluster declares the
    /// node dead. [`serve`](Self::serve) and the first route do this by themselves.
    pub fn on(self, node: &Node) -> Self {
        Self { node: Some(node.downgrade()), ..self }
    }

    /// Serves until SIGTERM or SIGINT, lets open requests finish, and drains and stops the node.
    ///
    /// # Errors
    /// Returns [`ListenError`] if the listener cannot start, or if the cluster declares the node dead.
    pub async fn serve(self, node: &Node) -> Result<(), ListenError> {
        let _server = self.on(node).start().await?;
        node.shut_down_on_signal(DRAIN_TIMEOUT_DEFAULT).await.map_err(|error| match error {
            ShutdownError::Signal(error) => ListenError::Signal(error),
            other => ListenError::Node(other.to_string()),
        })
    }

    /// Serves in the background. `/readyz` succeeds while all services of the routes are ready.
    ///
    /// If the process has no metrics recorder, this installs one for `/metrics`. To include actors
    /// that started earlier, call [`Metrics::install`] first and pass it to the listener.
    ///
    /// # Errors
    /// Returns [`ListenError`] if the listener cannot start.
    pub async fn start(self) -> Result<Server, ListenError> {
        let Self { router, description, mut listener, ready_checks, node } = self;
        if !listener.has_metrics()
            && let Ok(metrics) = Metrics::install()
        {
            listener = listener.metrics(metrics);
        }
        let router = described(router, &description).fallback(not_found);
        let mut listener = ready_checks.into_iter().fold(listener, Listener::ready_when);
        if node.iter().filter_map(WeakNode::upgrade).any(|it| engine(&it).propagates_traces()) {
            listener = listener.begin_traces();
        }
        if let Some(node) = node.clone() {
            listener =
                listener.alive_when(move || !node.upgrade().is_some_and(|node| node.is_fenced()));
        }
        let server = listener.start(router.method_not_allowed_fallback(wrong_method)).await?;
        if let Some(node) = node.and_then(|node| node.upgrade()) {
            node.add_entrance(Arc::new(HttpEntrance(server.handle())));
        }
        tracing::info!(target: "mobula::serve", url = server.url(), "listening");
        Ok(server)
    }

    /// Returns the routes and `/openapi.json`, for an axum application of your own.
    pub fn router(self) -> Router {
        described(self.router, &self.description)
    }

    pub(crate) fn route<M: Protocol>(
        mut self,
        path: &str,
        service: &Service<M>,
        operation: Operation,
        handler: MethodRouter,
    ) -> Self {
        let service = service.clone();
        self.node.get_or_insert_with(|| service.node.clone());
        self.description.add(path, service.name(), operation);
        self.ready_checks.push(Box::new(move || service.is_ready()));
        Self { router: self.router.route(path, handler), ..self }
    }
}

impl Entrance for HttpEntrance {
    fn is_ready(&self) -> bool {
        self.0.is_ready()
    }

    fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.drain())
    }
}

impl Default for Http {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Http {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Http").field("listener", &self.listener).finish_non_exhaustive()
    }
}

fn described(router: Router, description: &OpenApi) -> Router {
    let document = description.document().to_string();
    router.route("/openapi.json", get(move || async move { json_text(document) }))
}

async fn not_found(uri: Uri) -> HttpError {
    let message = format!("there is no route {}; /openapi.json lists the routes", uri.path());
    HttpError::new(StatusCode::NOT_FOUND, message)
}

async fn wrong_method(method: Method, uri: Uri) -> HttpError {
    let message = format!("{} does not take {method}; see the header `Allow`", uri.path());
    HttpError::new(StatusCode::METHOD_NOT_ALLOWED, message)
}
