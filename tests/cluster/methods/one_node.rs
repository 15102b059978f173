//! What the attribute does on one node.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::{Stream, StreamExt};
use mobula::prelude::*;
use mobula::supervision::SuperviseError;
use mobula::testing::{eventually, in_time};
use tokio::sync::Barrier;

use super::{Account, AccountMethods, every_form_of_method_works};

/// It has no kind, so nothing in it needs serde.
struct Meter {
    step: u32,
    total: u32,
    events: UnboundedSender<String>,
}

#[mobula::actor(state = total)]
impl Meter {
    async fn new(step: &str, events: UnboundedSender<String>) -> Result<Self, Fault> {
        Ok(Self { step: step.parse()?, total: 0, events })
    }

    #[on_start]
    fn announce(&mut self, ctx: &mut Context<Self>) -> Result<(), Fault> {
        Ok(self.events.unbounded_send(format!("run {} from {}", ctx.epoch().0, self.total))?)
    }

    #[on_stop]
    fn stop(self, exit: &Exit) {
        self.events.unbounded_send(format!("{exit} at {}", self.total)).unwrap();
    }

    #[stored]
    pub fn tick(&mut self) -> u32 {
        self.total += self.step;
        self.total
    }

    pub fn restart(&self, ctx: &mut Context<Self>) {
        ctx.stop();
    }

    pub fn relay(&self, items: UnboundedReceiver<u8>) -> impl Stream<Item = u8> {
        items
    }

