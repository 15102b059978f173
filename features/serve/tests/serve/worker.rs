//! The actor that the tests serve.

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use mobula_actors::{Actor, ActorRef, Context, Fault, Reply, Spec, StreamSender, kind, protocol};
use mobula_node::Node;
use mobula_serve::{
    ChatItem, EmbeddingRequest, Embeddings, Failure, FullChatRequest, Http, Listener, Metrics,
    ServeContext, Server, Service, ServiceBuilder, Upload,
};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::client::{PATIENCE, soon};

/// The one recorder of this process, which must be installed before any worker starts.
static METRICS: LazyLock<Metrics> = LazyLock::new(|| Metrics::install().unwrap());

/// The time for each word of an endless text.
const PACE: Duration = Duration::from_millis(1);

/// The version that does not start.
pub(crate) const BROKEN: u32 = 0;

#[derive(Serialize, Deserialize)]
pub(crate) struct Division {
    dividend: u32,
    divisor: u32,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Msg {
    Version(Reply<u32>),
    Identify(Reply<ActorRef<Self>>),
    Divide(Vec<Division>, Reply<Result<Vec<u32>, Failure>>),
    Remainder(Division, Reply<u32>),
    Words(String, StreamSender<String>),
    Size(Upload, Reply<Result<usize, Failure>>),
    /// Hands the request to the test.
    Hold(u32, Reply<u32>),
    /// Hands a request to the test, and handles nothing until the test answers it.
    Block(u32, Reply<u32>),
    /// Answers three such requests together.
    Batch((), Reply<u32>),
    /// Calls the named services in a chain. The last hands its remaining seconds to the test.
    Chain(Vec<String>, Reply<u32>),
    Health(Reply<Result<(), String>>),
    /// Calls the first tool of the request.
    Chat(FullChatRequest, StreamSender<ChatItem>),
    /// The vector of a text has its length.
    Embed(EmbeddingRequest, Reply<Result<Embeddings, Failure>>),
}
protocol!(Msg = "test.worker/1");

#[derive(Serialize, Deserialize)]
pub(crate) struct Held {
    pub(crate) number: u32,
    pub(crate) reply: Reply<u32>,
    pub(crate) replica: ActorRef<Msg>,
}
protocol!(Held = "test.held/1");

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Worker {
    version: u32,
    test: ActorRef<Held>,
}
kind!(Worker = "test.worker");

impl Actor for Worker {
    type Args = Self;
    type Msg = Msg;

    async fn start(worker: Self, _: &mut Context<Self>) -> Result<Self, Fault> {
        if worker.version == BROKEN { Err(Fault::new("no weights")) } else { Ok(worker) }
    }

