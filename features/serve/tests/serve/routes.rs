//! Requests and responses.

use mobula_serve::{Http, Listener};

use crate::client::{FORM, FORM_BODY, ask, eventually, read, send, soon};
use crate::warnings::Warnings;
use crate::worker::{Msg, Scene};

#[tokio::test]
async fn json_queries_and_uploads_reach_the_actor() {
    let scene = Scene::new(|service| service).await;
    let body = "\u{feff}[{\"dividend\": 9, \"divisor\": 2}]\r\n";
    assert_eq!(ask(scene.at, "POST /divide", body).await.body, "[4]");
    assert_eq!(ask(scene.at, "GET /remainder?dividend=9&divisor=7", "").await.body, "2");
    assert_eq!(ask(scene.at, "POST /size", &"x".repeat(3 << 20)).await.json(), 3 << 20);
    assert_eq!(ask(scene.at, FORM, FORM_BODY).await.body, "5");
}

#[tokio::test]
async fn a_route_that_would_send_an_error_as_a_success_is_reported() {
    let (warnings, scene) = (Warnings::watch(), Scene::new(|service| service).await);
    assert_eq!(warnings.count("status 200"), 0);
    let _ = Http::new().post("/divide", &scene.service, Msg::Divide);
    assert_eq!(warnings.count("use `try_post`"), 1);
}

