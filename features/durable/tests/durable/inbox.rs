//! What callers can ask about workflows, and what they can give them.

use std::time::Duration;

use mobula_durable::{
    Durable, DurableNode, SignalOutcome, Status, WaitOn, Workflow, WorkflowError, WorkflowList,
};

use crate::shop::workflow;
use crate::support::{Database, eventually, meet, member};

on_both_databases!(
    a_node_without_a_journal_lists_workflows_and_reads_what_they_publish,
    a_workflow_waits_at_its_budget_through_a_restart,
    a_direct_signal_stays_behind_all_stored_ones,
);

workflow!(Approval = "test.approval/1", |flow, cents| {
    flow.publish("cents", cents)?;
    let decision =
        flow.first(Duration::MAX).signal("approve", |cents| cents).signal("refuse", |()| 0);
    let granted = decision.await?.unwrap_or(0);
    flow.publish("cents", granted)?;
    Ok(granted)
});

async fn a_node_without_a_journal_lists_workflows_and_reads_what_they_publish(database: &Database) {
    let host = database.quick_node(Durable::workflow::<Approval>).await;
    let node = member().join(host.addresses()).start().await.unwrap();
    meet(&node, 1).await;
    let first = node.workflow::<Approval>("first").start(500).await.unwrap();
    node.workflow::<Approval>("second").start(700).await.unwrap();
    assert_eq!(first.clone().start_exactly(501).await.err(), Some(WorkflowError::IdTaken));
    let ids = async |list: WorkflowList| {
        let page = list.page(0).await.unwrap();
        assert_eq!(page.next, None);
        Vec::from_iter(page.workflows.into_iter().map(|info| info.id))
    };
    let all = WorkflowList::of::<Approval>(&node);
    assert_eq!(ids(all.clone().waits_for("refuse")).await, ["first", "second"]);
    let waits = first.info().await.unwrap().waits;
    let waits = Vec::from_iter(waits.iter().map(|wait| (wait.on, &*wait.name)));
    assert_eq!(waits, [(WaitOn::Signal, "approve"), (WaitOn::Signal, "refuse")]);
    assert_eq!(first.published("cents").await, Ok(Some(500)));

    first.signal_once("text", "approve", "all").await.unwrap();
    assert_eq!(first.signal_outcome("text").await, Ok(SignalOutcome::Refused));
    first.signal_once("number", "approve", 300).await.unwrap();
    assert_eq!((first.result().await, first.published("cents").await), (Ok(300), Ok(Some(300))));
    assert_eq!(first.signal_outcome("number").await, Ok(SignalOutcome::Taken));
    assert_eq!(first.signal_outcome("text").await, Ok(SignalOutcome::Dropped));
    assert_eq!(ids(all.clone().status(Status::Completed)).await, ["first"]);
    assert!(ids(all.kind("test.approval/2")).await.is_empty());
}

workflow!(Thrifty = "test.thrifty/1", |flow, n| {
    Ok(flow.reserve("tokens", n).wait_for_budget().step("ask", |_| async move { Ok(n) }).await?)
});

async fn a_workflow_waits_at_its_budget_through_a_restart(database: &Database) {
    let node = database.quick_node(Durable::workflow::<Thrifty>).await;
    let run = node.workflow::<Thrifty>("1").budget("tokens", 10).start(30).await.unwrap();
    for _ in 0..2 {
        run.add_budget("first", "tokens", 15).await.unwrap();
    }
    eventually(async || run.status().await.unwrap().reason.ends_with("has 25 left")).await;
    node.stop().await;
    let node = database.quick_node(Durable::workflow::<Thrifty>).await;
    let run = node.workflow::<Thrifty>("1");
    run.add_budget("second", "tokens", 5).await.unwrap();
    assert_eq!(run.result().await, Ok(30));
    assert_eq!(run.add_budget("second", "tokens", 5).await, Ok(()));
    assert_eq!(run.add_budget("third", "tokens", 5).await, Err(WorkflowError::Ended));
}

// Returns how many signals have come before the one with 0.
workflow!(Counter = "test.counter/1", |flow, _| {
    let mut count = 0;
    while flow.signal::<u64>("next", Duration::MAX).await? != Some(0) {
        count += 1;
    }
    Ok(count)
});

/// DF-2, with more stored signals than one commit takes.
async fn a_direct_signal_stays_behind_all_stored_ones(database: &Database) {
    let node = database.quick_node(Durable::workflow::<Counter>).await;
    node.workflow::<Counter>("1").start(0).await.unwrap();
    node.stop().await;
    let journal = database.journal().await;
    for _ in 0..300 {
        journal.signal(Counter::KIND, "1", "next", 1).await.unwrap();
    }
    let node = database.quick_node(Durable::workflow::<Counter>).await;
    node.workflow::<Counter>("1").signal("next", 0).await.unwrap();
    assert_eq!(node.workflow::<Counter>("1").result().await, Ok(300));
}
