//! A listener on loopback, as its clients see it.

mod access;
mod bodies;
mod crowds;
#[cfg(unix)]
mod process;
mod routing;
mod websockets;

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::routing::{get, post};
use mobula_http::{HttpError, Limits, Listener, Metrics, Server};
use mobula_node::testing::eventually;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Barrier;
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, rustls};

const PATIENCE: Duration = Duration::from_secs(60);

async fn start(listener: Listener) -> Server {
    let size = async |body: Body| match to_bytes(body, usize::MAX).await {
        Ok(bytes) => Ok(bytes.len().to_string()),
        Err(error) => Err(HttpError::of_body(&error)),
    };
    let router = Router::new().route("/", get(async || "hello".repeat(99)));
    listener.start(router.route("/size", post(size))).await.unwrap()
}

fn limited(change: impl FnOnce(&mut Limits)) -> Listener {
    let mut limits = Limits::default();
    change(&mut limits);
    Listener::new("0").limits(limits)
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    timeout(PATIENCE, stream.read_to_end(&mut response)).await.unwrap().unwrap();
    String::from_utf8_lossy_owned(response)
}

/// Returns the response from its status on. `rest` has further headers, and may have a body.
async fn ask(address: SocketAddr, line: &str, rest: &str) -> String {
    let request = format!("{line} HTTP/1.1\r\nconnection: close\r\n{rest}\r\n\r\n");
    exchange(TcpStream::connect(address).await.unwrap(), &request).await.replace("HTTP/1.1 ", "")
}

/// Sends a request, and leaves its connection open.
async fn send(address: SocketAddr, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(timeout(PATIENCE, stream.read_u8()).await.unwrap().unwrap().into());
    }
    text
}

#[tokio::test]
async fn probes_metrics_and_request_ids_are_served_on_loopback() {
    let listener = Listener::new("0").metrics(Metrics::install().unwrap()).ready_when(|| false);
    let server = start(listener).await;
    let at = server.address();
    metrics::counter!("visits").increment(3);
    assert!(at.ip().is_loopback());
    assert!(ask(at, "GET /healthz", "").await.starts_with("200"));
    assert!(ask(at, "GET /readyz", "").await.starts_with("503"));
    assert!(ask(at, "GET /metrics", "").await.contains("visits 3"));
    assert!(ask(at, "GET /", "").await.contains("x-request-id: "));
    assert!(ask(at, "GET /", "x-request-id: mine").await.contains("x-request-id: mine"));
}

#[tokio::test]
async fn tokens_are_required_and_follow_their_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "\u{feff}old \r\n\r\n# a comment\r\n").unwrap();
    let listener = Listener::new("0").tokens(file.path()).public("/size");
    let server = start(listener.metrics(Metrics::rendered_by(String::new))).await;
    let at = server.address();
    for line in ["GET /", "GET /metrics", "GET /missing"] {
        assert!(ask(at, line, "").await.starts_with("401"), "{line}");
    }
    for line in ["GET /readyz", "POST /size"] {
        assert!(ask(at, line, "").await.starts_with("200"), "{line}");
    }
    assert!(ask(at, "GET /", "authorization: bearer old").await.starts_with("200"));
    fs::write(&file, "new").unwrap();
    eventually(async || ask(at, "GET /", "authorization: Bearer new").await.starts_with("200"))
        .await;
    assert!(ask(at, "GET /", "authorization: Bearer old").await.starts_with("401"));
}

#[tokio::test]
async fn browsers_get_cors_headers_and_compression() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "secret").unwrap();
    let listener = Listener::new("0").tokens(file.path()).cors("https://a.example/").compression();
    let server = start(listener).await;
    let at = server.address();
    let preflight = ask(at, "OPTIONS /size", "origin: https://a.example").await;
    assert!(preflight.starts_with("200") && preflight.contains("allow-origin: https://a.example"));
    assert!(!ask(at, "OPTIONS /size", "origin: https://b.example").await.contains("allow-origin"));
    let page = ask(at, "GET /", "authorization: Bearer secret\r\naccept-encoding: gzip").await;
    assert!(page.contains("content-encoding: gzip"));
}

#[tokio::test]
async fn without_tokens_foreign_names_and_pages_are_refused() {
    let listener = Listener::new("0").allow_host("proxy.example").cors("https://a.example/");
    let server = start(listener).await;
    for (headers, status) in [
        ("host: localhost:80", "200"),
        ("host: [::1]:80", "200"),
        ("host: Proxy.example:443", "200"),
        ("host: localhost.b.example", "403"),
        ("host: b.example\r\norigin: http://b.example", "403"),
        ("host: localhost:80\r\norigin: http://localhost:80", "200"),
        ("host: localhost:80\r\norigin: http://localhost:81", "403"),
        ("origin: https://a.example", "200"),
        ("origin: https://b.example\r\nsec-fetch-site: same-origin", "200"),
        ("origin: null", "403"),
    ] {
        assert!(
            ask(server.address(), "POST /size", headers).await.starts_with(status),
            "{headers}"
        );
    }
    let server = start(Listener::new("0").metrics(Metrics::rendered_by(String::new))).await;
    assert!(ask(server.address(), "GET /metrics", "host: b.example").await.starts_with("403"));
    assert!(ask(server.address(), "GET /healthz", "host: b.example").await.starts_with("200"));
}

