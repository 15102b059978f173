//! The connections to one server, which all clients share.
//!
//! Invariant **UC-1**: only a `GET` without a body asks the server for an upgrade, and no other request
//! follows it on its connection. A server that declines an upgrade may misread the bytes after it.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::BoxError;
use axum::http::{HeaderValue, Method, Request, Response, StatusCode, header};
use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use mobula_actors::wire::discarding;
use mobula_actors::{DEADLINE_MAX, Payload, StreamSender, Why};
use mobula_net::Verb;
use mobula_node::WeakNode;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, WriteHalf};
use tokio::net::{TcpStream, UnixStream};

use super::message::{
    Content, Following, Forwarded, Headers, Piece, has_dot_segments, remove_connection_options,
};
use super::progress::{Generation, Progress};
use crate::error::Failure;

/// Servers close idle connections after 5 s. A request that crossed such a close would fail.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// A body with a known length of up to this travels with its head.
const WHOLE_BYTES_MAX: u64 = 256 << 10;
const TUNNEL_READ_BYTES: usize = 16 << 10;
/// The smallest request that needs the engine of a model server. For vLLM, an empty name means the base model.
const TRIAL: (&str, &str) = ("/v1/completions", r#"{"model":"","prompt":"Hi","max_tokens":1}"#);

type Connection = SendRequest<Full<Bytes>>;
type TunnelInput = Arc<tokio::sync::Mutex<WriteHalf<TokioIo<Upgraded>>>>;

pub(super) enum Address {
    Port(u16),
    Socket(PathBuf),
}

pub(super) struct Upstream {
    /// `None` unless it is a model server.
    pub(super) progress: Option<Progress>,
    node: Option<WeakNode>,
    address: Address,
    authorization: Option<HeaderValue>,
    /// The oldest comes first.
    idle: Mutex<Vec<(Connection, Instant)>>,
    tunnels: Mutex<HashMap<u64, TunnelInput>>,
}

/// Why a request has no response.
enum Unanswered {
    NotSent(BoxError),
    Lost(BoxError),
}

impl Upstream {
    pub(super) fn new(
        node: Option<WeakNode>,
        address: Address,
        key: Option<&String>,
        progress: Option<Progress>,
    ) -> Self {
        let authorization =
            key.and_then(|key| format!("Bearer {key}").into_bytes().try_into().ok());
        Self {
            progress,
            node,
            address,
            authorization,
            idle: Mutex::default(),
            tunnels: Mutex::default(),
        }
    }

    /// Requests `path`, or only connects if there is none.
    pub(super) async fn check(&self, path: Option<&str>) -> Result<(), String> {
        let Some(path) = path else {
            return self.connect().await.map(drop).map_err(|it| it.to_string());
        };
        let request = Request::get(path).body(Full::default()).map_err(|it| it.to_string())?;
        match self.send(request).await {
            Ok((response, _)) if response.status().is_success() => Ok(()),
            Ok((response, _)) => Err(format!("{path} answers {}", response.status())),
            Err(Unanswered::NotSent(error) | Unanswered::Lost(error)) => Err(error.to_string()),
        }
    }

    /// Has a suspected model server generate one token. Any answer, or output for another request, clears it.
    pub(super) async fn check_engine(&self) -> Result<(), String> {
        let Some(progress) = self.progress.as_ref().filter(|it| it.is_suspect()) else {
            return Ok(());
        };
        let request = Request::post(TRIAL.0).header(header::CONTENT_TYPE, "application/json");
        let request = request.body(Full::from(TRIAL.1)).map_err(|it| it.to_string())?;
        tokio::select! {
            answer = self.send(request) => match answer {
                Ok(_) => progress.note_output(),
                Err(Unanswered::NotSent(error) | Unanswered::Lost(error)) => return Err(error.to_string()),
            },
            () = progress.cleared() => {}
        }
        Ok(())
    }

    /// If the client leaves, this closes the connection, which tells the server to stop.
    pub(super) async fn forward(&self, forwarded: Forwarded, mut sender: StreamSender<Piece>) {
        if !self.permits(&forwarded) {
            let why = "the routes of a model server outside of /v1 need the right `start`";
            return sender.fail(Failure::new(403, why).into_fault());
        }
        let request = match request_of(forwarded).await {
            Ok(request) => request,
            Err(failure) => return sender.fail(failure.into_fault()),
        };
        let is_reusable = !request.headers().contains_key(header::UPGRADE);
        let progress = self.progress.as_ref().filter(|_| request.method() == Method::POST);
        let generation = progress.map(Progress::begin);
        let relayed = match unless_abandoned(&sender, self.send(request)).await {
            None => return generation.into_iter().for_each(Generation::abandon),
            Some(Ok((response, connection))) => {
                // A server can refuse a request without its engine.
                let generation = generation.filter(|_| response.status().is_success());
                let connection = is_reusable.then_some(connection);
                self.relay(response, connection, generation, &mut sender).await
            }
            Some(Err(Unanswered::NotSent(_))) => {
                return discarding(|| Why::Unreachable, || drop(sender));
            }
            // The dropped sender says that the request may have run.
            Some(Err(Unanswered::Lost(_))) => return,
        };
        match relayed {
            Ok(()) => sender.finish(),
            Err(error) => {
                let message = format!("the server has broken off its response: {error}");
                sender.fail(Failure::new(502, message).into_fault());
            }
        }
    }

    /// Returns whether the tunnel is still open.
    pub(super) async fn write(&self, tunnel: u64, bytes: &[u8]) -> bool {
        let Some(input) = self.tunnels.lock().get(&tunnel).cloned() else { return false };
        input.lock().await.write_all(bytes).await.is_ok()
    }

    /// A model server gets its key with every request, and its other routes are for administration.
    fn permits(&self, Forwarded { by, target, .. }: &Forwarded) -> bool {
        let path = target.split('?').next().unwrap_or_default();
        let is_public = || path.starts_with("/v1/") && !has_dot_segments(path);
        let node = || self.node.as_ref().and_then(WeakNode::upgrade);
        let may_administer = |peer| node().is_some_and(|node| node.grants(peer, Verb::Start));
        self.authorization.is_none() || is_public() || by.is_none_or(may_administer)
    }

    async fn send(
        &self,
        mut request: Request<Full<Bytes>>,
    ) -> Result<(Response<Incoming>, Connection), Unanswered> {
        let headers = request.headers_mut();
        headers.entry(header::HOST).or_insert(const { HeaderValue::from_static("localhost") });
        if let Some(authorization) = &self.authorization {
            headers.insert(header::AUTHORIZATION, authorization.clone());
        }
        loop {
            let (mut connection, is_new) = match self.take_idle() {
                Some(connection) => (connection, false),
                None => (self.connect().await.map_err(Unanswered::NotSent)?, true),
            };
            // A connection that has closed gives the request back below.
            let _ = connection.ready().await;
            let mut error = match connection.try_send_request(request).await {
                Ok(response) => return Ok((response, connection)),
                Err(error) => error,
            };
            match error.take_message() {
                Some(unsent) if !is_new => request = unsent,
                Some(_) => return Err(Unanswered::NotSent(error.into_error().into())),
                None => return Err(Unanswered::Lost(error.into_error().into())),
            }
        }
    }

    async fn relay(
        &self,
        mut response: Response<Incoming>,
        connection: Option<Connection>,
        generation: Option<Generation<'_>>,
        sender: &mut StreamSender<Piece>,
    ) -> Result<(), BoxError> {
        remove_connection_options(response.headers_mut());
        let (status, headers) = (response.status().as_u16(), Headers::of(response.headers()));
        let head = move |body| Piece::Head { status, headers, body };
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return self.tunnel(hyper::upgrade::on(&mut response).await?, head, sender).await;
        }
        // Many servers close the connection just after an error, without saying so.
        let connection = connection.filter(|_| !response.status().is_server_error());
        let keep = || self.idle.lock().extend(connection.map(|it| (it, Instant::now())));
        let mut body = response.into_body();
        if body.size_hint().exact().is_some_and(|bytes| bytes <= WHOLE_BYTES_MAX) {
            let Some(whole) = unless_abandoned(sender, body.collect()).await else { return Ok(()) };
            let whole = Payload(whole?.to_bytes());
            keep();
            generation.iter().for_each(Generation::note_output);
            return pass_on(sender, head(Following::Whole(whole))).await;
        }
        pass_on(sender, head(Following::Chunks)).await?;
        while let Some(frame) = unless_abandoned(sender, body.frame()).await {
            let Some(frame) = frame else {
                keep();
                return Ok(());
            };
            if let Ok(chunk) = frame?.into_data() {
                generation.iter().for_each(Generation::note_output);
                pass_on(sender, Piece::Chunk(Payload(chunk))).await?;
            }
        }
        // The head of a stream comes before the engine has seen the request.
        generation.into_iter().for_each(Generation::abandon);
        Ok(())
    }

    async fn tunnel(
        &self,
        upgraded: Upgraded,
        head: impl FnOnce(Following) -> Piece,
        sender: &mut StreamSender<Piece>,
    ) -> Result<(), BoxError> {
        let (number, (mut output, input)) =
            (fastrand::u64(..), tokio::io::split(TokioIo::new(upgraded)));
        self.tunnels.lock().insert(number, Arc::new(input.into()));
        let copied = async {
            pass_on(sender, head(Following::Tunnel(number))).await?;
            let mut buffer = BytesMut::new();
            loop {
                buffer.reserve(TUNNEL_READ_BYTES);
                match unless_abandoned(sender, output.read_buf(&mut buffer)).await.transpose()? {
                    None | Some(0) => return Ok(()),
                    Some(_) => {
                        pass_on(sender, Piece::Chunk(Payload(buffer.split().freeze()))).await?
                    }
                }
            }
        };
        let copied = copied.await;
        self.tunnels.lock().remove(&number);
        copied
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle.lock();
        let expired = idle.partition_point(|(_, since)| since.elapsed() > IDLE_TIMEOUT);
        idle.drain(..expired);
        idle.pop().map(|(connection, _)| connection)
    }

    async fn connect(&self) -> Result<Connection, BoxError> {
        match &self.address {
            Address::Socket(path) => begin(UnixStream::connect(path).await?).await,
            Address::Port(port) => {
                let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, *port)).await?;
                stream.set_nodelay(true)?;
                begin(stream).await
            }
        }
    }
}