    async fn handle(&mut self, message: Msg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        let replica = ctx.me();
        match message {
            Msg::Version(reply) => reply.send(self.version),
            Msg::Identify(reply) => reply.send(replica),
            Msg::Divide(all, reply) => {
                let all: Option<_> =
                    all.iter().map(|d| d.dividend.checked_div(d.divisor)).collect();
                reply.send(all.ok_or_else(|| Failure::invalid("divisor", "is zero")));
            }
            Msg::Remainder(division, reply) => reply.send(division.dividend % division.divisor),
            Msg::Words(text, sender) => say(&text, sender).await,
            Msg::Size(upload, reply) => reply.send(Ok(upload.file().unwrap().data.0.len())),
            Msg::Hold(number, reply) => self.test.send(Held { number, reply, replica }).await?,
            Msg::Block(number, reply) => {
                let call = self.test.call(|reply| Held { number, reply, replica });
                reply.send(call.timeout(mobula_actors::DEADLINE_MAX).await?);
            }
            first @ Msg::Batch(..) => {
                for message in ctx.fill(first, 3).at_least(3, PATIENCE).await {
                    let Msg::Batch((), reply) = message else { unreachable!() };
                    reply.send(0);
                }
            }
            Msg::Chain(services, reply) => self.chain(&services, reply, ctx).await?,
            Msg::Health(reply) => reply.send(Ok(())),
            Msg::Chat(request, mut sender) => {
                let body: serde_json::Value = request.body.parse()?;
                let name = body["tools"][0]["function"]["name"].as_str().unwrap().to_owned();
                sender
                    .send(ChatItem::Usage { prompt_tokens: 5, completion_tokens: Some(2) })
                    .await?;
                sender.send(ChatItem::ToolCall { name, arguments: "{}".into() }).await?;
                sender.finish();
            }
            Msg::Embed(request, reply) => {
                reply.send(Ok(Embeddings::new(
                    request.input.iter().map(|text| [text.len() as f32]),
                )));
            }
        }
        Ok(())
    }
}

impl Worker {
    async fn chain(
        &self,
        services: &[String],
        reply: Reply<u32>,
        ctx: &mut Context<Self>,
    ) -> Result<(), Fault> {
        let Some((next, rest)) = services.split_first() else {
            let number = ctx.take_rest().unwrap().as_secs() as u32;
            return Ok(self.test.send(Held { number, reply, replica: ctx.me() }).await?);
        };
        let (next, rest) = (Service::find(&Node::of(ctx)?, next).await?, rest.to_vec());
        let work = async move { next.call(|reply| Msg::Chain(rest.clone(), reply)).await.unwrap() };
        tokio::spawn(ctx.answer(reply, work));
        Ok(())
    }
}

async fn say(text: &str, mut sender: StreamSender<String>) {
    for word in text.split_inclusive(' ') {
        match word {
            "FAIL" => return sender.fail(Fault::new("out of words")),
            "GONE" => return sender.fail(Failure::new(410, "gone").into_fault()),
            "ENDLESS" => {
                while sender.send("and ".into()).await.is_ok() {
                    tokio::time::sleep(PACE).await;
                }
            }
            "WAIT" => return sender.abandoned().await,
            _ if sender.send(word.to_owned()).await.is_err() => return,
            _ => {}
        }
    }
    sender.finish();
}

struct Collector(UnboundedSender<Held>);

impl Actor for Collector {
    type Args = Self;
    type Msg = Held;

    async fn start(collector: Self, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(collector)
    }

    async fn handle(&mut self, held: Held, _: &mut Context<Self>) -> Result<(), Fault> {
        Ok(self.0.send(held)?)
    }
}

/// A service of version 1 with all its routes.
pub(crate) struct Scene {
    pub(crate) node: Node,
    pub(crate) service: Service<Msg>,
    pub(crate) at: SocketAddr,
    test: ActorRef<Held>,
    held: UnboundedReceiver<Held>,
    _server: Server,
}

type Configure = fn(ServiceBuilder<Msg>) -> ServiceBuilder<Msg>;

impl Scene {
    pub(crate) async fn new(configure: Configure) -> Self {
        Self::on(Node::local(), configure).await
    }

    pub(crate) async fn on(node: Node, configure: Configure) -> Self {
        LazyLock::force(&METRICS);
        let (sender, held) = unbounded_channel();
        let test = node.spawn(Collector::spec(Collector(sender))).await.unwrap();
        let spec = Worker::spec(Worker { version: 1, test: test.clone() });
        let service = configure(Service::new("worker", spec)).start(&node).await.unwrap();
        let server = listen(&service).await;
        Self { node, service, at: server.address(), test, held, _server: server }
    }

    pub(crate) fn version(&self, version: u32) -> Spec<Worker> {
        Worker::spec(Worker { version, test: self.test.clone() })
    }

    pub(crate) async fn held(&mut self) -> Held {
        soon(self.held.recv()).await.unwrap()
    }
}

pub(crate) async fn listen(service: &Service<Msg>) -> Server {
    let http = Http::new()
        .get("/version", service, |(), reply| Msg::Version(reply))
        .get("/remainder", service, Msg::Remainder)
        .try_post("/divide", service, Msg::Divide)
        .events("/words", service, Msg::Words)
        .try_get("/divide-one", service, |one, reply| Msg::Divide(vec![one], reply))
        .upload("/size", service, Msg::Size)
        .post("/hold", service, Msg::Hold)
        .post("/hold-twice", &service.idempotent(), Msg::Hold)
        .post("/block", service, Msg::Block)
        .post("/batch", service, Msg::Batch)
        .post("/chain", service, Msg::Chain)
        .openai("/v1", service, Msg::Words)
        .openai_models("/v2", ["small", "large"], service, Msg::Words)
        .openai_items("/v3", ["agent"], service, Msg::Chat)
        .embeddings("/v3", service, Msg::Embed);
    http.listen(Listener::new("0").metrics(METRICS.clone())).start().await.unwrap()
}
