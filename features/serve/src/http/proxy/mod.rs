//! Routes that pass requests on to servers, and their responses back, without reading them.

mod conversation;
mod tunnel;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{ConnectInfo, Request};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use axum::routing::MethodRouter;
use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use mobula_actors::{Lost, Payload};
use mobula_http::{HttpError, refuse_foreign_link, set_forwarded_headers};
use mobula_node::WeakNode;

use crate::balance::health::HealthCheck;
use crate::balance::options::RequestOptions;
use crate::balance::status::ServiceStatus;
use crate::balance::stream::ServiceStream;
use crate::error::RequestError;
use crate::http::relay::{Chunks, Framing};
use crate::http::route::{INNER_ROUTE, Route};
use crate::http::{Http, json};
use crate::limits::{CONNECTION_DRAIN_TIMEOUT, MODEL_AFFINITY_WAIT};
use crate::service::Service;
use crate::sidecar::ProxyMsg;
use crate::sidecar::message::{
    Content, Following, Forwarded, Headers, Message, Piece, has_dot_segments,
    remove_connection_options,
};

/// Tells a server the address of the client.
const CLIENT: &str = "x-mobula-client";
/// The paths of model servers that have metrics of their own.
const MODEL_PATHS: [&str; 5] =
    ["/v1/chat/completions", "/v1/completions", "/v1/embeddings", "/v1/models", "/v1/responses"];
/// How often a long connection looks whether its replica is to stop.
const RETIREMENT_INTERVAL: Duration = Duration::from_millis(500);

/// A larger body travels as an object.
const INLINE_BYTES_MAX: usize = 512 << 10;

type Pieces = ServiceStream<ProxyMsg, Piece>;

/// What a route leads to.
struct Destination {
    server: Server,
    /// Whether it gets all paths, and not only those below a prefix.
    has_all_paths: bool,
    node: WeakNode,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Server {
    Application,
    /// Our own wrapper shows it the real peer, so its own settings decide which proxies it believes.
    Asgi,
    Model,
}

impl Http {
    /// Passes all requests whose path begins with `prefix` on to a service of [`Sidecar`](crate::Sidecar)s,
    /// with their path unchanged. With the prefix `/`, the servers get all that no other route takes.
    ///
    /// WebSockets and streams of events have no timeout, and do not count towards the concurrency. They
    /// are closed 30 s after their replica is to stop. The header `X-Mobula-Client` has the address of
    /// the connection. That is also appended to `X-Forwarded-For`, and `X-Forwarded-Proto` gets the scheme,
    /// unless the request comes from a [trusted proxy](crate::Listener::trust_proxy).
    pub fn proxy(mut self, prefix: &str, service: &Service<ProxyMsg>) -> Self {
        match prefix.trim_end_matches('/') {
            "" => self.application = Some(forwarder("/", service, Server::Application)),
            prefix => {
                let handler = forwarder(prefix, service, Server::Application);
                for path in [prefix.to_owned(), format!("{prefix}/"), format!("{prefix}/{{*path}}")]
                {
                    self.router = self.router.route(&path, handler.clone());
                }
            }
        }
        self.depend_on(service)
    }

    /// Passes `/v1` on to a service of [model servers](crate::ServerCommand::model), whose other routes
    /// are for administration. See [`Sidecar`](crate::Sidecar) for an example.
    ///
    /// The requests of one conversation go to the replica that has its cache, and wait up to 2 s for it.
    /// A stream keeps its place in the replica, and may take ten times the timeout of the service.
    pub fn openai_proxy(mut self, service: &Service<ProxyMsg>) -> Self {
        let service = service.with_options(
            service.options.or(RequestOptions::default().affinity_wait(MODEL_AFFINITY_WAIT)),
        );
        for path in MODEL_PATHS.into_iter().chain(["/v1/{*path}"]) {
            self.router = self.router.route(path, forwarder(path, &service, Server::Model));
        }
        self.depend_on(&service)
    }