/// Writes a new certificate with its key, and returns a client that trusts only this one.
fn renew(file: &Path) -> TlsConnector {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::write(file, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    #[allow(deprecated, reason = "aws-lc would be one more library to build")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider);
    let config =
        config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    Arc::new(config.with_no_client_auth()).into()
}

#[tokio::test]
async fn a_renewed_certificate_is_served_without_a_restart() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let first = renew(file.path());
    let server = start(Listener::new("0").tls(file.path(), file.path())).await;
    let connect = async |client: &TlsConnector| {
        let stream = TcpStream::connect(server.address()).await.unwrap();
        client.connect("localhost".try_into().unwrap(), stream).await
    };
    let stream = connect(&first).await.unwrap();
    assert!(exchange(stream, "GET / HTTP/1.0\r\n\r\n").await.ends_with("hello"));
    let second = renew(file.path());
    eventually(async || connect(&second).await.is_ok()).await;
    assert!(connect(&first).await.is_err());
}

#[tokio::test]
async fn wrong_settings_are_explained() {
    let empty = tempfile::NamedTempFile::new().unwrap();
    let other = start(Listener::new("0")).await;
    for (listener, expected) in [
        (Listener::new(other.address().to_string()), "use a free PORT"),
        (Listener::new("0").tokens(empty.path()), "has no token"),
        (Listener::new("0").tls(empty.path(), empty.path()), "PEM"),
        (Listener::new("0").token(""), "ASCII without spaces"),
        (Listener::new("0").cors("a.example"), "not an origin"),
    ] {
        let error = listener.start(Router::new()).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn large_requests_are_refused() {
    let server =
        start(limited(|limits| (limits.body_bytes_max, limits.header_bytes_max) = (4, 0))).await;
    let post = async |rest| ask(server.address(), "POST /size", rest).await;
    assert!(post("content-length: 4\r\n\r\nabcd").await.ends_with("\n4"));
    assert!(post("content-length: 5").await.starts_with("413"));
    assert!(post("transfer-encoding: chunked\r\n\r\n5\r\nabcde\r\n0").await.starts_with("413"));
    let long = format!("long: {}", "x".repeat(20_000));
    assert!(post(&long).await.starts_with("431"));
}

#[tokio::test]
async fn clients_that_stop_sending_time_out() {
    let brief = Duration::from_millis(20);
    let server = start(limited(|limits| limits.body_timeout = brief)).await;
    assert!(ask(server.address(), "POST /size", "content-length: 9").await.starts_with("408"));
    let server = start(limited(|limits| limits.header_timeout = brief)).await;
    assert_eq!(exchange(TcpStream::connect(server.address()).await.unwrap(), "").await, "");
}

#[tokio::test]
async fn a_client_that_stops_reading_frees_its_connection_for_others() {
    let listener = limited(|limits| {
        (limits.connections_max, limits.write_timeout) = (1, Duration::from_millis(20));
    });
    let router = Router::new().route("/", get(async || vec![0_u8; 64 << 20]));
    let server = listener.start(router).await.unwrap();
    let mut first = send(server.address(), "GET / HTTP/1.1\r\n\r\n").await;
    read_until(&mut first, "200 OK").await;
    eventually(async || ask(server.address(), "HEAD /", "").await.starts_with("200")).await;
}

#[tokio::test]
async fn a_busy_client_gets_one_more_answer_on_its_connection_after_the_port_has_closed() {
    let server = start(Listener::new("0")).await;
    let request = "POST /size HTTP/1.1\r\ncontent-length: 1\r\n\r\nx";
    let mut kept = send(server.address(), request).await;
    read_until(&mut kept, "\r\n\r\n1").await;
    let (at, drain) = (server.address(), tokio::spawn(server.drain()));
    eventually(async || TcpStream::connect(at).await.is_err()).await;
    let last = exchange(kept, request).await;
    assert!(last.starts_with("HTTP/1.1 200") && last.contains("connection: close"), "{last}");
    drain.await.unwrap();
}

#[tokio::test]
async fn draining_closes_idle_connections_and_finishes_open_requests() {
    let barrier = Arc::new(Barrier::new(2));
    let in_handler = barrier.clone();
    let slow = move || async move {
        in_handler.wait().await;
        in_handler.wait().await;
        "done"
    };
    let server = Listener::new("0").start(Router::new().route("/", get(slow))).await.unwrap();
    let idle = TcpStream::connect(server.address()).await.unwrap();
    let open = tokio::spawn(ask(server.address(), "GET /", ""));
    barrier.wait().await;
    let drain = tokio::spawn(server.drain());
    assert_eq!(exchange(idle, "").await, "");
    assert!(!drain.is_finished());
    barrier.wait().await;
    assert!(open.await.unwrap().ends_with("done"));
    drain.await.unwrap();
}
