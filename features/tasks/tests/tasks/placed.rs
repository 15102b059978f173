//! Tasks that placement puts on nodes.

use std::sync::atomic::Ordering::SeqCst;

use mobula_actors::demand::Demand;
use mobula_decisions::placement::Capacity;
use mobula_node::testing::Cluster;
use mobula_tasks::{Bytes, TaskError, Tasks, TasksBuilder, TasksNode};

use crate::support::*;

#[tokio::test]
async fn many_tasks_run_on_other_nodes_and_leave_no_lease() {
    let nodes = cluster([0, 2, 2]).await;
    let mut sums = nodes[0].map(ADD, (0..1_000).map(|n| (n, n))).anywhere();
    for n in 0..1_000 {
        assert_eq!(sums.next().await, Some(Ok(2 * n)));
    }
    assert_eq!(sums.next().await, None);
    let status = status(&nodes[0], ADD.name()).unwrap();
    assert_eq!((status.done, status.running, status.waiting_for_room), (1_000, 0, 0));
    eventually(async || nodes.iter().all(is_idle)).await;
}

#[tokio::test]
async fn a_preempted_task_runs_again_more_often_than_it_has_retries() {
    let [owner, _host] = cluster([0, 1]).await;
    let urgent = async {
        for begun in [1, 2] {
            eventually(async || BEGUN.load(SeqCst) == begun).await;
            let sum = owner.run(ADD, (1, 2)).needs(Demand::cpu(1.0).priority(1)).anywhere();
            assert_eq!(sum.timeout(PATIENCE).await, Ok(3));
        }
    };
    let batch = owner.run(HANG_TWICE, ()).retries(1).anywhere();
    assert_eq!(tokio::join!(batch.timeout(PATIENCE), urgent).0, Ok(()));
}

#[tokio::test]
async fn nested_tasks_finish_on_a_single_core() {
    let [node] = cluster([1]).await;
    assert_eq!(node.run(FIBONACCI, (7,)).anywhere().timeout(PATIENCE).await, Ok(13));
}

#[tokio::test]
async fn a_waiting_task_with_a_counter_lends_out_its_core() {
    let counters = [("licence".to_owned(), 1)].into();
    let capacity = Capacity { cpu_milli: 1_000, actors: 100, counters, ..Capacity::default() };
    let tasks = || Tasks::new().host(FIBONACCI);
    let nodes =
        Cluster::new().start(1, |_, node| node.capacity(capacity.clone()).tasks(tasks())).await;
    let licensed = nodes[0].run(FIBONACCI, (4,)).needs(Demand::cpu(1.0).counter("licence", 1));
    assert_eq!(licensed.anywhere().timeout(PATIENCE).await, Ok(3));
    eventually(async || is_idle(&nodes[0])).await;
}

#[tokio::test]
async fn faults_and_panics_reach_dependent_tasks_and_are_not_retried() {
    let [owner, _host] = cluster([0, 1]).await;
    let number = owner.run(PARSE, ("x".to_owned(),)).anywhere();
    let error = owner.run(ADD, (number, 1)).anywhere().await.unwrap_err();
    assert_eq!(error.to_string(), "task test.parse/1 failed: invalid digit found in string");
    let error = owner.run(ADD, (u64::MAX, 1)).anywhere().await.unwrap_err();
    assert_eq!(error.to_string(), "task test.add/1 failed: it panicked: too large");
    assert!(owner.task_status().iter().all(|status| status.retried == 0));
}

#[tokio::test]
async fn a_task_that_no_node_can_run_is_rejected() {
    let [node] = cluster([1]).await;
    let too_large = node.run(ADD, (1, 2)).needs(Demand::cpu(64.0)).anywhere();
    assert!(matches!(too_large.timeout(PATIENCE).await, Err(TaskError::Rejected { .. })));
    let not_hosted = node.run(FOREVER, ()).anywhere();
    assert!(matches!(not_hosted.timeout(PATIENCE).await, Err(TaskError::Rejected { .. })));
}

#[tokio::test]
async fn a_task_runs_where_its_large_argument_is() {
    let nodes = cluster([64; 3]).await;
    for holder in &nodes {
        let data = nodes[0].run(SIGN, ()).on(id(holder));
        assert_eq!(nodes[0].run(MEASURE, (data,)).anywhere().await, Ok((LARGE, id(holder))));
    }
}

#[tokio::test]
async fn large_values_and_objects_reach_other_nodes() {
    let [owner, host] = cluster([0, 1]).await;
    let bytes = Bytes::from(vec![1; 2 * LARGE]);
    let object = owner.put(bytes.clone()).await.unwrap();
    assert_eq!(owner.run(MEASURE, (object,)).anywhere().await, Ok((2 * LARGE, id(&host))));
    assert!(owner.run(ZERO, (bytes,)).anywhere().await.unwrap() == vec![0; 2 * LARGE]);
    eventually(async || [&owner, &host].iter().all(|node| node.store().usage().objects == 0)).await;
}

/// TL-1.
#[tokio::test]
async fn dropping_a_promise_cancels_the_task_and_its_children_and_frees_its_room() {
    let [owner, host] = cluster([0, 1]).await;
    let parent = owner.run(HANG_ON, (id(&host),)).anywhere();
    eventually(async || hanging(&host) == 1).await;
    let waiting = owner.run(ADD, (1, 2)).anywhere();
    eventually(async || status(&owner, ADD.name()).is_some_and(|add| !add.missing.is_empty()))
        .await;
    drop(parent);
    assert_eq!(waiting.timeout(PATIENCE).await, Ok(3));
    eventually(async || hanging(&host) == 0).await;
}

#[tokio::test]
async fn short_tasks_do_not_stay_behind_a_long_one() {
    let [node, other] = cluster([2, 0]).await;
    let short = || node.run(HANG_ON, (id(&other),)).anywhere();
    for _ in 0..20 {
        short().await.unwrap();
    }
    let _long = node.run(HANG_ON, (id(&node),)).anywhere();
    for promise in [(); 20].map(|()| short()) {
        assert_eq!(promise.timeout(PATIENCE).await, Ok(id(&node)));
    }
}

#[tokio::test]
async fn a_drained_node_finishes_its_running_task_and_takes_no_other() {
    let [owner, drained, other] = cluster([0, 1, 1]).await;
    let gate = drained.run(FOREVER, ()).here();
    let running = owner.run(PASS_GATE, ()).once().on(id(&drained));
    eventually(async || hanging(&drained) == 2).await;
    let mut drain = std::pin::pin!(drained.drain(PATIENCE));
    tokio::select! {
        biased;
        _ = &mut drain => panic!("the task still runs"),
        node = owner.run(PASS_GATE, ()).anywhere() => assert_eq!(node, Ok(id(&other))),
    }
    drop(gate);
    assert_eq!(drain.await.left, 0);
    let expected = id(&drained);
    drained.stop().await;
    assert_eq!(running.timeout(PATIENCE).await, Ok(expected));
}
