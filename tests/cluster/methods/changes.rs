//! Nobody sees a change before it is stored.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, Stream, TryStreamExt};
use mobula::actors::{CallError, Lost};
use mobula::prelude::*;
use mobula::testing::Cluster;
use mobula_actors::id::Epoch;
use mobula_actors::spawner::{IntoSeed, Notice, Order, Request, Spawner, Watch};
use serde::ser::Error;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::timeout;

use super::{Account, AccountMethods};

const SALES: &str = "sales";
/// A number of seats that cannot be stored.
const UNLUCKY: u32 = 13;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Sold(#[serde(serialize_with = "unless_unlucky")] u32);

fn unless_unlucky<S: serde::Serializer>(seats: &u32, serializer: S) -> Result<S::Ok, S::Error> {
    if *seats == UNLUCKY { Err(S::Error::custom("unlucky")) } else { seats.serialize(serializer) }
}

struct Hall {
    sold: Sold,
    waiting: Vec<Reply<u32>>,
}

#[mobula::actor(kind = "test.hall", state = sold)]
impl Hall {
    fn new() -> Self {
        Self { sold: Sold(0), waiting: Vec::new() }
    }

    pub fn sell(&mut self, seats: u32) -> u32 {
        self.sold.0 += seats;
        self.waiting.drain(..).for_each(|reply| reply.send(self.sold.0));
        self.sold.0
    }

    pub fn import(&mut self, seats: &str) -> Result<u32, Fault> {
        self.sold.0 += 1_000;
        self.sold.0 = seats.parse()?;
        Ok(self.sold.0)
    }

    pub async fn announce(&mut self, fails: bool, ctx: &mut Context<Self>) -> Result<(), Fault> {
        self.sold.0 += 1;
        let topic = Topic::<String>::of(ctx, SALES)?;
        topic.publish("working".into()).at_once().await?;
        topic.publish(format!("sold {}", self.sold.0)).await?;
        topic.publish("thanks".into()).await?;
        if fails { Err(Fault::new("the printer is broken")) } else { Ok(()) }
    }

    pub async fn hang(&self) {
        std::future::pending().await
    }

    pub async fn relay(&mut self, from: super::AccountRef, mut to: StreamSender<u32>) {
        let numbers: Vec<_> = from.count_to(100).try_collect().await.unwrap();
        for number in numbers {
            to.send(number).await.unwrap();
        }
        to.finish();
    }

    pub fn next_sale(&mut self, reply: Reply<u32>) {
        self.waiting.push(reply);
    }

    pub fn sold(&self) -> u32 {
        self.sold.0
    }

    pub fn sold_later(&self) -> impl Future<Output = u32> {
        std::future::ready(self.sold.0)
    }

    pub fn sold_as_stream(&self) -> impl Stream<Item = u32> {
        futures::stream::iter([self.sold.0])
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Visits(u32);

#[mobula::actor(periodic_checkpoints)]
impl Visits {
    pub fn count(&mut self) -> u32 {
        self.0 += 1;
        self.0
    }

    #[stored]
    pub fn count_for_good(&mut self) -> u32 {
        self.count()
    }
}

/// A supervisor that leaves it to the test to store checkpoints.
struct Desk(UnboundedSender<Checkpoint>);

struct Checkpoint {
    state: bytes::Bytes,
    store: Box<dyn FnOnce() + Send>,
}

impl Watch for Desk {
    fn notice(&self, notice: Notice) {
        if let Notice::Checkpoint { state, stored, .. } = notice {
            let _ = self.0.send(Checkpoint { state, store: stored });
        }
    }
}

/// Starts the first run of an actor, or the second from `restored`.
async fn start<A: Actor<Args: Clone + Sync>>(
    node: &Node,
    spec: Spec<A>,
    restored: Option<bytes::Bytes>,
) -> (ActorRef<A::Msg>, UnboundedReceiver<Checkpoint>) {
    let engine = mobula_node::extension::engine(node);
    let (desk, checkpoints) = unbounded_channel();
    let (seed, settings) = spec.into_seed();
    let order = Order {
        id: Spawner::next_id(engine),
        epoch: Epoch(1 + u64::from(restored.is_some())),
        checkpoint: restored,
        watch: Some(Arc::new(Desk(desk))),
        ..Order::new(&settings)
    };
    let request = Request { seed, settings, order, previous: None, avoid: Vec::new() };
    let started = engine.start(request).await.unwrap();
    (*started.reference.unwrap().downcast().unwrap(), checkpoints)
}

/// The clock is paused, so this returns once nothing else can happen.
async fn is_held_back(future: impl Future) -> bool {
    timeout(Duration::from_millis(10), future).await.is_err()
}

async fn store_next(checkpoints: &mut UnboundedReceiver<Checkpoint>) {
    (checkpoints.recv().await.unwrap().store)();
}

// HB-1
#[tokio::test(start_paused = true)]
async fn every_form_of_answer_waits_for_the_pending_change() {
    let node = Node::local();
    let (hall, mut checkpoints) = start(&node, Hall::spec(()), None).await;
    assert_eq!(hall.sold().await, Ok(0));
    let streamed = async { hall.sold_as_stream().try_collect::<Vec<_>>().await.unwrap()[0] };
    let mut answers = Vec::new();
    for answer in [
        hall.next_sale().into_future().map(Result::unwrap).boxed(),
        hall.sell(2).into_future().map(Result::unwrap).boxed(),
        hall.sold().into_future().map(Result::unwrap).boxed(),
        hall.sold_later().into_future().map(Result::unwrap).boxed(),
        streamed.boxed(),
    ] {
        answers.push(answer);
        assert!(is_held_back(answers.last_mut().unwrap()).await, "answer {}", answers.len());
    }
    store_next(&mut checkpoints).await;
    assert!(is_held_back(&mut answers[0]).await);
    store_next(&mut checkpoints).await;
    assert_eq!(join_all(answers).await, [2; 5]);
    assert_eq!(hall.sold().await, Ok(2));
    assert!(checkpoints.is_empty());
}

// CH-1
#[tokio::test(start_paused = true)]
async fn the_calls_of_a_turn_share_one_checkpoint_which_no_slow_method_delays() {
    let node = Node::local();
    let (hall, mut checkpoints) = start(&node, Hall::spec(()), None).await;
    let mut sales = join_all((0..10).map(|_| hall.sell(1).into_future()));
    assert!((&mut sales).now_or_never().is_none());
    hall.hang().cast().unwrap();
    store_next(&mut checkpoints).await;
    assert_eq!(sales.await, Vec::from_iter((1..=10).map(Ok)));
    assert!(checkpoints.is_empty());
}

#[tokio::test]
async fn a_bad_input_undoes_no_other_call() {
    let node = Node::local();
    let hall = node.supervised(Hall::spec(())).await.unwrap();
    assert_eq!(hall.sell(1).await, Ok(1));
    let (sold, imported) =
        tokio::join!(hall.sell(2).into_future(), hall.import("many").into_future());
    assert_eq!(sold, Ok(3));
    assert!(imported.unwrap().is_err());
    assert_eq!(hall.sold().await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn publications_leave_in_order_once_their_change_is_stored_or_never() {
    let node = Node::local();
    let mut sales = node.topic::<String>(SALES).unwrap().stream().await.unwrap();
    let (hall, mut checkpoints) = start(&node, Hall::spec(()), None).await;
    hall.announce(false).cast().unwrap();
    assert_eq!(sales.next().await, Some(Ok("working".into())));
    assert!(is_held_back(sales.next()).await);
    // RP-2
    drop(checkpoints.recv().await);
    store_next(&mut checkpoints).await;
    assert_eq!(sales.next().await, Some(Ok("sold 1".into())));
    assert_eq!(sales.next().await, Some(Ok("thanks".into())));

    assert!(hall.announce(true).await.unwrap().is_err());
    assert_eq!(sales.next().await, Some(Ok("working".into())));
    assert!(is_held_back(sales.next()).await);
}

// RP-2
#[tokio::test(start_paused = true)]
async fn callers_learn_why_their_checkpoints_are_lost_and_the_actor_recovers() {
    let node = Node::local();
    let (hall, mut checkpoints) = start(&node, Hall::spec(()), None).await;
    let refused = tokio::select! {
        answer = hall.sell(1).into_future() => answer,
        never = async { loop { drop(checkpoints.recv().await) } } => never,
    };
    let Err(CallError::Unknown(Lost::NotStored(why))) = refused else { panic!("{refused:?}") };
    assert!(why.contains("the supervisor did not confirm it"), "{why}");
    let (sold, ()) = tokio::join!(hall.sold().into_future(), store_next(&mut checkpoints));
    assert_eq!(sold, Ok(1));
}

// CH-3
#[tokio::test(start_paused = true)]
async fn a_restarted_run_shows_its_state_only_once_that_is_confirmed() {
    let node = Node::local();
    let (first, mut checkpoints) = start(&node, Hall::spec(()), None).await;
    first.sell(4).cast().unwrap();
    let unconfirmed = checkpoints.recv().await.unwrap().state;
    let (second, mut checkpoints) = start(&node, Hall::spec(()), Some(unconfirmed)).await;
    let mut sold = second.sold().into_future().boxed();
    assert!(is_held_back(&mut sold).await);
    store_next(&mut checkpoints).await;
    assert_eq!(sold.await, Ok(4));
}

#[tokio::test(start_paused = true)]
async fn with_periodic_checkpoints_only_a_stored_method_holds_answers_back() {
    let node = Node::local();
    let (visits, mut checkpoints) = start(&node, Visits(0).into(), None).await;
    assert_eq!(visits.count().await, Ok(1));
    assert!(checkpoints.is_empty());
    visits.count_for_good().cast().unwrap();
    let mut counted = visits.count().into_future().boxed();
    assert!(is_held_back(&mut counted).await);
    store_next(&mut checkpoints).await;
    assert_eq!(counted.await, Ok(3));
}

#[tokio::test]
async fn a_method_that_changes_the_state_can_read_and_send_long_streams() {
    let node = Node::local();
    let account = node.supervised(Account::default()).await.unwrap();
    let hall = node.supervised(Hall::spec(())).await.unwrap();
    assert_eq!(hall.relay(account).try_collect().await, Ok(Vec::from_iter(1..=100)));
}

// CH-2
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_cannot_be_stored_is_undone_and_its_caller_gets_the_reason() {
    let nodes = Cluster::new().start(2, |_, node| node.host::<Hall>()).await;
    let elsewhere = || Hall::spec(()).on(nodes[1].id().unwrap());
    for spec in [Hall::spec(()), elsewhere()] {
        let hall = nodes[0].supervised(spec).await.unwrap();
        assert_eq!(hall.sell(UNLUCKY - 1).await, Ok(UNLUCKY - 1));
        let refused = hall.sell(1).await;
        let Err(CallError::Unknown(Lost::NotStored(why))) = refused else { panic!("{refused:?}") };
        assert!(why.contains("unlucky"), "{why}");
        assert_eq!(hall.sold().await, Ok(UNLUCKY - 1));
    }
    // Without a supervisor, there is nothing to wait for.
    let hall = nodes[0].spawn(elsewhere()).await.unwrap();
    assert_eq!(hall.sell(UNLUCKY).await, Ok(UNLUCKY));
}
