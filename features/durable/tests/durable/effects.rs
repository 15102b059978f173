//! A workflow in Rust learns of each effect that has begun, or says that it has not.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

use mobula_actors::{Fault, Reply, protocol};
use mobula_durable::{
    Durable, DurableNode, Entity, Flow, Journal, Status, Tx, Workflow, WorkflowError,
};
use mobula_node::Node;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::shop::workflow;
use crate::support::{Database, eventually, in_time, listed, quick, start};

/// The handler of a card with one of these keys says that it has begun, and then waits.
static BEGUN: [Semaphore; 2] = [const { Semaphore::const_new(0) }; 2];
static MAY_END: [Semaphore; 2] = [const { Semaphore::const_new(0) }; 2];

#[derive(Default, Serialize, Deserialize)]
struct Card(u64);

#[derive(Serialize, Deserialize)]
enum CardMsg {
    Pay(u64, Reply<u64>),
    TellOrder(Reply<()>),
}
protocol!(CardMsg = "test.card/1");

impl Entity for Card {
    const KIND: &'static str = "card";
    const KEEP_ANSWERS: Duration = Duration::from_secs(1);
    type Msg = CardMsg;
    type Event = u64;

    fn apply(&mut self, cents: u64) {
        self.0 += cents;
    }

    async fn handle(&self, message: CardMsg, tx: &mut Tx<Self>) -> Result<(), Fault> {
        match message {
            CardMsg::Pay(cents, reply) => {
                if let (1.., Ok(gate)) = (cents, tx.key().parse::<usize>()) {
                    BEGUN[gate].add_permits(1);
                    drop(MAY_END[gate].acquire().await?);
                }
                tx.persist(cents);
                tx.reply(reply, self.0 + cents);
            }
            CardMsg::TellOrder(reply) => {
                tx.signal::<Order>("order", "paid", 7)?;
                tx.reply(reply, ());
            }
        }
        Ok(())
    }
}

async fn hosting(kinds: impl FnOnce(Durable) -> Durable) -> (Node, Journal) {
    let journal = Journal::memory().await.unwrap();
    (start(kinds(quick(journal.clone()).entity::<Card>())).await, journal)
}

async fn retry<W: Workflow>(journal: &Journal, id: &str) {
    journal.retry(W::KIND, id).await.unwrap();
    listed(journal, Status::Completed).await;
}

#[tokio::test]
async fn a_cancellation_waits_for_the_call_of_an_entity() {
    workflow!(Pay = "pay", |flow, cents| {
        Ok(flow.call::<Card, _>("0", |reply| CardMsg::Pay(cents, reply)).await?)
    });
    let (node, _) = hosting(|it| it.workflow::<Pay>()).await;
    let pay = node.workflow::<Pay>("pay").start(500).await.unwrap();
    in_time(BEGUN[0].acquire()).await.unwrap().forget();
    pay.cancel().await.unwrap();
    MAY_END[0].add_permits(1);
    assert_eq!(in_time(pay.result()).await, Ok(500));
}

/// DAN-1.
#[tokio::test]
async fn an_entity_keeps_its_answer_for_as_long_as_the_workflow_can_be_retried() {
    workflow!(Pay = "pay", |flow, cents| {
        let impatient = flow.retries(0).timeout(Duration::from_secs(2));
        Ok(impatient.call::<Card, _>("1", |reply| CardMsg::Pay(cents, reply)).await?)
    });
    let database = Database::sqlite();
    let node = database.quick_node(|it| it.entity::<Card>().workflow::<Pay>()).await;
    let pay = node.workflow::<Pay>("pay").start(500).await.unwrap();
    in_time(BEGUN[1].acquire()).await.unwrap().forget();
    assert!(matches!(in_time(pay.result()).await, Err(WorkflowError::Failed(_))));
    MAY_END[1].add_permits(1);
    let paid = async || node.entity::<Card>("1").call(|reply| CardMsg::Pay(0, reply)).await;
    assert_eq!(paid().await, Ok(500));

    let kept_until = (SystemTime::now() + Duration::from_hours(7 * 24))
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap();
    assert!(
        database.query("SELECT min(expires_at) FROM mobula_answer") > kept_until.as_millis() as i64
    );
    retry::<Pay>(&database.journal().await, "pay").await;
    assert_eq!((in_time(pay.result()).await, paid().await), (Ok(500), Ok(500)));
}

static MAILS: AtomicU64 = AtomicU64::new(0);