#[tokio::test]
async fn errors_are_json_and_name_the_field() {
    let scene = Scene::new(|service| service).await;
    let divide = async |body| ask(scene.at, "POST /divide", body).await;
    divide(r#"[{"dividend": "9"}]"#).await.assert_invalid("[0].dividend");
    divide(r#"[{"dividend": 9}]"#).await.assert_invalid("[0].divisor");
    divide(r#"[{"dividend": 9, "divisor": 0}]"#).await.assert_invalid("divisor");
    for (head, body, status) in [
        ("POST /divide", "", 400),
        ("POST /divide", "[] x", 400),
        ("POST /divide\r\nrequest-timeout: soon", "[]", 400),
        (FORM, &FORM_BODY[..70], 400),
        ("GET /nothing", "", 404),
        ("GET /divide", "", 405),
        ("GET /remainder?dividend=x", "", 422),
        ("GET /divide-one?dividend=9&divisor=0", "", 422),
    ] {
        let response = ask(scene.at, head, body).await;
        assert_eq!(response.status, status, "{head} {body}");
        assert!(response.json()["error"]["message"].is_string());
    }
}

#[tokio::test]
async fn the_routes_are_described() {
    let scene = Scene::new(|service| service).await;
    let paths = &ask(scene.at, "GET /openapi.json", "").await.json()["paths"];
    let schema = &paths["/divide"]["post"]["requestBody"]["content"]["application/json"]["schema"];
    assert_eq!(schema["items"]["properties"]["divisor"]["type"], "integer");
    assert_eq!(paths["/remainder"]["get"]["parameters"][0]["name"], "dividend");
}

#[tokio::test]
async fn items_are_events_and_a_failure_is_a_status_or_the_last_event() {
    let scene = Scene::new(|service| service).await;
    let words = async |text: &str| ask(scene.at, "POST /words", &format!("{text:?}")).await;
    assert_eq!(words("a\n b").await.events(), [r#""a\n ""#, r#""b""#]);
    assert_eq!(words(&"a ".repeat(500)).await.events().len(), 500);
    assert_eq!(words("").await.body, "");
    assert_eq!(words("FAIL").await.status, 500);
    assert_eq!(words("GONE").await.status, 410);
    assert!(words("a FAIL").await.body.starts_with("data: \"a \"\n\nevent: error\ndata: {"));
}

/// BP-1, BD-2.
#[tokio::test]
async fn a_client_that_leaves_stops_its_work_whether_it_runs_or_waits() {
    let mut scene = Scene::new(|service| service).await;
    let running = send(scene.at, "POST /hold", "1").await;
    let held = scene.held().await;
    drop(running);
    soon(held.reply.abandoned()).await;
    // The replica is busy until it drops the reply.
    let waiting = send(scene.at, "POST /hold", "2").await;
    eventually(async || scene.service.status().stable.waiting == 1).await;
    drop(waiting);
    eventually(async || scene.service.status().stable.waiting == 0).await;
    drop(held);
    let _next = send(scene.at, "POST /hold", "3").await;
    assert_eq!(scene.held().await.number, 3);
    assert_eq!(scene.service.status().stable.cancelled, 2);
}

#[tokio::test]
async fn a_client_that_leaves_a_stream_frees_the_replica() {
    let scene = Scene::new(|service| service).await;
    let stream = send(scene.at, "POST /words", r#""a WAIT""#).await;
    soon(stream.peek(&mut [0])).await.unwrap();
    drop(stream);
    assert_eq!(ask(scene.at, "GET /version", "").await.body, "1");
}

/// BQ-1.
#[tokio::test]
async fn requests_beyond_their_deadline_or_the_queue_are_refused_before_they_run() {
    let mut scene = Scene::new(|service| service.queue(1)).await;
    let _running = send(scene.at, "POST /hold", "1").await;
    let held = scene.held().await;
    assert_eq!(ask(scene.at, "POST /hold\r\nrequest-timeout: 0.02", "2").await.status, 503);
    let _waiting = send(scene.at, "POST /hold", "3").await;
    eventually(async || scene.service.status().stable.waiting == 1).await;
    let refused = ask(scene.at, "POST /hold", "4").await;
    assert!(refused.status == 503 && refused.head.contains("retry-after: 1"));
    drop(held);
    assert_eq!(scene.held().await.number, 3);
}

#[tokio::test]
async fn a_request_that_runs_past_its_deadline_is_a_504_and_is_abandoned() {
    let mut scene = Scene::new(|service| service).await;
    // On a busy machine, the deadline can pass before the request runs.
    eventually(async || ask(scene.at, "POST /hold\r\ngrpc-timeout: 2S", "1").await.status == 504)
        .await;
    assert!(scene.held().await.reply.is_abandoned());
}

/// BD-1.
#[tokio::test]
async fn after_a_crash_only_the_request_that_had_not_run_is_retried() {
    let mut scene = Scene::new(|service| service.concurrency(2)).await;
    let first = send(scene.at, "POST /block", "1").await;
    let held = scene.held().await;
    let second = send(scene.at, "POST /hold", "2").await;
    eventually(async || scene.service.status().stable.open == 2).await;
    held.replica.kill();
    assert_eq!(read(first).await.status, 502);
    let retried = scene.held().await;
    assert_ne!(retried.replica, held.replica);
    retried.reply.send(retried.number);
    assert_eq!(read(second).await.body, "2");
}

#[tokio::test]
async fn a_request_runs_once_whatever_its_headers_say() {
    let (warnings, mut scene) = (Warnings::watch(), Scene::new(|service| service).await);
    let request = send(scene.at, "POST /hold\r\nidempotency-key: k", "1").await;
    drop(scene.held().await);
    let response = read(request).await;
    assert_eq!(response.status, 502);
    assert!(response.head.contains("x-should-retry: false"));
    ask(scene.at, "POST /hold\r\nidempotency-key: k", "no number").await;
    assert_eq!(warnings.count("Idempotency-Key"), 1);
}

/// BD-1.
#[tokio::test]
async fn an_idempotent_route_gets_one_more_attempt() {
    let mut scene = Scene::new(|service| service).await;
    let request = send(scene.at, "POST /hold-twice", "1").await;
    drop(scene.held().await);
    drop(scene.held().await);
    assert_eq!(read(request).await.status, 502);
    let counted =
        r#"mobula_serve_responses_total{service="worker",route="/hold-twice",status="502"} 1"#;
    assert!(ask(scene.at, "GET /metrics", "").await.body.contains(counted));
}

#[tokio::test]
async fn a_link_on_a_foreign_page_runs_no_handler_but_opens_the_description() {
    let scene = Scene::new(|service| service).await;
    let link =
        "\r\nsec-fetch-site: cross-site\r\nsec-fetch-mode: navigate\r\nsec-fetch-dest: document";
    assert_eq!(ask(scene.at, &format!("GET /version{link}"), "").await.status, 403);
    assert_eq!(ask(scene.at, &format!("GET /docs{link}"), "").await.status, 200);
}

#[tokio::test]
async fn the_description_says_which_bodies_and_tokens_are_required() {
    let scene = Scene::new(|service| service).await;
    let http = Http::new().post("/hold", &scene.service, Msg::Hold).post(
        "/batch",
        &scene.service,
        Msg::Batch,
    );
    let server = http.listen(Listener::new("0").token("t")).start().await.unwrap();
    let description =
        ask(server.address(), "GET /openapi.json\r\nauthorization: Bearer t", "").await.json();
    let is_required =
        |path: &str| description["paths"][path]["post"]["requestBody"]["required"].as_bool();
    assert_eq!([is_required("/hold"), is_required("/batch")], [Some(true), Some(false)]);
    assert_eq!(description["components"]["securitySchemes"]["token"]["scheme"], "bearer");
}

#[tokio::test]
async fn the_sizes_of_batches_are_a_metric() {
    let scene = Scene::new(|service| service.concurrency(3)).await;
    futures::future::join_all((0..6).map(|_| ask(scene.at, "POST /batch", ""))).await;
    let metrics = ask(scene.at, "GET /metrics", "").await.body;
    let value = |name| metrics.lines().find(|line| line.starts_with(name))?.rsplit(' ').next();
    assert_eq!(value("mobula_batch_messages_count"), Some("2"), "{metrics}");
    assert_eq!(value("mobula_batch_messages_sum"), Some("6"));
}