async fn begin(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<Connection, BoxError> {
    let (connection, driver) = handshake(TokioIo::new(stream)).await?;
    // Its errors reach the request that is under way.
    tokio::spawn(driver.with_upgrades());
    Ok(connection)
}

async fn request_of(forwarded: Forwarded) -> Result<Request<Full<Bytes>>, Failure> {
    let Forwarded { method, target, headers, body, .. } = forwarded;
    let body = match body {
        Content::Inline(Payload(bytes)) => bytes,
        Content::Stored(object) => object.get().await.map_err(|error| {
            Failure::new(503, format!("the body has not reached the replica: {error}"))
        })?,
    };
    let mut headers = headers.to_map();
    if method != Method::GET.as_str() || !body.is_empty() {
        headers.remove(header::UPGRADE);
        headers.remove(header::CONNECTION);
    }
    let request = Request::builder().method(&*method).uri(target).body(Full::new(body));
    let mut request = request.map_err(|error| Failure::new(400, error.to_string()))?;
    *request.headers_mut() = headers;
    Ok(request)
}

/// The listener decides how long a slow client may take.
async fn pass_on(sender: &mut StreamSender<Piece>, piece: Piece) -> Result<(), BoxError> {
    sender.send(piece).timeout(DEADLINE_MAX).await.map_err(|unsent| unsent.to_string().into())
}

async fn unless_abandoned<T>(
    sender: &StreamSender<Piece>,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        done = work => Some(done),
        () = sender.abandoned() => None,
    }
}
