//! A node that has something of each feature.

use std::time::Duration;

use mobula::cluster::Verb;
use mobula::durable::{Durable, Entity, Flow, Journal, Tx, Workflow};
use mobula::prelude::*;
use mobula::serve::Service;
use mobula::streams::{Source, StreamActor, StreamContext, Streams};
use mobula::testing::{Cluster, eventually};
use tempfile::NamedTempFile;

pub(crate) struct Shop {
    pub(crate) node: Node,
    pub(crate) journal: Journal,
    _service: Service<TillMsg>,
    _sales: NamedTempFile,
}

impl Shop {
    pub(crate) async fn open(cluster: &Cluster) -> Self {
        let sales = NamedTempFile::new().unwrap();
        std::fs::write(&sales, "100\n").unwrap();
        let totals = Source::json_lines(&sales).follow().by::<Total>(|_| "all".into()).workers(1);
        let journal = Journal::memory().await.unwrap();
        let durable = Durable::new(journal.clone());
        let durable = durable.entity::<Account>().workflow::<Order>().schedules();
        let builder = cluster.member().host::<Till>().host_keyed::<Till>().durable(durable);
        let node = builder.streams(Streams::new().stream("totals", totals)).start().await.unwrap();

        let till = || Till::spec("of the shop".into());
        node.register("till", &node.spawn(till()).await.unwrap()).await.unwrap();
        let tree = Supervisor::spec(Strategy::OneForOne).named("tills").on_cluster();
        node.supervise(tree.child("first", till().anywhere())).await.unwrap();
        let service = Service::new("tills", till()).start(&node).await.unwrap();
        node.entity::<Account>("anna").call(|reply| Deposit(700, Some(reply))).await.unwrap();
        node.workflow::<Order>("open").start(()).await.unwrap();
        eventually(async || {
            matches!(node.stream("totals").read::<Total>("all").await, Ok(Some(_)))
        })
        .await;
        Self { node, journal, _service: service, _sales: sales }
    }

    /// Checks that state is gone exactly if the member, which has made all attempts, may destroy it.
    pub(crate) async fn assert_state(&self, verbs: &[Verb]) {
        let may = |needed: &[Verb]| needed.iter().all(|verb| verbs.contains(verb));
        let account = self.node.entity::<Account>("anna");
        let cents = account.call(|reply| Deposit(0, Some(reply))).await.unwrap();
        assert_eq!(cents, if may(&[Verb::Message, Verb::End]) { 0 } else { 700 }, "{verbs:?}");

        let fed = self.node.entity::<Account>("cleo").call(|reply| Deposit(0, Some(reply))).await;
        let may_feed = may(&[Verb::Message, Verb::Start]) || may(&[Verb::Message, Verb::End]);
        assert_eq!(fed.unwrap(), if may_feed { 5 } else { 0 }, "{verbs:?}");

        let order = self.node.workflow::<Order>("open");
        if !may(&[Verb::Message, Verb::End]) {
            order.signal("paid", true).await.unwrap();
        }
        assert_eq!(order.result().await.is_err(), may(&[Verb::Message, Verb::End]), "{verbs:?}");
    }
}

/// Knows whose it is.
pub(crate) struct Till(String);
kind!(Till = "test.till");

#[derive(Serialize, Deserialize)]
pub(crate) enum TillMsg {
    Owner(Reply<String>),
    Receipt(Reply<ObjectRef>),
}
protocol!(TillMsg = "test.till/1");

impl Actor for Till {
    type Args = String;
    type Msg = TillMsg;

    async fn start(owner: String, _: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self(owner))
    }

    async fn handle(&mut self, message: TillMsg, ctx: &mut Context<Self>) -> Result<(), Fault> {
        match message {
            TillMsg::Owner(reply) => reply.send(self.0.clone()),
            TillMsg::Receipt(reply) => reply.send(Node::of(ctx)?.put(vec![7; 100_000]).await?),
        }
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Account(u64);

#[derive(Serialize, Deserialize)]
pub(crate) struct Deposit(pub(crate) u64, pub(crate) Option<Reply<u64>>);
protocol!(Deposit = "test.account/1");

impl Entity for Account {
    const KIND: &'static str = "test.account";
    type Msg = Deposit;
    type Event = u64;

    fn apply(&mut self, cents: u64) {
        self.0 += cents;
    }

    async fn handle(&self, Deposit(cents, reply): Deposit, tx: &mut Tx<Self>) -> Result<(), Fault> {
        tx.persist(cents);
        if let Some(reply) = reply {
            tx.reply(reply, self.0 + cents);
        }
        Ok(())
    }
}

/// Waits for its payment.
pub(crate) struct Order;

impl Workflow for Order {
    const KIND: &'static str = "test.order/1";
    type Input = ();
    type Output = Option<bool>;

    async fn run(flow: &mut Flow, (): ()) -> Result<Option<bool>, Fault> {
        Ok(flow.signal("paid", Duration::from_hours(24)).await?)
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Total(u64);

impl StreamActor for Total {
    const KIND: &'static str = "total";
    type In = u64;
    type Out = ();

    fn handle(&mut self, cents: u64, _: &mut StreamContext<Self>) -> Result<(), Fault> {
        self.0 += cents;
        Ok(())
    }
}
