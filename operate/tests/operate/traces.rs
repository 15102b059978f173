//! Traces of real processes, as a collector receives them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use mobula_http::{Listener, Server};
use mobula_node::Node;
use mobula_operate::OtlpExporter;
use parking_lot::Mutex;
use serde_json::Value;

use crate::support::{Cluster, eventually};

/// Spans, each with the resource that has sent it.
type Spans = Arc<Mutex<Vec<(String, Value)>>>;

/// Starts a collector that refuses its first request.
async fn collector(spans: Spans) -> Server {
    let is_ready = Arc::new(AtomicBool::new(false));
    let collect = move |Json(request): Json<Value>| async move {
        if !is_ready.swap(true, Ordering::SeqCst) {
            return StatusCode::SERVICE_UNAVAILABLE;
        }
        let sent = &request["resourceSpans"][0];
        let list = sent["scopeSpans"][0]["spans"].as_array().unwrap();
        spans.lock().extend(list.iter().map(|span| (sent["resource"].to_string(), span.clone())));
        StatusCode::OK
    };
    Listener::new("127.0.0.1:0")
        .start(Router::new().route("/v1/traces", post(collect)))
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_through_five_actors_on_three_nodes_is_one_trace() {
    let spans = Spans::default();
    let server = collector(spans.clone()).await;
    let cluster = Cluster::run_with("3", &["relay"], &[("MOBULA_OTLP", &server.url())]);
    eventually("request receive Relay receive Relay Relay receive Relay receive Relay.", || {
        let spans = spans.lock();
        let child_of = |id: &Value| spans.iter().find(|(_, span)| span["parentSpanId"] == *id);
        let chain =
            std::iter::successors(child_of(&Value::Null), |(_, span)| child_of(&span["spanId"]));
        let names: Vec<_> = chain.filter_map(|(_, span)| span["name"].as_str()).collect();
        format!("{}.\n{}", names.join(" "), cluster.launcher.output())
    });
    let spans = spans.lock();
    assert!(spans.iter().all(|(_, span)| span["traceId"] == spans[0].1["traceId"]));
    assert_eq!(spans.iter().map(|(node, _)| node).collect::<BTreeSet<_>>().len(), 3);
    let (_, failed) = spans.iter().find(|(_, span)| span["status"]["code"] == 2).unwrap();
    assert_eq!(failed["events"][0]["name"], "the end of the chain");
}

#[tokio::test]
async fn an_endpoint_that_cannot_work_is_refused() {
    for endpoint in ["", "127.0.0.1:1", "https://127.0.0.1:1"] {
        let error = Node::builder().with(OtlpExporter::new(endpoint)).start().await.unwrap_err();
        assert!(error.to_string().contains("expected http://HOST:PORT"), "{error}");
    }
}