workflow!(Order = "order", |flow, _cents| {
    let mail = |_| async {
        if MAILS.fetch_add(1, SeqCst) == 0 { Err(Fault::permanent("no mail")) } else { Ok(()) }
    };
    flow.step("mail", mail).await?;
    Ok(flow.signal("paid", Duration::ZERO).await?.unwrap_or(0))
});

#[tokio::test]
async fn a_signal_from_an_entity_waits_for_the_retry_of_a_failed_workflow() {
    let (node, journal) = hosting(|it| it.workflow::<Order>()).await;
    let order = node.workflow::<Order>("order").start(0).await.unwrap();
    assert!(in_time(order.result()).await.is_err());
    node.entity::<Card>("anna").call(CardMsg::TellOrder).await.unwrap();
    retry::<Order>(&journal, "order").await;
    assert_eq!(in_time(order.result()).await, Ok(7));
}

#[tokio::test]
async fn code_that_drops_a_once_step_or_a_child_is_stuck() {
    static HAS_BEGUN: Semaphore = Semaphore::const_new(0);
    async fn begin() -> Result<u64, Fault> {
        HAS_BEGUN.add_permits(1);
        std::future::pending().await
    }
    workflow!(Slow = "slow", |flow, _n| { Ok(flow.step("slow", |_| begin()).await?) });
    workflow!(Hasty = "hasty", |flow, n| {
        let step = match n {
            0 => flow.once().step("pay", |_| begin()),
            _ => flow.child::<Slow>(n),
        };
        tokio::select! {
            paid = step => Ok(paid?),
            begun = HAS_BEGUN.acquire() => Ok(begun.map(|it| it.forget()).map(|()| 0)?),
        }
    });
    let (node, _) = hosting(|it| it.workflow::<Hasty>().workflow::<Slow>()).await;
    for n in 0..2 {
        let hasty = node.workflow::<Hasty>(n.to_string()).start(n).await.unwrap();
        let result = in_time(hasty.result()).await;
        assert!(
            matches!(&result, Err(WorkflowError::Stuck(why)) if why.contains("dropped step 1") || why.starts_with("in doubt")),
            "{result:?}"
        );
    }
}

#[tokio::test]
async fn a_cancellation_that_hides_an_error_or_a_child_has_a_warning() {
    workflow!(Quick = "quick", |_flow, n| { Ok(n) });
    workflow!(Parent = "parent", |flow, n| {
        let _child = flow.despite_cancel().spawn::<Quick>(n).await?;
        let why = flow.sleep(Duration::MAX).await.unwrap_err();
        Err(Fault::new(format!("the refund has failed, which was needed because {why}")))
    });
    let (node, journal) = hosting(|it| it.workflow::<Parent>().workflow::<Quick>()).await;
    let parent = node.workflow::<Parent>("parent").start(1).await.unwrap();
    listed(&journal, Status::Completed).await;
    parent.cancel().await.unwrap();
    assert_eq!(in_time(parent.result()).await, Err(WorkflowError::Cancelled));
    let warnings = eventually(async || parent.info().await.ok()).await.warnings;
    assert!(warnings[0].contains("child of step 1 has completed"), "{warnings:?}");
    assert!(warnings[1].contains("the refund has failed"), "{warnings:?}");
}

#[tokio::test]
async fn a_value_that_could_not_be_read_again_is_refused_when_it_is_written() {
    /// An address is binary in MessagePack, but serde expects text within such an enum.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Login {
        Nobody,
        From { address: IpAddr },
    }
    struct Audit;
    impl Workflow for Audit {
        const KIND: &'static str = "audit";
        type Input = Login;
        type Output = Login;

        async fn run(_: &mut Flow, _: Login) -> Result<Login, Fault> {
            Ok(Login::From { address: [127, 0, 0, 1].into() })
        }
    }
    let (node, _) = hosting(|it| it.workflow::<Audit>()).await;
    let input = Login::From { address: [127, 0, 0, 1].into() };
    let refusal = node.workflow::<Audit>("input").start(input).await.unwrap_err();
    assert!(refusal.to_string().contains("could not be read after it is stored"), "{refusal}");
    let audit = node.workflow::<Audit>("output").start(Login::Nobody).await.unwrap();
    let result = in_time(audit.result()).await;
    assert!(
        matches!(&result, Err(WorkflowError::Failed(why)) if why.contains("could not be read")),
        "{result:?}"
    );
}
