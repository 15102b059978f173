//! Nodes die with tasks and results. Dropping a node ends it without notice.

use mobula_actors::demand::Demand;
use mobula_node::Node;
use mobula_tasks::{Promise, TaskError, TasksNode};

use crate::support::*;

/// Takes the only core of `node`, so that tasks go elsewhere until the promise is dropped.
async fn occupy(node: &Node) -> Promise<impl Sized + use<>> {
    let promise = node.run(HANG_ON, (id(node),)).needs(Demand::cpu(1.0)).here();
    eventually(async || hanging(node) == 1).await;
    promise
}

#[tokio::test]
async fn a_task_whose_node_dies_runs_again_unless_it_may_run_only_once() {
    let [owner, victim] = cluster([1, 2]).await;
    let occupied = occupy(&owner).await;
    let retried = owner.run(HANG_ON, (id(&victim),)).anywhere();
    let once = owner.run(HANG_ON, (id(&victim),)).once().anywhere();
    eventually(async || hanging(&victim) == 2).await;
    drop((victim, occupied));
    assert_eq!(retried.timeout(PATIENCE).await, Ok(id(&owner)));
    let error = once.timeout(PATIENCE).await.unwrap_err();
    assert!(matches!(&error, TaskError::Unknown { causes, .. } if causes.len() == 1), "{error}");
}

#[tokio::test]
async fn lost_results_are_computed_again_and_compared() {
    let [owner, victim] = cluster([1, 2]).await;
    let occupied = occupy(&owner).await;
    let signed = owner.run(SIGN, ()).anywhere();
    let zeros = owner.share(owner.run(ZERO, (signed,)).anywhere());
    let once = owner.share(owner.run(SIGN, ()).once().anywhere());
    assert_eq!((zeros.ready().await, once.ready().await), (Ok(()), Ok(())));
    drop((victim, occupied));
    assert!(zeros.into_future().timeout(PATIENCE).await.unwrap() == vec![0; LARGE]);
    let counts = |task| status(&owner, task).map(|status| (status.retried, status.differed));
    assert_eq!((counts(SIGN.name()), counts(ZERO.name())), (Some((1, 1)), Some((1, 0))));
    assert!(matches!(once.await, Err(TaskError::Lost(why)) if why.contains("only once")));
}

#[tokio::test]
async fn tasks_end_with_their_owner() {
    let [owner, host] = cluster([0, 1]).await;
    let _promise = owner.run(HANG_ON, (id(&host),)).anywhere();
    eventually(async || hanging(&host) == 1).await;
    drop(owner);
    eventually(async || hanging(&host) == 0 && is_idle(&host)).await;
}

/// TL-2.
#[tokio::test]
async fn stopping_a_node_fails_its_running_and_waiting_tasks() {
    let [owner, host] = cluster([0, 1]).await;
    let promises = [(); 2].map(|()| owner.run(HANG_ON, (id(&host),)).anywhere());
    eventually(async || hanging(&host) == 1).await;
    owner.stop().await;
    for promise in promises {
        assert_eq!(promise.timeout(PATIENCE).await, Err(TaskError::Stopped));
    }
}
