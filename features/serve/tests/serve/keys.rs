//! Routes to entities, workflows and keyed actors.

use std::net::SocketAddr;
use std::time::Duration;

use mobula_actors::{Actor, Context, Fault, Reply, kind, protocol};
use mobula_durable::{Durable, DurableBuilder, Entity, Flow, Journal, Tx, Workflow};
use mobula_keyed::KeyedBuilder;
use mobula_node::Node;
use mobula_serve::{Failure, Http, Limits, Listener, Server};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::TcpStream;

use crate::client::{ask, eventually, send, soon};

#[derive(Serialize, Deserialize)]
enum JarMsg {
    Add(i64, Reply<Result<i64, Failure>>),
    Count((), Reply<(String, i64)>),
}
protocol!(JarMsg = "test.jar/1");

#[derive(Default, Serialize, Deserialize)]
struct Jar(i64);

impl Entity for Jar {
    const KIND: &'static str = "test.jar";
    type Msg = JarMsg;
    type Event = i64;

    fn apply(&mut self, coins: i64) {
        self.0 += coins;
    }

    async fn handle(&self, message: JarMsg, tx: &mut Tx<Self>) -> Result<(), Fault> {
        match message {
            JarMsg::Add(0, _) => return Err(Fault::new("nothing to add")),
            JarMsg::Add(coins, reply) if self.0 + coins < 0 => {
                tx.reply(reply, Err(Failure::new(402, "too few coins")));
            }
            JarMsg::Add(coins, reply) => {
                tx.persist(coins);
                tx.reply(reply, Ok(self.0 + coins));
            }
            JarMsg::Count((), reply) => tx.reply(reply, (tx.key().to_owned(), self.0)),
        }
        Ok(())
    }
}

struct Pocket(String, i64);
kind!(Pocket = "test.pocket");

impl Actor for Pocket {
    type Args = String;
    type Msg = JarMsg;

    async fn start(key: String, _: &mut Context<Self>) -> Result<Self, Fault> {
        if key == "torn" { Err(Fault::new("the tailor is away")) } else { Ok(Self(key, 0)) }
    }

    async fn handle(&mut self, message: JarMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            JarMsg::Add(coins, reply) => {
                self.1 += coins;
                reply.send(Ok(self.1));
            }
            JarMsg::Count((), reply) => reply.send((self.0.clone(), self.1)),
        }
        Ok(())
    }
}

/// Adds two signals to its input, and writes each sum.
struct Sum;

impl Workflow for Sum {
    const KIND: &'static str = "test.sum/1";
    type Input = u64;
    type Output = u64;

    async fn run(flow: &mut Flow, mut sum: u64) -> Result<u64, Fault> {
        for _ in 0..2 {
            flow.publish("sum", sum)?;
            sum += flow.signal("add", Duration::MAX).await?.unwrap_or(0);
            flow.step("show", |run| async move { run.write(&sum) }).await?;
        }
        Ok(sum)
    }
}

async fn start() -> (Node, Server, SocketAddr) {
    let durable = Durable::new(Journal::memory().await.unwrap()).entity::<Jar>().workflow::<Sum>();
    let node = Node::builder().durable(durable).host_keyed::<Pocket>().start().await.unwrap();
    let mut limits = Limits::default();
    limits.drain_timeout = Duration::from_hours(1);
    let http = Http::new()
        .entity::<Jar>(&node, "/jars/{jar}", |jar| {
            let without_thirteen = |coins| (coins != 13).then_some(coins);
            jar.get("", JarMsg::Count)
                .try_post("/coins", JarMsg::Add)
                .events("/events", without_thirteen)
        })
        .keyed::<Pocket>(&node, "/pockets/{pocket}", |pocket| {
            pocket.get("", JarMsg::Count).try_post("/coins", JarMsg::Add)
        })
        .workflow::<Sum>(&node, "/sums/{id}", |sum| {
            let sum = sum.start().status().signal::<u64>("add").cancel().stream::<u64>();
            sum.list().info().published::<u64>("sum").signal_outcome()
        });
    let server = http.listen(Listener::new("0").limits(limits)).start().await.unwrap();
    let at = server.address();
    (node, server, at)
}

