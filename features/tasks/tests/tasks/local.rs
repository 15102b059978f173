//! Tasks that stay on their node.

use std::cell::Cell;
use std::time::Duration;

use mobula_node::Node;
use mobula_tasks::{TaskError, Tasks, TasksBuilder, TasksNode};

use crate::support::*;

#[tokio::test]
async fn promises_and_shared_results_stand_for_their_values() {
    let node = Node::local();
    let three = node.share(node.run(ADD, (1, 2)));
    let six = node.run(ADD, (three.clone(), three.clone())).anywhere();
    assert_eq!(node.run(ADD, (six, 1)).await, Ok(7));
    assert_eq!(three.await, Ok(3));
}

#[tokio::test]
async fn a_map_keeps_its_order_and_takes_arguments_only_within_its_window() {
    let (node, taken) = (Node::local(), Cell::new(0));
    let mut sums = node.map(ADD, (0..).inspect(|n| taken.set(n + 1)).map(|n| (n, 1))).window(4);
    for n in 0..50 {
        assert_eq!(sums.next().await, Some(Ok(n + 1)));
        assert_eq!(taken.get(), n + 4);
    }
}

#[tokio::test]
async fn a_deadline_cancels_the_task() {
    let [node] = cluster([1]).await;
    let (promise, timeout) = (node.run(FOREVER, ()).here(), Duration::from_millis(10));
    assert_eq!(hanging(&node), 1);
    assert_eq!(promise.timeout(timeout).await, Err(TaskError::Deadline(timeout)));
    eventually(async || hanging(&node) == 0).await;
}

#[tokio::test]
async fn mistakes_in_the_builder_are_named() {
    let twice = Node::builder().tasks(Tasks::new().host(ADD).host(ADD)).start().await;
    assert!(twice.unwrap_err().to_string().contains(ADD.name()));
    let plain = Node::builder().start().await.unwrap();
    let error = plain.run(ADD, (1, 2)).anywhere().await.unwrap_err();
    assert!(error.to_string().contains(".tasks("), "{error}");
}
