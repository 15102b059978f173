//! Ours again, written with `#[mobula::actor]`, to show what the attribute costs beside the trait. The
//! messages that have no reply there are `#[one_way]` here.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mobula_actors::{Call, Fault as Failed};
use mobula_supervision::{Strategy, Supervisor, Tree, supervise};
use rivals_harness::Outcome;
use tokio::sync::Notify;

use super::mobula::{Mobula, engine};
use crate::side::{Answer, Fault, Side, closed_ring};

const PATIENCE: Duration = Duration::from_secs(600);

pub(crate) struct Methods;

#[derive(Clone)]
struct Counter(u64);

#[mobula::actor]
impl Counter {
    #[one_way]
    pub(crate) fn add(&mut self, n: u64) {
        self.0 += n;
    }

    pub(crate) fn sum(&self) -> u64 {
        self.0
    }
}

struct Client(Vec<CounterRef>);

#[mobula::actor]
impl Client {
    pub(crate) async fn send_ones(&self, messages: u64) -> Result<(), Failed> {
        for target in self.0.iter().cycle().take(messages as usize) {
            target.add(1).send().await?;
        }
        Ok(())
    }

    pub(crate) async fn ask(&self, calls: u64) -> Result<(), Failed> {
        let target = self.0.first().ok_or("there is no counter")?;
        for _ in 0..calls {
            target.sum().await?;
        }
        Ok(())
    }
}

struct Hop {
    next: Arc<OnceLock<HopRef>>,
    done: Arc<Notify>,
}

#[mobula::actor]
impl Hop {
    #[one_way]
    pub(crate) async fn hop(&self, hops: u64) -> Result<(), Failed> {
        match hops {
            0 => self.done.notify_one(),
            _ => self.next.get().ok_or("the ring is open")?.hop(hops - 1).send().await?,
        }
        Ok(())
    }
}

#[derive(Clone)]
struct Victim;

#[mobula::actor]
impl Victim {
    pub(crate) fn fail(&self, fault: Fault) -> Result<(), Failed> {
        match fault {
            Fault::Error => Err(Failed::new("as told")),
            Fault::Panic => panic!("as told"),
        }
    }

    pub(crate) fn ping(&self) {}
}

impl Side for Methods {
    type Counter = CounterRef;
    type Answer = Answer<Call<CounterMsg, u64>>;
    type Ring = (HopRef, Arc<Notify>);
    type Supervised = (VictimRef, Tree);

    fn run<T: Send + 'static>(
        main: impl Future<Output = Outcome<T>> + Send + 'static,
    ) -> Outcome<T> {
        Mobula::run(main)
    }

    async fn counter() -> Outcome<CounterRef> {
        Ok(engine().spawn(Counter(0).into()).await?)
    }

    fn get(counter: &CounterRef) -> Self::Answer {
        Answer(counter.sum().into_future())
    }

    async fn source(targets: Vec<CounterRef>, messages: u64) -> Outcome<()> {
        let client = engine().spawn(Client(targets).into()).await?;
        client.send_ones(messages).timeout(PATIENCE).await??;
        client.stop();
        Ok(())
    }

    async fn caller(target: CounterRef, calls: u64) -> Outcome<()> {
        let client = engine().spawn(Client(vec![target]).into()).await?;
        client.ask(calls).timeout(PATIENCE).await??;
        client.stop();
        Ok(())
    }

    async fn ring(members: u64) -> Outcome<Self::Ring> {
        closed_ring(members, |next, done| async {
            Ok(engine().spawn(Hop { next, done }.into()).await?)
        })
        .await
    }

    async fn pass((first, done): &Self::Ring, hops: u64) -> Outcome<()> {
        first.hop(hops).send().await?;
        done.notified().await;
        Ok(())
    }

    async fn supervised(_: Fault, restarts: u32) -> Outcome<Option<Self::Supervised>> {
        let spec = Supervisor::spec(Strategy::OneForOne)
            .intensity(restarts, Duration::from_secs(1))
            .child("victim", mobula_actors::Spec::from(Victim));
        let tree = supervise(&engine(), Arc::new(engine()), spec).await?;
        Ok(Some((tree.child("victim").ok_or("the tree has a victim")?, tree)))
    }

    async fn fail((victim, _): &mut Self::Supervised, fault: Fault) -> Outcome<()> {
        victim.fail(fault).send().await?;
        while victim.ping().await.is_err() {
            tokio::task::yield_now().await;
        }
        Ok(())
    }
}