    pub async fn meet(&self, others: Arc<Barrier>, ctx: &mut Context<Self>) -> ActorId {
        others.wait().await;
        ctx.id()
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Forgetful(u32);

#[mobula::actor(no_checkpoints)]
impl Forgetful {
    pub fn count(&mut self, ctx: &mut Context<Self>) -> u32 {
        ctx.checkpoint_now();
        self.0 += 1;
        self.0
    }
}

fn meter() -> (Spec<Meter>, UnboundedReceiver<String>) {
    let (events, heard) = unbounded();
    (Meter::spec(("3".into(), events)), heard)
}

#[tokio::test]
async fn every_form_of_method_works_on_one_node() {
    let node = Node::local();
    let account = node.supervised(Account::default()).anywhere().await.unwrap();
    every_form_of_method_works(&account).await;
    assert_eq!(account.balance_of(account.clone()).await, Ok(Ok(1)));
}

#[tokio::test]
async fn a_fault_reaches_the_caller_and_restarts_the_actor_without_the_half_made_change() {
    let node = Node::local();
    let account = node.supervised(Account::default()).await.unwrap();
    assert_eq!(account.deposit(5, "").await, Ok(5));
    account.pay_when_covered(6).cast().unwrap();
    let fault = account.import(&["100".into(), "x".into()]).await.unwrap().unwrap_err();
    assert_eq!(fault.to_string(), "invalid digit found in string");
    assert_eq!(account.balance().await, Ok(5));
    // The payment that was put off has outlived the run.
    assert_eq!(account.deposit(2, "").await, Ok(7));
    assert_eq!(account.balance().await, Ok(1));
}

#[tokio::test]
async fn a_fault_of_a_returned_future_ends_the_run_too() {
    let node = Node::local();
    let [account, gone] = [(); 2].map(|()| node.spawn(Account::default().into()));
    let (account, gone) = (account.await.unwrap(), gone.await.unwrap());
    gone.drain().await;
    let (sender, ended) = tokio::sync::oneshot::channel();
    account.on_down(Box::new(|down| drop(sender.send(down.exit))));
    let fault = account.balance_of(gone).await.unwrap().unwrap_err();
    assert_eq!(in_time(ended).await, Ok(Exit::Failed(fault)));
}

#[tokio::test]
async fn a_waiting_message_is_overtaken_only_by_those_whose_condition_holds() {
    let node = Node::local();
    let account = node.supervised(Account::default()).await.unwrap();
    for cents in [50, 3, 4, 2] {
        account.pay_when_covered(cents).cast().unwrap();
    }
    account.deposit(8, "in").await.unwrap();
    let statement: Vec<_> = account.statement().map(Result::unwrap).collect().await;
    assert_eq!(statement, ["in", "paid 3", "paid 4"]);
}

#[tokio::test]
async fn a_waiting_call_is_skipped_if_its_caller_has_given_up() {
    let node = Node::local();
    let account = node.supervised(Account::default()).await.unwrap();
    let mut payment = account.pay_when_covered(3).into_future();
    assert!(futures::FutureExt::now_or_never(&mut payment).is_none());
    assert_eq!(account.balance().await, Ok(0));
    drop(payment);
    account.deposit(8, "").await.unwrap();
    assert_eq!(account.balance().await, Ok(8));
}

#[tokio::test]
async fn new_and_the_hooks_run_around_the_saved_field() {
    let (node, (spec, heard)) = (Node::local(), meter());
    let meter = node.supervised(spec).await.unwrap();
    assert_eq!(meter.tick().await, Ok(3));
    meter.kill();
    assert_eq!(meter.tick().await, Ok(6));
    node.stop().await;
    let events: Vec<_> = in_time(heard.take(3).collect()).await;
    assert_eq!(events, ["run 1 from 0", "run 2 from 3", "shutdown at 6"]);
}

#[tokio::test]
async fn an_error_of_new_fails_the_start() {
    let error = Node::local().spawn(Meter::spec(("x".into(), unbounded().0))).await.unwrap_err();
    assert_eq!(error.to_string(), "the actor failed to start: invalid digit found in string");
}

#[tokio::test]
async fn an_actor_without_checkpoints_restarts_from_its_first_state() {
    let node = Node::local();
    let actor = node.supervised(Forgetful(10)).await.unwrap();
    assert_eq!((actor.count().await, actor.count().await), (Ok(11), Ok(12)));
    actor.kill();
    assert_eq!(actor.count().await, Ok(11));
}

#[tokio::test]
async fn a_returned_stream_does_not_block_the_actor_and_ends_with_its_caller() {
    let (node, (spec, _heard)) = (Node::local(), meter());
    let meter = node.supervised(spec).await.unwrap();
    let (source, items) = unbounded();
    source.unbounded_send(1).unwrap();
    let mut relayed = meter.relay(items);
    assert_eq!(relayed.next().await, Some(Ok(1)));
    assert_eq!(meter.tick().await, Ok(3));
    drop(relayed);
    eventually(async || source.is_closed()).await;
}

/// No call returns unless each has a replica of its own, which also shows that a busy one is passed over.
#[tokio::test]
async fn a_pool_works_in_parallel_and_keeps_its_restarted_replicas() {
    let (node, (spec, _heard)) = (Node::local(), meter());
    let pool = node.supervised(spec).replicas(3).await.unwrap();
    let meet_all = async || {
        let (barrier, mut calls) = (Arc::new(Barrier::new(3)), Vec::new());
        for _ in 0..3 {
            calls.push(tokio::spawn(pool.meet(barrier.clone()).into_future()));
            tokio::task::yield_now().await;
            // These would wait behind a replica that is at work.
            for _ in 0..if calls.len() < 3 { 4 } else { 0 } {
                pool.tick().await.unwrap();
            }
        }
        let ids = futures::future::join_all(calls).await;
        BTreeSet::from_iter(ids.into_iter().map(|id| id.unwrap().unwrap()))
    };
    let replicas = meet_all().await;
    assert_eq!(replicas.len(), 3);
    pool.restart().cast().unwrap();
    eventually(async || replicas.iter().any(|id| node.inspect(*id).unwrap().epoch.0 > 1)).await;
    assert_eq!(meet_all().await, replicas);
}

#[tokio::test]
async fn a_pool_without_replicas_is_refused() {
    let refused = Node::local().supervised(Forgetful(0)).replicas(0).await;
    assert!(matches!(refused, Err(SuperviseError::NoActor(_))), "{refused:?}");
}
