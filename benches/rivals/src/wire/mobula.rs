//! Ours, whole: two nodes, and an actor on one that is called and sent to from the other.

use std::time::Duration;

use bytes::Bytes;
use mobula::prelude::*;
use rivals_harness::Outcome;

use super::lanes::{identities, members};
use super::peer::{self, CALL_BYTES, Peer, Publisher, Road};

const NAME: &str = "echo";
/// How long a call may take: bulk may stand in front of it.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
pub(super) enum Msg {
    Cast(Payload),
    /// Take this to where you are.
    Bring(ObjectRef),
    Echo(Payload, Reply<Payload>),
    /// How many casts came since it was asked last.
    Count(Reply<u64>),
    /// More of its kind.
    Spawn(u64, Reply<Vec<ActorRef<Self>>>),
    /// So many subscribers, which cast to it when they have had all messages.
    Subscribe(u64, Reply<()>),
    /// Never sent.
    Loose(Loose),
}
mobula::protocol!(Msg = "rivals.echo/1");

/// With the variable `RIVALS_NAMES`, this takes any value, so that all messages travel with names.
#[derive(Serialize)]
pub(super) struct Loose;

impl<'de> Deserialize<'de> for Loose {
    fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        match std::env::var_os("RIVALS_NAMES") {
            Some(_) => input.deserialize_any(serde::de::IgnoredAny).map(|_| Self),
            None => <()>::deserialize(input).map(|()| Self),
        }
    }
}

struct Echo {
    node: Node,
    casts: u64,
}

impl Actor for Echo {
    type Args = Node;
    type Msg = Msg;

    async fn start(node: Node, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self { node, casts: 0 })
    }

    async fn handle(&mut self, msg: Msg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match msg {
            Msg::Cast(_) | Msg::Loose(_) => self.casts += 1,
            Msg::Bring(object) => {
                object.get().await?;
                self.casts += 1;
            }
            Msg::Echo(payload, reply) => reply.send(payload),
            Msg::Count(reply) => reply.send(std::mem::take(&mut self.casts)),
            Msg::Spawn(actors, reply) => {
                let mut spawned = Vec::new();
                for _ in 0..actors {
                    spawned.push(self.node.spawn(Self::spec(self.node.clone())).await?);
                }
                reply.send(spawned);
            }
            Msg::Subscribe(subscribers, reply) => {
                for _ in 0..subscribers {
                    self.node.spawn(Subscriber::spec(ctx.me())).await?;
                }
                reply.send(());
            }
        }
        Ok(())
    }
}

/// The last message of a round has the number of messages in it.
type News = (Option<u64>, Payload);

struct Subscriber {
    echo: ActorRef<Msg>,
    count: u64,
}

impl Actor for Subscriber {
    type Args = ActorRef<Msg>;
    type Msg = News;

    async fn start(echo: ActorRef<Msg>, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        Topic::<News>::of(ctx, NAME)?.subscribe(ctx).await?;
        Ok(Self { echo, count: 0 })
    }

    async fn handle(&mut self, (all, payload): News, _: &mut Context<Self>) -> Result<(), Fault> {
        self.count += 1;
        if all == Some(self.count) {
            self.count = 0;
            self.echo.send(Msg::Cast(payload)).timeout(PATIENCE).await?;
        }
        Ok(())
    }
}

/// The node of one of the two processes.
async fn node(of: usize, seeds: Vec<String>) -> Outcome<Node> {
    let key = identities()?[of].clone();
    // Objects travel as they do between hosts.
    let store = StoreConfig::default().private();
    let builder =
        Node::builder().store(store).key(key).members(members()?).listen("/ip4/127.0.0.1/tcp/0");
    Ok(builder.join(seeds).start().await?)
}

pub(super) struct Mobula {
    node: Node,
    echo: ActorRef<Msg>,
}

/// One who calls or casts.
pub(super) struct User {
    echo: ActorRef<Msg>,
    payload: Bytes,
    /// What goes on the road for bulk are objects.
    road: Road,
    node: Node,
}

impl Mobula {
    fn user(&self, echo: ActorRef<Msg>, bytes: usize) -> User {
        User { echo, payload: vec![7; bytes].into(), road: Road::Call, node: self.node.clone() }
    }

    async fn spawned(&self, actors: u64) -> Outcome<Vec<ActorRef<Msg>>> {
        Ok(self.echo.call(|reply| Msg::Spawn(actors, reply)).timeout(PATIENCE).await?)
    }
}

impl Peer for Mobula {
    type Caller = User;
    type Sender = User;

    async fn serve(ready: impl FnOnce(&str) + Send) -> Outcome<()> {
        let node = node(0, Vec::new()).await?;
        let echo = node.spawn(Echo::spec(node.clone())).await?;
        let _registration = node.register(NAME, &echo).await?;
        ready(node.addresses().first().ok_or("no address")?);
        std::future::pending().await
    }

    async fn connect(address: &str) -> Outcome<Self> {
        let node = node(1, vec![address.to_owned()]).await?;
        if !node.until(PATIENCE, |members| members.len() == 2).await {
            return Err("the nodes did not meet".into());
        }
        let echo = node.lookup(NAME).await?;
        Ok(Self { node, echo })
    }

    async fn caller(&mut self) -> Outcome<User> {
        Ok(self.user(self.echo.clone(), CALL_BYTES))
    }

    async fn sender(&mut self, road: Road, bytes: usize) -> Outcome<User> {
        let sink = self.spawned(1).await?.remove(0);
        Ok(User { road, ..self.user(sink, bytes) })
    }

    async fn references(&mut self, actors: u64) -> Outcome<Option<Vec<User>>> {
        let spawned = self.spawned(actors).await?;
        let payload = Bytes::from(vec![7; CALL_BYTES]);
        let user = |echo| User { payload: payload.clone(), ..self.user(echo, 0) };
        Ok(Some(spawned.into_iter().map(user).collect()))
    }

    async fn topic(&mut self, subscribers: u64, bytes: usize) -> Outcome<Option<Publisher>> {
        self.echo.call(|reply| Msg::Subscribe(subscribers, reply)).timeout(PATIENCE).await?;
        let (node, echo) = (self.node.clone(), self.echo.clone());
        Ok(Some(Box::new(move |messages| {
            let (topic, echo) = (node.topic::<News>(NAME), echo.clone());
            Box::pin(async move {
                let (topic, payload) = (topic?, Payload(vec![7; bytes].into()));
                for count in 1..=messages {
                    let news = ((count == messages).then_some(count), payload.clone());
                    topic.publish(news).timeout(PATIENCE).await?;
                }
                let mut done = 0;
                while done < subscribers {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    done += echo.call(Msg::Count).timeout(PATIENCE).await?;
                }
                Ok(())
            })
        })))
    }
}

impl peer::Caller for User {
    async fn call(&mut self) -> Outcome<()> {
        let payload = Payload(self.payload.clone());
        let echoed = self.echo.call(|reply| Msg::Echo(payload, reply)).timeout(PATIENCE).await?;
        peer::check_echo(&self.payload, &echoed.0)
    }
}

impl peer::Sender for User {
    async fn cast(&mut self) -> Outcome<()> {
        let payload = self.payload.clone();
        let message = match self.road {
            Road::Bulk => Msg::Bring(self.node.put(payload).await?),
            Road::Call => Msg::Cast(Payload(payload)),
        };
        Ok(self.echo.send(message).await?)
    }

    async fn arrived(&mut self) -> Outcome<u64> {
        Ok(self.echo.call(Msg::Count).timeout(PATIENCE).await?)
    }
}
