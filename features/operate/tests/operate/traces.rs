//! Traces of real processes, as a collector receives them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{self, Next};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures::{StreamExt, stream};
use mobula_http::{Listener, Server};
use mobula_node::{Node, testing};
use mobula_operate::{OtlpExporter, tracestate};
use mobula_serve::Http;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tracing_subscriber::prelude::*;

use crate::support::{Cluster, eventually};

/// Spans, each with the resource that has sent it and its header `X-Tenant`.
type Spans = Arc<Mutex<Vec<(String, Value)>>>;

/// Starts a collector that refuses its first request.
async fn collector(listener: Listener, spans: Spans) -> Server {
    listener.start(routes(spans)).await.unwrap()
}

fn routes(spans: Spans) -> Router {
    let is_ready = Arc::new(AtomicBool::new(false));
    let collect = move |headers: HeaderMap, Json(request): Json<Value>| async move {
        if !is_ready.swap(true, Ordering::SeqCst) {
            return StatusCode::SERVICE_UNAVAILABLE;
        }
        let sent = &request["resourceSpans"][0];
        let list = sent["scopeSpans"][0]["spans"].as_array().unwrap();
        let sender = format!("{} {:?}", sent["resource"], headers.get("x-tenant"));
        spans.lock().extend(list.iter().map(|span| (sender.clone(), span.clone())));
        StatusCode::OK
    };
    Router::new().route("/v1/traces", post(collect))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_through_five_actors_on_three_nodes_is_one_trace_over_tls() {
    let spans = Spans::default();
    let (folder, own) = (
        tempfile::tempdir().unwrap(),
        rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap(),
    );
    let [certificate, key] = ["certificate", "key"].map(|name| folder.path().join(name));
    std::fs::write(&certificate, own.cert.pem()).unwrap();
    std::fs::write(&key, own.signing_key.serialize_pem()).unwrap();
    std::fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let server =
        collector(Listener::new("127.0.0.1:0").tls(&certificate, key), spans.clone()).await;
    let trusted = ("OTEL_EXPORTER_OTLP_CERTIFICATE", certificate.to_str().unwrap());
    let headers = ("OTEL_EXPORTER_OTLP_HEADERS", "x-other=1, X-Tenant=a%20b");
    let resource = ("OTEL_RESOURCE_ATTRIBUTES", "service.name=till,team=a%2Cb");
    let cluster = Cluster::run_with(
        "3",
        &["relay"],
        &[("MOBULA_OTLP", &server.url()), trusted, headers, resource],
    );
    eventually("request receive Relay receive Relay Relay receive Relay receive Relay.", || {
        let spans = spans.lock();
        let child_of = |id: &Value| spans.iter().find(|(_, span)| span["parentSpanId"] == *id);
        let chain =
            std::iter::successors(child_of(&"".into()), |(_, span)| child_of(&span["spanId"]));
        let names: Vec<_> = chain.filter_map(|(_, span)| span["name"].as_str()).collect();
        format!("{}.\n{}", names.join(" "), cluster.launcher.output())
    });
    let spans = spans.lock();
    assert!(spans.iter().all(|(_, span)| span["traceId"] == spans[0].1["traceId"]));
    assert_eq!(spans.iter().map(|(node, _)| node).collect::<BTreeSet<_>>().len(), 3);
    let sender = &spans[0].0;
    assert!(
        [r#""till""#, r#""a,b""#, r#"Some("a b")"#].iter().all(|it| sender.contains(it)),
        "{sender}"
    );
    let (_, failed) = spans.iter().find(|(_, span)| span["status"]["code"] == 2).unwrap();
    assert_eq!(failed["events"][0]["name"], "the end of the chain");
}

#[tokio::test]
async fn a_request_begins_or_continues_a_trace_and_its_span_lasts_as_long_as_its_stream() {
    let spans = Spans::default();
    let collector = collector(Listener::new("127.0.0.1:0"), spans.clone()).await;
    let exporter = OtlpExporter::new(collector.url());
    let subscriber = tracing_subscriber::registry().with(exporter.layer(1.0));
    let _subscribed = tracing::subscriber::set_default(subscriber);
    let node = Node::builder().with(exporter).start().await.unwrap();
    // The answer has the state for an outgoing request, and then the time at which the stream ends.
    let answer = async || {
        let state = tracing::info_span!("inner").in_scope(tracestate).unwrap_or_default();
        let end = async { SystemTime::UNIX_EPOCH.elapsed().unwrap().as_nanos().to_string() };
        let parts = stream::iter([state + "|"]).chain(stream::once(end));
        (StatusCode::BAD_GATEWAY, Body::from_stream(parts.map(Ok::<_, !>)))
    };
    let routes = Http::new().merge(Router::new().route("/{name}", get(answer)));
    let server = routes.listen("0").on(&node).start().await.unwrap();

    let parent = format!("traceparent: 00-{0:032}-{0:016}-01\r\n", 7);
    let continued = parent + "tracestate: a=1\r\ntracestate: b=2\r\n";
    for (path, headers, state) in
        [("/new", "tracestate: a=1\r\n", ""), ("/old", &continued, "a=1,b=2")]
    {
        let (mut client, mut text) =
            (TcpStream::connect(server.address()).await.unwrap(), String::new());
        client.write_all(format!("GET {path} HTTP/1.0\r\n{headers}\r\n").as_bytes()).await.unwrap();
        client.read_to_string(&mut text).await.unwrap();
        let (passed_on, end) = text.split_once("\r\n\r\n").unwrap().1.split_once('|').unwrap();
        let span = testing::eventually(async || {
            let has_path =
                |(_, span): &&(String, Value)| span["attributes"].to_string().contains(path);
            spans.lock().iter().find(has_path).map(|(_, span)| span.clone())
        })
        .await;
        assert_eq!((passed_on, span["traceState"].as_str().unwrap_or_default()), (state, state));
        assert_eq!(span["traceId"] == format!("{:032}", 7), path == "/old");
        assert!(span["kind"] == 2 && span["endTimeUnixNano"].as_str().unwrap() >= end, "{span}");
        let attributes = span["attributes"].to_string();
        assert!(
            attributes.contains(r#""GET""#) && attributes.contains(r#""intValue":"502""#),
            "{span}"
        );
        assert_eq!(span["status"]["code"], 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_standard_sampler_can_turn_traces_off() {
    let spans = Spans::default();
    let server = collector(Listener::new("127.0.0.1:0"), spans.clone()).await;
    let url = server.url();
    let run = |sampler, attributes| {
        let variables = [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", &*url),
            ("OTEL_TRACES_SAMPLER", sampler),
            ("OTEL_RESOURCE_ATTRIBUTES", attributes),
        ];
        Cluster::run_with("3", &["relay"], &variables)
    };
    let mut off = run("always_off", "sampler=off");
    off.launcher.expect("the end of the chain");
    let _on = run("parentbased_traceidratio", "sampler=on");
    let senders = || spans.lock().iter().map(|(sender, _)| sender.clone()).collect::<String>();
    eventually(r#""on""#, senders);
    // A node exports what is left as it stops.
    off.launcher.signal(rustix::process::Signal::TERM);
    off.launcher.finish(0);
    assert!(!senders().contains(r#""off""#));
}

#[tokio::test]
async fn spans_wait_in_a_bounded_queue_for_a_collector_that_hangs() {
    let spans = Spans::default();
    let (release, released) = watch::channel(false);
    let hang = middleware::from_fn(move |request: Request, next: Next| {
        let mut released = released.clone();
        async move {
            released.wait_for(|is_released| *is_released).await.unwrap();
            next.run(request).await
        }
    });
    let routes = routes(spans.clone()).layer(hang);
    let collector = Listener::new("127.0.0.1:0").start(routes).await.unwrap();
    let exporter = OtlpExporter::new(collector.url());
    let subscriber = tracing_subscriber::registry().with(exporter.layer(1.0));
    let node = Node::builder().with(exporter).start().await.unwrap();
    tracing::subscriber::with_default(subscriber, || {
        for _ in 0..20_000 {
            drop(tracing::info_span!("step"));
        }
    });
    release.send(true).unwrap();
    // A stop waits for a limited time, so it is left only the last batch.
    testing::eventually(async || (spans.lock().len() >= 16_384).then_some(())).await;
    node.stop().await;
    // One batch had left the queue when the collector hung.
    let exported = spans.lock().len();
    assert!((16_384..=16_384 + 512).contains(&exported), "{exported}");
}

#[tokio::test]
async fn an_endpoint_that_cannot_work_is_refused() {
    for endpoint in ["", "127.0.0.1:1", "ftp://127.0.0.1:1"] {
        let error = Node::builder().with(OtlpExporter::new(endpoint)).start().await.unwrap_err();
        assert!(error.to_string().contains("expected http://HOST:PORT"), "{error}");
    }
}
