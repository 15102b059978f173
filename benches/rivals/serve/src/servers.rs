//! The same two routes, on bare axum and on services with one replica, and a scripted model.

use axum::response::sse::{Event, Sse};
use axum::routing::{get, post};
use axum::serve::ListenerExt;
use axum::{Json, Router};
use mobula_actors::{Actor, Context, Fault, Reply, StreamSender, protocol};
use mobula_node::Node;
use mobula_serve::{Http, Service};
use rivals_harness::Outcome;
use serde::{Deserialize, Serialize};

pub const ADDRESS: &str = "127.0.0.1:8000";
pub const CHAT: &str = "/v1/chat/completions";

#[derive(Serialize, Deserialize)]
struct Input {
    x: u64,
}

#[derive(Serialize, Deserialize)]
struct Output {
    y: u64,
}

pub async fn axum() -> Outcome<()> {
    let echo = async |Json(Input { x })| Json(Output { y: x });
    let count = async |Json(Input { x })| {
        Sse::new(futures::stream::iter((0..x).map(|y| Event::default().json_data(Output { y }))))
    };
    let router = Router::new().route("/", post(echo)).route("/events", post(count));
    listen(ADDRESS, router).await
}

/// A model server that streams one token at once.
pub async fn model(address: &str) -> Outcome<()> {
    let chat = async |_: Json<serde_json::Value>| {
        let events = [r#"{"choices":[{"index":0,"delta":{"content":"Hi"}}]}"#, "[DONE]"];
        Sse::new(futures::stream::iter(events.map(|it| Ok::<_, !>(Event::default().data(it)))))
    };
    listen(address, Router::new().route("/health", get(async || ())).route(CHAT, post(chat))).await
}

pub async fn mobula() -> Outcome<()> {
    let node = Node::local();
    let noop = Service::new("noop", Noop::spec(())).start(&node).await?;
    let count = Service::new("count", Noop::spec(())).concurrency(256).start(&node).await?;
    let http =
        Http::new().post("/", &noop, NoopMsg::Echo).events("/events", &count, NoopMsg::Count);
    Ok(http.listen(ADDRESS).serve(&node).await?)
}

async fn listen(address: &str, router: Router) -> Outcome<()> {
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("listening on {address}");
    Ok(axum::serve(listener.tap_io(|stream| drop(stream.set_nodelay(true))), router).await?)
}

#[derive(Serialize, Deserialize)]
enum NoopMsg {
    Echo(Input, Reply<Output>),
    Count(Input, StreamSender<Output>),
}
protocol!(NoopMsg = "rivals.noop/1");

struct Noop;

impl Actor for Noop {
    type Args = ();
    type Msg = NoopMsg;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self)
    }

    async fn handle(&mut self, message: NoopMsg, _: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            NoopMsg::Echo(Input { x }, reply) => reply.send(Output { y: x }),
            NoopMsg::Count(Input { x }, sender) => drop(tokio::spawn(count(x, sender))),
        }
        Ok(())
    }
}

async fn count(to: u64, mut sender: StreamSender<Output>) {
    for y in 0..to {
        if sender.send(Output { y }).await.is_err() {
            return;
        }
    }
    sender.finish();
}
