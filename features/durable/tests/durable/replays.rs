//! A replay does what the first run did, or the difference is reported.

use std::time::Duration;

use mobula_actors::Fault;
use mobula_durable::{Durable, DurableNode, Flow, Status, Workflow, WorkflowError};

use crate::shop::workflow;
use crate::support::{Database, in_time, listed};

on_both_databases!(a_check_names_what_an_edit_breaks_and_the_deploy_agrees);

const FIRST: u8 = 0;
const WITHOUT_FAX: u8 = 1;
const RETIRED_FAX: u8 = 2;
const OTHER_PRICE: u8 = 3;

struct Order<const EDIT: u8, const IS_STRICT: bool = false>;

impl<const EDIT: u8, const IS_STRICT: bool> Workflow for Order<EDIT, IS_STRICT> {
    const KIND: &'static str = "test.edited/1";
    const STRICT: bool = IS_STRICT;
    type Input = ();
    /// The number of the order and a random one, as a step has got them and as they are in the end.
    type Output = [(String, f64); 2];

    async fn run(flow: &mut Flow, (): ()) -> Result<Self::Output, Fault> {
        let (drawn, price) = ((flow.uuid(), flow.random()), 500 + u64::from(EDIT == OTHER_PRICE));
        let reserve =
            flow.arguments(&(&drawn, price)).step("reserve", |_| async { Ok(drawn.clone()) });
        let reserved = reserve.await?;
        match EDIT {
            WITHOUT_FAX => {}
            RETIRED_FAX => flow.retired("fax").await,
            _ => flow.step("fax", |_| async { Ok(()) }).await?,
        }
        flow.signal::<()>("paid", Duration::MAX).await?;
        Ok([reserved, drawn])
    }
}

workflow!(InDoubt = "test.renamed/1", |flow, _| {
    Ok(flow.once().step("pay", |_| async { Err(Fault::unknown("no answer")) }).await?)
});
workflow!(Renamed = "test.renamed/1", |flow, n| {
    flow.retired("pay").await;
    Ok(flow.once().step("transfer", |_| async move { Ok(n) }).await?)
});

#[tokio::test]
async fn retiring_a_step_in_doubt_does_not_let_its_successor_pay_again() {
    let database = Database::sqlite();
    let node = database.quick_node(Durable::workflow::<InDoubt>).await;
    node.workflow::<InDoubt>("1").start(5).await.unwrap().result().await.unwrap_err();
    node.stop().await;
    let [finding] = findings::<Renamed>(&database).await.try_into().unwrap();
    assert!(finding.ends_with("is retired, but has begun and its outcome is unknown"), "{finding}");
}

async fn findings<W: Workflow>(database: &Database) -> Vec<String> {
    let durable = Durable::new(database.journal().await).workflow::<W>();
    durable.check_workflows().await.unwrap().into_iter().map(|finding| finding.text).collect()
}

async fn finish<W: Workflow>(
    database: &Database,
    id: &str,
) -> (Result<W::Output, WorkflowError>, String) {
    let node = database.quick_node(Durable::workflow::<W>).await;
    let order = node.workflow::<W>(id);
    order.signal_once("key", "paid", ()).await.unwrap();
    let ended = (in_time(order.result()).await, order.status().await.unwrap().reason);
    node.stop().await;
    ended
}

/// WR-1.
async fn a_check_names_what_an_edit_breaks_and_the_deploy_agrees(database: &Database) {
    let node = database.quick_node(Durable::workflow::<Order<FIRST>>).await;
    node.workflow::<Order<FIRST>>("1").start(()).await.unwrap();
    listed(&database.journal().await, Status::Waiting).await;
    node.stop().await;
    let records = || database.query("SELECT count(*) FROM mobula_record");
    let before = records();
    assert_eq!(findings::<Order<FIRST>>(database).await, [""; 0]);
    assert_eq!(findings::<Order<RETIRED_FAX>>(database).await, [""; 0]);
    let [stuck] = findings::<Order<WITHOUT_FAX>>(database).await.try_into().unwrap();
    assert!(
        stuck.starts_with("it would be stuck: its code has changed: step 2 was \"fax\""),
        "{stuck}"
    );
    let [differs] = findings::<Order<OTHER_PRICE>>(database).await.try_into().unwrap();
    let difference = differs.strip_prefix("it would differ: ").unwrap();
    assert!(difference.starts_with("step 1, \"reserve\""), "{difference}");
    assert_eq!(records(), before);

    let (result, reason) = finish::<Order<OTHER_PRICE, true>>(database, "1").await;
    assert!(matches!(result, Err(WorkflowError::Stuck(_))) && reason.starts_with(difference));
    let (result, reason) = finish::<Order<OTHER_PRICE>>(database, "1").await;
    let [reserved, drawn] = result.unwrap();
    assert_eq!((&reserved, reason), (&drawn, format!("warning: {difference}")));
    let lengths = Vec::from_iter(drawn.0.split('-').map(str::len));
    assert_eq!((lengths, &drawn.0[14..15]), (vec![8, 4, 4, 4, 12], "4"));
    assert!((0.0..1.0).contains(&drawn.1));
}

