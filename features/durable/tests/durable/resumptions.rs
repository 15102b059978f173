//! An operator can continue a workflow that has failed, and callers need no host to start or signal one.

use std::sync::Arc;
use std::time::Duration;

use mobula_actors::Fault;
use mobula_durable::{
    Durable, DurableBuilder, DurableNode, Flow, Status, StepRun, Workflow, WorkflowError,
};
use mobula_node::{Member, Standing};
use parking_lot::Mutex;

use crate::shop::workflow;
use crate::support::{Database, eventually, in_time, listed, meet, member, quick};

on_both_databases!(a_failed_workflow_continues_with_its_keys_and_repeats_nothing_else);

/// The name and the key of each attempt.
type Attempts = Arc<Mutex<Vec<(&'static str, String)>>>;

/// Fails until it has been tried so many times.
async fn attempt(run: StepRun, name: &'static str, failures: usize) -> Result<u64, Fault> {
    let attempts = run.state::<Attempts>()?;
    let mut attempts = attempts.lock();
    attempts.push((name, run.key().to_owned()));
    match attempts.iter().filter(|(known, _)| *known == name).count() {
        count if count <= failures => Err(Fault::new("the carrier is away")),
        count => Ok(count as u64),
    }
}

workflow!(Shipping = "test.shipping/1", |flow, refunds| {
    flow.once().step("pay", |run| attempt(run, "pay", 0)).await?;
    let pause = Duration::from_millis(1);
    let shipped =
        flow.retries(1).pauses(pause, pause).step("ship", |run| attempt(run, "ship", 5)).await;
    if shipped.is_err() && refunds == 1 {
        flow.step("refund", |run| attempt(run, "refund", 0)).await?;
    }
    Ok(shipped?)
});

async fn a_failed_workflow_continues_with_its_keys_and_repeats_nothing_else(database: &Database) {
    let (attempts, journal) = (Attempts::default(), database.journal().await);
    let node = database.quick_node(|it| it.workflow::<Shipping>().state(attempts.clone())).await;
    let order = node.workflow::<Shipping>("1").start(0).await.unwrap();
    for tried in [2, 4] {
        eventually(async || attempts.lock().len() == 1 + tried).await;
        assert!(matches!(order.result().await, Err(WorkflowError::Failed(_))));
        journal.retry("test.shipping/1", "1").await.unwrap();
    }
    listed(&journal, Status::Completed).await;
    assert_eq!(order.result().await, Ok(6));
    let mut attempts = attempts.lock().clone();
    attempts.dedup();
    assert_eq!(Vec::from_iter(attempts.iter().map(|(name, _)| *name)), ["pay", "ship"]);
}

#[tokio::test]
async fn a_failure_that_has_been_compensated_stays() {
    let database = Database::sqlite();
    let node = database.quick_node(|it| it.workflow::<Shipping>().state(Attempts::default())).await;
    in_time(node.workflow::<Shipping>("1").start(1).await.unwrap().result()).await.unwrap_err();
    let refusal = database.journal().await.retry("test.shipping/1", "1").await.unwrap_err();
    assert!(refusal.to_string().contains("it has gone on to further steps"), "{refusal}");
}

workflow!(Parcel = "test.parcel/1", |flow, failures| {
    flow.once().step("label", |run| attempt(run, "label", 0)).await?;
    let flow = flow.retries(0).reserve("cents", 40);
    Ok(flow.step("ship", |run| attempt(run, "ship", failures as usize)).await?)
});

workflow!(Order = "test.order/1", |flow, _unused| {
    let parcel = flow.reserve("cents", 100).spawn::<Parcel>(1).await?;
    let sum = flow.spawn::<Sum>(10).await?;
    flow.step("bill", |run| attempt(run, "bill", 0)).await?;
    Ok(flow.join(&parcel).await? + flow.join(&sum).await?)
});

#[tokio::test]
async fn a_parent_continues_with_its_failed_child_and_with_the_one_that_it_has_cancelled() {
    let (database, attempts) = (Database::sqlite(), Attempts::default());
    let kinds = |it: Durable| it.workflow::<Order>().workflow::<Parcel>().workflow::<Sum>();
    let node = database.quick_node(|it| kinds(it).state(attempts.clone())).await;
    let order = node.workflow::<Order>("1").budget("cents", 100).start(0).await.unwrap();
    in_time(order.result()).await.unwrap_err();
    let journal = database.journal().await;
    let actors = journal.overview(10).await.unwrap().actors;
    let id_of = |kind| &actors.iter().find(|it| it.kind == kind).unwrap().id;
    let refusal = journal.retry("test.parcel/1", id_of("test.parcel/1")).await.unwrap_err();
    assert!(refusal.to_string().contains("only with its parent \"1\""), "{refusal}");

    journal.retry("test.order/1", "1").await.unwrap();
    let sum = node.workflow::<Sum>(id_of("test.sum/1"));
    eventually(async || sum.signal("add", 5).await.is_ok()).await;
    assert_eq!(in_time(order.result()).await, Ok(2 + 15));
    assert_eq!(journal.report("test.order/1", "1").await.unwrap().used["cents"], 80);
    let mut attempts = attempts.lock().clone();
    attempts.sort();
    let names = Vec::from_iter(attempts.iter().map(|(name, _)| *name));
    assert_eq!((&names[..], &attempts[2]), (&["bill", "label", "ship", "ship"][..], &attempts[3]));
}

struct Patient;

impl Workflow for Patient {
    const KIND: &'static str = "test.patient/1";
    const WAITS_WHEN_OUT_OF_RETRIES: bool = true;
    type Input = u64;
    type Output = u64;

    async fn run(flow: &mut Flow, _: u64) -> Result<u64, Fault> {
        let pause = Duration::from_millis(1);
        Ok(flow.retries(1).pauses(pause, pause).step("ship", |run| attempt(run, "ship", 3)).await?)
    }
}

#[tokio::test]
async fn a_step_that_is_out_of_retries_can_wait_for_the_operator() {
    let database = Database::sqlite();
    let node = database.quick_node(|it| it.workflow::<Patient>().state(Attempts::default())).await;
    let patient = node.workflow::<Patient>("1").start(0).await.unwrap();
    let stuck = in_time(patient.result()).await.unwrap_err().to_string();
    assert!(stuck.contains("stuck: out of retries: step 1"), "{stuck}");
    let journal = database.journal().await;
    journal.retry("test.patient/1", "1").await.unwrap();
    listed(&journal, Status::Completed).await;
    assert_eq!(patient.result().await, Ok(4));
}

workflow!(Costly = "test.costly/1", |flow, n| {
    Ok(flow.reserve("tokens", 400).step("ask", async |_| Ok(n)).await?)
});

#[tokio::test]
async fn a_workflow_that_has_failed_for_its_budget_can_get_more() {
    let database = Database::sqlite();
    let (node, journal) =
        (database.quick_node(Durable::workflow::<Costly>).await, database.journal().await);
    let costly = node.workflow::<Costly>("1").budget("tokens", 100).start(7).await.unwrap();
    in_time(costly.result()).await.unwrap_err();
    costly.add_budget("more", "tokens", 300).await.unwrap();
    journal.retry("test.costly/1", "1").await.unwrap();
    listed(&journal, Status::Completed).await;
    assert_eq!(costly.result().await, Ok(7));
}

workflow!(Parent = "test.parent/1", |flow, n| {
    Ok(flow.child::<Sum>(n).await.map_or_else(|error| u64::from(error.is_unknown()), |_| 0))
});

#[tokio::test]
async fn a_parent_learns_that_its_child_was_erased() {
    let database = Database::sqlite();
    let node = database.quick_node(|it| it.workflow::<Parent>().workflow::<Sum>()).await;
    let (parent, journal) =
        (node.workflow::<Parent>("1").start(0).await.unwrap(), database.journal().await);
    let child = async || {
        let actors = journal.overview(10).await.unwrap().actors;
        actors.into_iter().find(|it| it.kind == "test.sum/1" && it.status == Status::Waiting)
    };
    eventually(async || child().await.is_some()).await;
    assert!(journal.erase("test.sum/1", &child().await.unwrap().id).await.unwrap());
    assert_eq!(in_time(parent.result()).await, Ok(1));
}

workflow!(Sum = "test.sum/1", |flow, first| {
    let second = flow.signal::<u64>("add", Duration::MAX).await?;
    let repeated = flow.signal::<u64>("add", Duration::ZERO).await?;
    Ok(first + second.unwrap_or(0) + repeated.unwrap_or(0))
});

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn starts_and_signals_wait_in_the_journal_while_the_only_host_restarts() {
    let Some(database) = Database::postgres() else { return };
    let caller = database.quick_node(|durable| durable).await;
    let host = async || {
        let durable = quick(database.journal().await).workflow::<Sum>();
        let builder = member().join(caller.addresses());
        let host = builder.durable(durable).start().await.unwrap();
        meet(&caller, 2).await;
        host
    };
    let first_host = host().await;
    let open = caller.workflow::<Sum>("open").start(1).await.unwrap();
    let first_id = first_host.id();
    first_host.stop().await;
    let is_there = |it: &Member| Some(it.node) == first_id && it.standing != Standing::Gone;
    eventually(async || !caller.members().iter().any(is_there)).await;

    let new = caller.workflow::<Sum>("new").start_exactly(2).await.unwrap();
    assert_eq!(new.clone().start_exactly(3).await.unwrap_err(), WorkflowError::IdTaken);
    for workflow in [&open, &new, &new] {
        workflow.signal_once("key", "add", 10).await.unwrap();
    }
    assert_eq!(new.signal_once("key", "add", 20).await, Err(WorkflowError::KeyReused));
    assert_eq!(
        caller.workflow::<Sum>("other").signal("add", 1).await,
        Err(WorkflowError::NotFound)
    );

    let _second_host = host().await;
    assert_eq!((in_time(open.result()).await, in_time(new.result()).await), (Ok(11), Ok(12)));
}