async fn expect(at: SocketAddr, requests: &[(&str, &str, u16, &str)]) {
    for (head, body, status, text) in requests {
        let response = ask(at, &head.replace(" key=", "\r\nIdempotency-Key: "), body).await;
        assert!(
            response.status == *status && response.body.contains(text),
            "{head} {body}: {response:?}"
        );
    }
}

#[tokio::test]
async fn a_repeated_request_to_an_entity_gets_the_stored_answer() {
    let (_node, _server, at) = start().await;
    let long = format!("GET /jars/{}", "x".repeat(256));
    expect(
        at,
        &[
            ("POST /jars/a%2F%C5%81/coins key=1", "5", 200, "5"),
            ("POST /jars/a%2F%C5%81/coins key=2", "-6", 402, "too few coins"),
            ("POST /jars/a%2F%C5%81/coins", "2", 200, "7"),
            ("POST /jars/a%2F%C5%81/coins key=1", "5", 200, "5"),
            ("POST /jars/a%2F%C5%81/coins key=2", "-6", 402, "too few coins"),
            ("POST /jars/a%2F%C5%81/coins key=1", "6", 422, "a different request"),
            ("POST /jars/a%2F%C5%81/coins key=", "6", 400, "Idempotency-Key"),
            ("POST /jars/a%2F%C5%81/coins key=3", "0", 500, "nothing is stored: nothing to add"),
            ("POST /jars/a%2F%C5%81/coins key=3", "\"1\"", 422, "expected i64"),
            ("GET /jars/a%2F%C5%81", "", 200, r#"["a/Ł",7]"#),
            (&long, "", 400, "the limit is 255"),
        ],
    )
    .await;
}

#[tokio::test]
async fn a_repeated_request_to_a_keyed_actor_gets_the_stored_answer() {
    let (_node, _server, at) = start().await;
    expect(
        at,
        &[
            ("POST /pockets/left/coins", "5", 200, "5"),
            ("POST /pockets/left/coins key=1", "2", 200, "7"),
            ("POST /pockets/left/coins", "1", 200, "8"),
            ("POST /pockets/left/coins key=1", "2", 200, "7"),
            ("POST /pockets/left/coins key=1", "3", 422, "a different request"),
            ("POST /pockets/left/coins key=", "3", 400, "Idempotency-Key"),
            ("POST /pockets/right/coins key=1", "3", 200, "3"),
            ("GET /pockets/left key=1", "", 200, r#"["left",8]"#),
            ("GET /pockets/torn", "", 503, "the tailor is away"),
            ("POST /pockets//coins", "5", 404, "is empty"),
        ],
    )
    .await;
}

#[tokio::test]
async fn a_workflow_is_started_signalled_read_and_cancelled() {
    let (_node, _server, at) = start().await;
    expect(
        at,
        &[
            ("GET /sums/7", "", 404, "no workflow has this id"),
            ("POST /sums/7", "100", 200, r#""status":"waiting""#),
            ("POST /sums/7", " 100", 200, "waiting"),
            ("POST /sums/7", "101", 409, "another input"),
            ("GET /sums?waits_for=add", "", 200, r#""id":"7""#),
            ("POST /sums/7/add", "true", 422, "expected u64"),
            ("POST /sums/7/add key=a", "1", 200, ""),
            ("POST /sums/7/add key=a", "1", 200, ""),
            ("POST /sums/7/add key=a", "2", 422, "a different request"),
            ("GET /sums/7/signals?key=a", "", 200, "taken"),
            ("GET /sums/7/signals", "", 422, "key"),
            ("GET /sums/7/info", "", 200, r#""published":{"sum":10"#),
            ("GET /sums/7/sum", "", 200, "10"),
            ("GET /sums?status=completed", "", 200, r#"{"workflows":[],"next":null}"#),
            ("GET /sums?state=waiting", "", 422, "state"),
            ("POST /sums/7/add", "10", 200, ""),
            ("GET /sums/7/stream", "", 200, "event: end"),
            ("GET /sums/7", "", 200, r#"{"status":"completed","reason":"","output":111}"#),
            ("POST /sums/7/add", "1", 409, "has ended"),
            ("POST /sums/8", "0", 200, ""),
            ("POST /sums/8/cancel", "", 200, ""),
        ],
    )
    .await;
    eventually(async || ask(at, "GET /sums/8", "").await.json()["status"] == "cancelled").await;
}

#[tokio::test]
async fn the_routes_are_described_with_their_keys() {
    let (_node, _server, at) = start().await;
    let paths = &ask(at, "GET /openapi.json", "").await.json()["paths"];
    let parameters = |path: &str| {
        let all = paths[path]["post"]["parameters"].as_array().unwrap().iter();
        json!(Vec::from_iter(all.map(|it| [&it["in"], &it["name"]])))
    };
    assert_eq!(
        parameters("/jars/{jar}/coins"),
        json!([["header", "Idempotency-Key"], ["path", "jar"]])
    );
    assert_eq!(
        parameters("/pockets/{pocket}/coins"),
        json!([["header", "Idempotency-Key"], ["path", "pocket"]])
    );
    let status = &paths["/sums/{id}"]["get"]["responses"]["200"]["content"]["application/json"];
    assert_eq!(status["schema"]["properties"]["output"]["anyOf"][0]["type"], "integer");
}

/// Keeps the id of the last event, as a browser does.
struct EventSource(Lines<BufReader<TcpStream>>, String);

impl EventSource {
    async fn open(at: SocketAddr, head: &str) -> Self {
        let mut source = Self(BufReader::new(send(at, head, "").await).lines(), String::new());
        source.next("id: ").await;
        source
    }

    async fn next(&mut self, field: &str) -> Option<String> {
        loop {
            let line = soon(self.0.next_line()).await.unwrap()?;
            line.strip_prefix("id: ").inspect(|id| self.1 = id.to_string());
            if let Some(value) = line.strip_prefix(field) {
                return Some(value.to_owned());
            }
        }
    }
}

#[tokio::test]
async fn a_browser_follows_an_entity_resumes_and_does_not_hold_up_a_drain() {
    let (_node, server, at) = start().await;
    let add = async |coins| assert_eq!(ask(at, "POST /jars/a/coins", coins).await.status, 200);
    add("1").await;
    let mut live = EventSource::open(at, "GET /jars/a/events").await;
    for coins in ["2", "13", "3"] {
        add(coins).await;
    }
    assert_eq!(live.next("data: ").await.unwrap(), "2");
    let resume = format!("GET /jars/a/events?after=0\r\nLast-Event-ID: {}", live.1);
    assert_eq!(EventSource::open(at, &resume).await.next("data: ").await.unwrap(), "3");
    assert_eq!(
        EventSource::open(at, "GET /jars/a/events?after=0").await.next("data: ").await.unwrap(),
        "1"
    );
    assert_eq!(
        EventSource::open(at, "GET /jars/a/events?after=99.1").await.next("event: ").await.unwrap(),
        "gap"
    );
    assert_eq!(ask(at, "GET /jars/a/events?after=x", "").await.status, 400);
    assert_eq!(live.next("data: ").await.unwrap(), "3");
    soon(server.drain()).await;
    assert_eq!(live.next("data: ").await, None);
}

#[tokio::test]
async fn a_browser_resumes_the_stream_of_a_workflow_and_stops_at_its_end() {
    let (_node, _server, at) = start().await;
    expect(at, &[("POST /sums/7", "100", 200, ""), ("POST /sums/7/add", "1", 200, "")]).await;
    let mut live = EventSource::open(at, "GET /sums/7/stream").await;
    assert_eq!(live.next("data: ").await.unwrap(), r#"{"step":"show","writer":1,"value":101}"#);
    expect(at, &[("POST /sums/7/add", "10", 200, "")]).await;
    let mut resumed = EventSource::open(at, "GET /sums/7/stream\r\nLast-Event-ID: 1").await;
    for source in [&mut live, &mut resumed] {
        assert!(source.next("data: ").await.unwrap().ends_with(r#""value":111}"#));
        assert_eq!(source.next("data: ").await.unwrap(), r#"{"status":"completed"}"#);
    }
    expect(
        at,
        &[
            ("GET /sums/7/stream\r\nLast-Event-ID: 3", "", 204, ""),
            ("GET /sums/7/stream?after=4", "", 422, "only reached the position 3"),
            ("GET /sums/7/stream?after=x", "", 400, "after"),
            ("GET /sums/8/stream", "", 404, "no workflow has this id"),
        ],
    )
    .await;
}
