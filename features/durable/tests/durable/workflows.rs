//! Workflows on one node.

use mobula_durable::{Durable, DurableNode, Journal, Status, Workflow, WorkflowError};
use mobula_node::Node;

use crate::shop::{Brief, Order, Payment, shop, workflow};
use crate::support::{Database, eventually, listed};

on_both_databases!(
    a_workflow_continues_on_a_new_node_without_repeating_steps,
    changed_code_is_named_before_it_runs_and_can_be_forked,
    a_step_in_doubt_waits_for_an_operator,
    an_ended_workflow_is_deleted_after_its_retention,
);

workflow!(Renamed = "test.order/1", |flow, n| {
    flow.now().await;
    Ok(flow.step("quote", |_| async move { Ok(n + 1) }).await?)
});

workflow!(Shortened = "test.order/1", |_flow, n| { Ok(n) });

/// Starts an order of 10 and returns when it waits for its tip.
pub(crate) async fn open_order(node: &Node, journal: &Journal, id: &str) {
    node.workflow::<Order>(id).budget("tokens", 100).start(10).await.unwrap();
    eventually(async || {
        journal.report(Order::KIND, id).await.unwrap().summary.reason.starts_with("signal \"tip\"")
    })
    .await;
}

/// DF-1, DX-1.
async fn a_workflow_continues_on_a_new_node_without_repeating_steps(database: &Database) {
    let journal = database.journal().await;
    open_order(&database.node(shop).await, &journal, "7").await;
    let node = database.node(shop).await;
    let order = node.workflow::<Order>("7").start(999).await.unwrap();
    for (name, remark) in [("tipp", "got \"tipp\" instead"), ("tip", "not a valid u64")] {
        order.signal(name, "text").await.unwrap();
        assert!(listed(&journal, Status::Waiting).await.reason.contains(remark), "{name}");
    }
    order.signal("tip", 3).await.unwrap();
    assert_eq!(order.result().await, Ok(23));
    assert_eq!(order.signal("tip", 1).await, Err(WorkflowError::Ended));
    assert_eq!(node.workflow::<Order>("8").result().await, Err(WorkflowError::NotFound));
    let report = journal.report(Order::KIND, "7").await.unwrap();
    assert_eq!(Vec::from_iter(report.steps.iter().map(|step| step.attempts)), [0, 2, 1, 0, 0, 1]);
    assert_eq!(report.used["tokens"], 4);
}

/// DX-1, DX-2.
async fn changed_code_is_named_before_it_runs_and_can_be_forked(database: &Database) {
    let journal = database.journal().await;
    open_order(&database.node(shop).await, &journal, "7").await;
    let stuck =
        async |node: &Node| node.workflow::<Order>("7").result().await.unwrap_err().to_string();
    let reason = stuck(&database.node(Durable::workflow::<Shortened>).await).await;
    assert!(reason.contains("the code now ends before it"), "{reason}");
    let node = database.node(Durable::workflow::<Renamed>).await;
    let reason = stuck(&node).await;
    assert!(reason.contains("step 2 was \"price\" (shop.rs:"), "{reason}");
    assert!(reason.contains("is now \"quote\" (workflows.rs:"), "{reason}");
    journal.fork(Order::KIND, "7", "7b", 2).await.unwrap();
    assert_eq!(node.workflow::<Renamed>("7b").result().await, Ok(11));
    node.stop().await;
    let _original_code = database.node(shop).await;
    assert_eq!(listed(&journal, Status::Waiting).await.id, "7");
}

/// DS-1.
async fn a_step_in_doubt_waits_for_an_operator(database: &Database) {
    let (node, journal) = (database.node(shop).await, database.journal().await);
    let result = async |id| node.workflow::<Payment>(id).start(5).await?.result().await;
    for id in ["done", "again", "cancelled"] {
        assert!(
            matches!(result(id).await, Err(WorkflowError::Stuck(why)) if why.starts_with("in doubt"))
        );
    }
    journal.settle(Payment::KIND, "done", "a mistake").await.unwrap();
    assert!(
        matches!(result("done").await, Err(WorkflowError::Stuck(why)) if why.contains("not a valid u64"))
    );
    journal.settle(Payment::KIND, "done", 6).await.unwrap();
    journal.run_again(Payment::KIND, "again").await.unwrap();
    journal.cancel(Payment::KIND, "cancelled").await.unwrap();
    assert_eq!((result("done").await, result("again").await), (Ok(6), Ok(5)));
    assert_eq!(result("cancelled").await, Err(WorkflowError::Cancelled));
}

async fn an_ended_workflow_is_deleted_after_its_retention(database: &Database) {
    database.node(shop).await.workflow::<Brief>("1").start(()).await.unwrap();
    let _node = database.node(shop).await;
    eventually(async || {
        database.query("SELECT count(*) + (SELECT count(*) FROM mobula_record) FROM mobula_actor")
            == 0
    })
    .await;
}

#[tokio::test]
async fn the_dashboard_lists_workflows() {
    let database = Database::sqlite();
    let node = database.node(shop).await;
    open_order(&node, &database.journal().await, "7").await;
    eventually(async || {
        let tables = node.extension_tables().await;
        tables.iter().any(|table| table.title == "Workflows" && table.rows[0][0] == "7".into())
    })
    .await;
}