    /// Passes all requests on to replicas that run `python/mobula/_serving/asgi.py`.
    #[cfg(feature = "cli")]
    pub(crate) fn asgi(mut self, service: &Service<ProxyMsg>) -> Self {
        self.application = Some(forwarder("/", service, Server::Asgi));
        self.depend_on(service)
    }
}

fn forwarder(path: &str, service: &Service<ProxyMsg>, server: Server) -> MethodRouter {
    service
        .balancer
        .set_health_check(&HealthCheck::new(|reply| ProxyMsg(Message::AwaitHealth(reply))));
    let node = service.node.clone();
    let mut route =
        Route::new(path, service, Destination { server, has_all_paths: path == "/", node });
    route.inner = (server == Server::Asgi).then(Default::default);
    route.serve(None, forward)
}

async fn forward(
    route: Arc<Route<ProxyMsg, Destination>>,
    mut options: RequestOptions,
    request: Request,
) -> Result<Response, HttpError> {
    let Destination { server, has_all_paths, ref node } = route.state;
    if !has_all_paths {
        refuse_dot_segments(request.uri().path())?;
    }
    let has_own_key = request.headers().contains_key("x-affinity-key");
    if server == Server::Model {
        refuse_foreign_link(request.extensions())?;
        let path = request.uri().path().trim_end_matches('/');
        let changes_adapters = path.ends_with("load_lora_adapter")
            || (path.ends_with("/lora-adapters") && request.method() == "POST");
        if changes_adapters {
            refuse_several_replicas(&route.balancer.status())?;
        }
    }
    let (mut forwarded, body) = read(request, server).await?;
    if server == Server::Model {
        if !has_own_key {
            options.affinity = conversation::key(&body);
        }
        // A conversation must not change its model halfway.
        options.canary_key = options.canary_key.or(options.affinity);
    }
    if body.len() > INLINE_BYTES_MAX
        && let Some(put) = node.upgrade().filter(|node| node.id().is_some()).map(|node| node.put(body))
        // If the store is full, a replica on this node can still take the request.
        && let Ok(object) = put.await
    {
        forwarded.body = Content::Stored(object);
    }
    let message = |forwarded, sender| ProxyMsg(Message::Forward(forwarded, sender));
    let mut pieces = route.balancer.stream(options, || Some(forwarded.clone()), message).await?;
    let (Some(Ok(Piece::Head { status, headers, body })), Some(permit)) =
        (pieces.next().await, &pieces.permit)
    else {
        return Err(RequestError::Unknown(Lost::Dropped).into());
    };
    let head = head_of(status, &headers, server);
    pieces.note_answer(head.status());
    Ok(match body {
        Following::Whole(Payload(body)) => {
            pieces.finish();
            head.map(|_| body.into())
        }
        Following::Tunnel(number) => {
            let (replica, end) = (permit.actor().clone(), retirement(&pieces));
            tunnel::open(head, (replica, number), pieces.held(), end)
        }
        Following::Chunks => stream(&route, head, pieces),
    })
}

async fn read(mut request: Request, server: Server) -> Result<(Forwarded, Bytes), HttpError> {
    // This comes first, so that a client cannot have the headers of the listener removed.
    remove_connection_options(request.headers_mut());
    if server != Server::Asgi {
        set_forwarded_headers(&mut request);
    }
    let client = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|it| it.0.to_string());
    let headers = request.headers_mut();
    headers.remove(header::CONTENT_LENGTH);
    headers.remove(CLIENT);
    let mut headers = Headers::of(headers);
    headers.push(CLIENT, client.unwrap_or_default().as_bytes());
    let method = request.method().as_str().to_owned();
    let target = request.uri().path_and_query().map_or("/", |it| it.as_str()).to_owned();
    let body = json::raw_body(request).await?;
    let content = Content::Inline(Payload(body.clone()));
    Ok((Forwarded { by: None, method, target, headers, body: content }, body))
}

/// A server that resolves `..` would otherwise be reachable outside of its prefix.
fn refuse_dot_segments(path: &str) -> Result<(), HttpError> {
    if has_dot_segments(path) {
        return Err(HttpError::new(StatusCode::BAD_REQUEST, "the path must not contain `..`"));
    }
    Ok(())
}

/// A request that loads or unloads an adapter would change only one of them.
fn refuse_several_replicas(status: &ServiceStatus) -> Result<(), HttpError> {
    if status.stable.replicas <= 1 && status.canary.is_none() {
        return Ok(());
    }
    let message = "this would reach only one of the replicas; name the adapters in the options of the server, such as `--lora-modules`, and update the service";
    Err(HttpError::new(StatusCode::CONFLICT, message))
}

fn head_of(status: u16, headers: &Headers, server: Server) -> Response {
    let mut head = Response::new(Body::empty());
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
    (*head.status_mut(), *head.headers_mut()) = (status, headers.to_map());
    if server == Server::Model
        && status.is_server_error()
        && status != StatusCode::SERVICE_UNAVAILABLE
    {
        // The request has run, and OpenAI's clients would repeat it.
        head.headers_mut().entry("x-should-retry").or_insert(HeaderValue::from_static("false"));
    }
    head
}

fn stream(route: &Route<ProxyMsg, Destination>, head: Response, mut pieces: Pieces) -> Response {
    let headers = head.headers();
    let kind = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    let has_events = kind.is_some_and(|kind| kind.starts_with(b"text/event-stream"));
    let is_plain = ![header::CONTENT_ENCODING, header::CONTENT_LENGTH]
        .iter()
        .any(|it| headers.contains_key(it));
    let mut relay = route.relay_of(headers.get(INNER_ROUTE));
    match route.state.server {
        Server::Model => relay = relay.limit_generation(route.balancer.policy().timeout),
        Server::Application | Server::Asgi if has_events => {
            pieces = pieces.held();
            let message = "the replica of this stream has been replaced; connect again";
            relay = relay.until(
                retirement(&pieces).map(move |()| HttpError::new(StatusCode::GONE, message)),
            );
        }
        Server::Application | Server::Asgi => {}
    }
    relay.respond(
        head,
        if has_events && is_plain { Framing::Events } else { Framing::Raw },
        chunks(pieces),
    )
}

fn chunks(pieces: Pieces) -> Chunks {
    let chunk = |piece| match piece? {
        Piece::Chunk(Payload(bytes)) => Ok(bytes),
        Piece::Head { .. } => Err(RequestError::Unknown(Lost::Dropped)),
    };
    pieces.map(move |piece| chunk(piece).map_err(HttpError::from)).boxed()
}

/// Returns when a long connection has to end, so that its replica can.
fn retirement(pieces: &Pieces) -> impl Future<Output = ()> + Send + use<> {
    let replica = pieces.permit.as_ref().map(|permit| (permit.pool().clone(), permit.actor().id()));
    async move {
        let Some((pool, replica)) = replica else { return };
        while pool.is_open() && !pool.is_retired(replica) {
            tokio::time::sleep(RETIREMENT_INTERVAL).await;
        }
        if pool.is_open() {
            tokio::time::sleep(CONNECTION_DRAIN_TIMEOUT).await;
        }
    }
}
