//! Passes a stream from a replica on to its client, in a task of its own.
//!
//! The body of a response is polled only while its client reads. A task can also notice a client that
//! has stopped, and free its place in the replica.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, pending};
use futures::stream::{self, BoxStream, StreamExt};
use mobula_actors::SpawnBoxed;
use mobula_http::HttpError;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::balance::Balancer;
use crate::http::meter::{CountedLater, RouteMeter};
use crate::limits::{GENERATION_TIMEOUTS, KEEP_ALIVE_INTERVAL, STALL_TIMEOUT};

/// Chunks that wait for the connection.
const CHUNKS_MAX: usize = 2;
pub(super) const COMMENT: Bytes = Bytes::from_static(b": keep-alive\n\n");

pub(crate) type Chunks = BoxStream<'static, Result<Bytes, HttpError>>;
type Sender = mpsc::Sender<Result<Bytes, HttpError>>;

pub(crate) struct Relay {
    meter: Arc<RouteMeter>,
    stall_timeout: Duration,
    /// Whether other requests wait for a place.
    is_contended: Box<dyn Fn() -> bool + Send + Sync>,
    /// Cuts the stream short with an error.
    end: BoxFuture<'static, HttpError>,
}

/// What the chunks of a stream are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    /// Server-sent events, between which comments and errors can be sent.
    Events,
    /// Anything. An error breaks the connection off, so that the client notices.
    #[cfg(feature = "proxy")]
    Raw,
}

impl Relay {
    pub(crate) fn new<M: Send + 'static>(
        meter: Arc<RouteMeter>,
        balancer: &Arc<Balancer<M>>,
    ) -> Self {
        // The requests that wait must still have time to run.
        let (stall_timeout, balancer) =
            (STALL_TIMEOUT.min(balancer.policy().timeout / 4), balancer.clone());
        let is_contended = Box::new(move || balancer.has_waiting());
        Self { meter, stall_timeout, is_contended, end: pending().boxed() }
    }

    /// Cuts the stream short when `end` returns.
    pub(crate) fn until(self, end: impl Future<Output = HttpError> + Send + 'static) -> Self {
        Self { end: end.boxed(), ..self }
    }

    /// Ends the stream of a model that never does, in a service with this timeout.
    pub(crate) fn limit_generation(self, timeout: Duration) -> Self {
        let limit = timeout.saturating_mul(GENERATION_TIMEOUTS);
        self.until(tokio::time::sleep(limit).map(move |()| {
            let message = format!(
                "the completion has not ended within {limit:?}, which is {GENERATION_TIMEOUTS} times \
                 the timeout of the service; set `max_tokens`, or raise that timeout"
            );
            HttpError::new(StatusCode::GATEWAY_TIMEOUT, message)
        }))
    }

    /// Returns the response with these chunks as its body.
    pub(crate) fn respond(self, mut head: Response, framing: Framing, chunks: Chunks) -> Response {
        head.extensions_mut().insert(CountedLater);
        let chunks = self.spawn(head.status(), framing, chunks);
        head.map(|_| Body::from_stream(chunks))
    }

    /// Returns the same chunks for a reader that is no HTTP client.
    #[cfg(feature = "cli")]
    pub(crate) fn decouple(self, chunks: Chunks) -> Chunks {
        self.spawn(StatusCode::OK, Framing::Raw, chunks)
    }

    fn spawn(self, status: StatusCode, framing: Framing, chunks: Chunks) -> Chunks {
        let (sender, mut receiver) = mpsc::channel(CHUNKS_MAX);
        Handle::current().spawn_boxed(self.run(status, framing, chunks, sender));
        stream::poll_fn(move |cx| receiver.poll_recv(cx)).boxed()
    }

    async fn run(mut self, status: StatusCode, framing: Framing, chunks: Chunks, sender: Sender) {
        let (end, mut tail) =
            (std::mem::replace(&mut self.end, pending().boxed()), Tail::default());
        let copy =
            copy(chunks, framing, &sender, &mut tail, self.stall_timeout, &*self.is_contended);
        let copied = tokio::select! {
            biased;
            () = sender.closed() => Ok(()),
            error = end => Err(error),
            copied = copy => copied,
        };
        let Err(error) = copied else { return self.meter.count(status) };
        self.meter.count_error(&error, None);
        let last = match framing == Framing::Events && tail.is_between_events() {
            true => Ok(error_event(&error).into()),
            false => Err(error),
        };
        // This fails if the client has left.
        let _ = sender.send(last).await;
    }
}

pub(super) fn error_event(error: &HttpError) -> String {
    format!("event: error\ndata: {}\n\n", error.to_json())
}

async fn copy(
    mut chunks: Chunks,
    framing: Framing,
    sender: &Sender,
    tail: &mut Tail,
    stall_timeout: Duration,
    is_contended: &(dyn Fn() -> bool + Send + Sync),
) -> Result<(), HttpError> {
    loop {
        let chunk = match timeout(KEEP_ALIVE_INTERVAL, chunks.next()).await {
            Ok(Some(chunk)) => chunk?,
            Ok(None) => return Ok(()),
            Err(_) if framing == Framing::Events && tail.is_between_events() => COMMENT,
            Err(_) => continue,
        };
        let room = loop {
            match timeout(stall_timeout, sender.reserve()).await {
                Ok(room) => break room,
                Err(_) if is_contended() => return Err(stalled(stall_timeout)),
                Err(_) => {}
            }
        };
        let Ok(room) = room else { return Ok(()) };
        tail.push(&chunk);
        room.send(Ok(chunk));
    }
}

fn stalled(timeout: Duration) -> HttpError {
    let message = format!("the client read nothing for {timeout:?} while other requests waited");
    HttpError::new(StatusCode::REQUEST_TIMEOUT, message)
}

/// The last bytes that were sent.
struct Tail([u8; 4]);

impl Tail {
    fn push(&mut self, chunk: &[u8]) {
        for &byte in &chunk[chunk.len().saturating_sub(self.0.len())..] {
            self.0 = [self.0[1], self.0[2], self.0[3], byte];
        }
    }

    fn is_between_events(&self) -> bool {
        self.0.ends_with(b"\n\n") || self.0 == *b"\r\n\r\n"
    }
}

impl Default for Tail {
    fn default() -> Self {
        Self([b'\n'; 4])
    }
}
