//! The WebSockets of axum behind the listener.

use axum::extract::ws::{Message, WebSocketUpgrade};
use axum::http::HeaderMap;
use axum::routing::get;
use axum::{Extension, Router};
use mobula_http::{Closing, Listener, Server};
use mobula_node::testing::{eventually, in_time};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::{ask, limited, renew};

/// A text frame with `hi` and a mask of zeros, and its echo.
const HI: (&[u8], &[u8]) = (b"\x81\x82\0\0\0\0hi", b"\x81\x02hi");

async fn echo(listener: Listener) -> Server {
    let echo = async |upgrade: WebSocketUpgrade, closing: Extension<Closing>, all: HeaderMap| {
        assert!(!format!("{all:?}").contains("secret"), "the handler sees the token");
        upgrade.protocols(["chat"]).on_upgrade(async move |mut socket| {
            loop {
                let answer = tokio::select! {
                    Some(Ok(message)) = socket.recv() => message,
                    () = closing.begun() => break,
                };
                socket.send(answer).await.unwrap();
            }
            let _ = socket.send(Message::Close(None)).await;
        })
    };
    listener.compression().start(Router::new().route("/", get(echo))).await.unwrap()
}

/// Sends the handshake with a first frame behind it, and returns the head of the response.
async fn open(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), headers: &str) -> String {
    let request = format!(
        "GET / HTTP/1.1\r\nconnection: upgrade\r\nupgrade: websocket\r\naccept-encoding: gzip\r\n\
         sec-websocket-version: 13\r\nsec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n{headers}\r\n"
    );
    stream.write_all(&[request.as_bytes(), HI.0].concat()).await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(in_time(stream.read_u8()).await.unwrap().into());
    }
    if head.starts_with("HTTP/1.1 101") {
        let mut frame = [0; HI.1.len()];
        in_time(stream.read_exact(&mut frame)).await.unwrap();
        assert_eq!(frame, HI.1);
    }
    head
}

async fn connect(server: &Server) -> TcpStream {
    TcpStream::connect(server.address()).await.unwrap()
}

#[tokio::test]
async fn a_websocket_works_over_tls_and_can_say_goodbye_in_a_drain() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let client = renew(file.path());
    let server = echo(Listener::new("0").tls(file.path(), file.path())).await;
    let stream = client.connect("localhost".try_into().unwrap(), connect(&server).await);
    let mut stream = stream.await.unwrap();
    assert!(open(&mut stream, "").await.starts_with("HTTP/1.1 101"));
    let drain = tokio::spawn(server.drain());
    let mut rest = Vec::new();
    in_time(stream.read_to_end(&mut rest)).await.unwrap();
    assert_eq!(rest, b"\x88\0");
    drop(stream);
    in_time(drain).await.unwrap();
}

#[tokio::test]
async fn a_websocket_keeps_its_place_until_its_client_leaves() {
    let server = echo(limited(|limits| limits.connections_max = 1)).await;
    let mut stream = connect(&server).await;
    assert!(open(&mut stream, "").await.starts_with("HTTP/1.1 101"));
    assert!(ask(server.address(), "GET /missing", "").await.starts_with("503"));
    drop(stream);
    eventually(async || ask(server.address(), "GET /missing", "").await.starts_with("404")).await;
}

#[tokio::test]
async fn a_browser_sends_its_token_among_the_protocols() {
    let server = echo(Listener::new("0").token("secret")).await;
    for (protocols, expected) in [
        ("chat", "HTTP/1.1 401"),
        ("bearer, wrong", "HTTP/1.1 401"),
        ("bearer, secret", "sec-websocket-protocol: bearer\r\n"),
        ("chat, bearer, secret", "sec-websocket-protocol: chat\r\n"),
    ] {
        let header = format!("sec-websocket-protocol: {protocols}\r\n");
        let head = open(&mut connect(&server).await, &header).await;
        assert!(head.contains(expected), "{protocols}: {head}");
    }
}

#[tokio::test]
async fn without_tokens_a_foreign_page_gets_no_websocket() {
    let server = echo(Listener::new("0")).await;
    let head = open(&mut connect(&server).await, "origin: https://b.example\r\n").await;
    assert!(head.starts_with("HTTP/1.1 403"), "{head}");
}