workflow!(Waiting = "test.waiting/1", |flow, _| {
    Ok(flow.signal("paid", Duration::from_hours(30 * 24)).await?.map_or(0, |()| 1))
});
workflow!(Impatient = "test.waiting/1", |flow, _| {
    Ok(flow.signal("paid", Duration::ZERO).await?.map_or(0, |()| 1))
});
workflow!(InEuros = "test.waiting/1", |flow, _| {
    let currency = if flow.patched("euro") { "EUR" } else { "USD" };
    hold(flow, currency).await
});
workflow!(OnlyInEuros = "test.waiting/1", |flow, _| { hold(flow, "EUR").await });
workflow!(InDollars = "test.waiting/1", |flow, _| { hold(flow, "USD").await });

async fn hold(flow: &mut Flow, currency: &str) -> Result<u64, Fault> {
    flow.arguments(currency).step("hold", |_| async { Ok(()) }).await?;
    Ok(flow.signal("paid", Duration::MAX).await?.map_or(0, |()| 1))
}

async fn begin<W: Workflow<Input = u64>>() -> Database {
    let database = Database::sqlite();
    let node = database.quick_node(Durable::workflow::<W>).await;
    node.workflow::<W>("1").start(0).await.unwrap();
    listed(&database.journal().await, Status::Waiting).await;
    node.stop().await;
    database
}

#[tokio::test]
async fn the_first_deadline_of_a_wait_holds_through_a_deploy() {
    let database = begin::<Waiting>().await;
    assert_eq!(finish::<Impatient>(&database, "1").await.0, Ok(1));
}

#[tokio::test]
async fn code_without_a_patch_continues_only_if_it_is_the_new_branch() {
    let database = begin::<InEuros>().await;
    let (result, reason) = finish::<InDollars>(&database, "1").await;
    assert!(matches!(result, Err(WorkflowError::Stuck(_))), "{result:?}");
    assert!(reason.contains(r#"without the patch "euro""#), "{reason}");
    assert_eq!(findings::<OnlyInEuros>(&database).await, [""; 0]);
    assert_eq!(finish::<InEuros>(&database, "1").await.0, Ok(1));
}

workflow!(Refunding = "test.refunding/1", |flow, checks_refund| {
    let paid = flow.signal::<()>("paid", Duration::MAX).await;
    let refund = |_| async { Err::<(), _>(Fault::permanent("the bank is down")) };
    let refunded = flow.despite_cancel().step("refund", refund).await;
    if checks_refund == 1 {
        refunded?;
    }
    Ok(paid.map(|_| 0)?)
});

#[tokio::test]
async fn a_clean_up_that_fails_is_no_clean_cancellation() {
    let database = Database::sqlite();
    let node = database.quick_node(Durable::workflow::<Refunding>).await;
    let cancel = async |checks_refund: u64| {
        let order = node.workflow::<Refunding>(checks_refund.to_string());
        let order = order.start(checks_refund).await.unwrap();
        order.cancel().await.unwrap();
        (in_time(order.result()).await.unwrap_err(), order.info().await.unwrap().warnings)
    };
    assert_eq!(cancel(1).await, (WorkflowError::Failed("the bank is down".into()), vec![]));
    let (error, warnings) = cancel(0).await;
    assert_eq!(error, WorkflowError::Cancelled);
    assert!(warnings[0].ends_with("has failed after the cancellation"), "{warnings:?}");
}

#[cfg(feature = "test-util")]
#[test]
fn a_retry_waits_for_the_longer_of_its_pause_and_what_the_step_asks_for() {
    workflow!(Patient = "test.patient/1", |flow, _| {
        let (began, hour) = (flow.now().await, Duration::from_hours(1));
        let ask = flow.retries(2).pauses(hour, 5 * hour).step("ask", |run| async move {
            run.retry_after(hour * 3 / 2);
            Err::<(), _>(Fault::new("busy"))
        });
        ask.await.unwrap_err();
        Ok(flow.now().await.duration_since(began)?.as_secs() / 60)
    });
    mobula_durable::CrashTest::<Patient>::new(0).run(|run| assert_eq!(run.result, Ok(90 + 120)));
}
