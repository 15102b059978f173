//! Routes whose path has the key of an entity, a workflow or a keyed actor.

#[cfg(feature = "durable")]
pub(crate) mod entities;
#[cfg(feature = "durable")]
mod follow;
pub(crate) mod keyed;
pub(crate) mod messages;
mod request;
#[cfg(feature = "durable")]
mod stream;
#[cfg(feature = "durable")]
pub(crate) mod workflows;

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use axum::routing::{MethodFilter, on};
use futures::future::BoxFuture;
use mobula_http::HttpError;
use mobula_node::{Node, WeakNode};

use self::request::KeyRequest;
use crate::http::Http;
use crate::http::meter::RouteMeter;
use crate::http::openapi::Operation;

/// The routes below one path with a key.
struct Prefix {
    http: Http,
    node: WeakNode,
    path: String,
    /// The name of the key in the path.
    parameter: String,
    /// The kind, under which the routes are described.
    tag: &'static str,
}

type Responding = BoxFuture<'static, Result<Response, HttpError>>;

impl Prefix {
    #[track_caller]
    fn new(mut http: Http, node: &Node, path: &str, tag: &'static str) -> Self {
        let mut parameters = path.split('{').skip(1).filter_map(|rest| rest.split('}').next());
        let (Some(parameter), None) = (parameters.next(), parameters.next()) else {
            panic!(
                "the path {path:?} must have exactly one parameter for the key, as /cards/{{card}} has"
            );
        };
        http.node.get_or_insert_with(|| node.downgrade());
        let parameter = parameter.trim_start_matches('*').to_owned();
        Self { http, node: node.downgrade(), path: path.to_owned(), parameter, tag }
    }

    /// Adds `GET` at the path without its key.
    #[cfg(feature = "durable")]
    #[track_caller]
    fn collection(
        mut self,
        operation: Operation,
        answer: fn(Node, axum::http::Uri) -> Responding,
    ) -> Self {
        let Some(parent) = self.path.strip_suffix(&format!("/{{{}}}", self.parameter)) else {
            panic!("the path {:?} must end with the id, as /refunds/{{id}} does", self.path);
        };
        let path = if parent.is_empty() { "/" } else { parent };
        self.http.description.add(path, self.tag, operation);
        let (node, meter) = (self.node.clone(), RouteMeter::new(self.tag, path));
        let handler = move |request: Request| async move {
            let (parts, _) = request.into_parts();
            let answered = async move {
                mobula_http::refuse_foreign_link(&parts.extensions)?;
                let stopped = crate::error::RequestError::Rejected(mobula_actors::Why::Stopped);
                answer(node.upgrade().ok_or(stopped)?, parts.uri).await
            };
            meter.counted(answered.await, None)
        };
        self.http.router = self.http.router.route(path, on(MethodFilter::GET, handler));
        self
    }

    #[track_caller]
    fn route(
        mut self,
        method: MethodFilter,
        rest: &str,
        operation: Operation,
        answer: impl Fn(KeyRequest) -> Responding + Send + Sync + 'static,
    ) -> Self {
        let is_valid = (rest.is_empty() || rest.starts_with('/')) && !rest.contains('{');
        assert!(is_valid, "the path {rest:?} must be empty or begin with /, and have no parameter");
        let path = format!("{}{rest}", self.path);
        self.http.description.add(&path, self.tag, operation.parameter("path", &self.parameter));
        let answer: Arc<dyn Fn(KeyRequest) -> Responding + Send + Sync> = Arc::new(answer);
        let (node, route) = (self.node.clone(), Arc::<str>::from(rest));
        let meter = RouteMeter::new(self.tag, &path);
        let handler = move |request: Request| async move {
            meter.counted(
                async { answer(KeyRequest::read(&node, route, request).await?).await }.await,
                None,
            )
        };
        self.http.router = self.http.router.route(&path, on(method, handler));
        self
    }
}
