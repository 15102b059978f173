//! Nodes with far more kinds than labels.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use mobula_actors::Fault;
use mobula_durable::limits::KINDS_MAX;
use mobula_durable::{Durable, DurableBuilder, DurableNode, Effect, Flow, Journal, Workflow};
use mobula_keyed::sharding::Directory;
use mobula_node::Node;

use crate::support::{Database, PATIENCE, eventually, in_time, member, quick, start, status};

const RUNS: usize = 48;

/// Waits for a signal and a timer, and returns the name of the node on which it ends.
struct Job<const N: usize>;

impl<const N: usize> Workflow for Job<N> {
    const KIND: &'static str = ["test.kept/1", "test.dropped/1", "test.added/1"][N];
    type Input = ();
    type Output = char;

    async fn run(flow: &mut Flow, (): ()) -> Result<char, Fault> {
        flow.signal::<()>("go", PATIENCE).await?;
        flow.sleep(Duration::from_millis(1)).await?;
        Ok(flow.step("where", |run| async move { Ok(*run.state::<char>()?) }).await?)
    }
}

/// Adds kinds that take up all labels. Sinks are the kinds that need no type of their own.
fn crowded(durable: Durable, kinds: usize) -> Durable {
    (0..kinds).fold(durable, |it, n| it.sink(&format!("sink{n}"), async |_: Effect<()>| Ok(())))
}

async fn open<W: Workflow<Input = ()>>(client: &Node, batch: &str) {
    let open = async |n| client.workflow::<W>(format!("{batch}{n}")).start(()).await.unwrap();
    join_all((0..RUNS).map(open)).await;
}

/// Returns the nodes on which the runs of a batch end.
async fn finish<W: Workflow<Output = char>>(client: &Node, batch: &str) -> String {
    let finish = async |n| {
        let run = client.workflow::<W>(format!("{batch}{n}"));
        run.signal("go", ()).await.unwrap();
        run.result().await.unwrap()
    };
    BTreeSet::from_iter(join_all((0..RUNS).map(finish)).await).into_iter().collect()
}

/// Waits until each node sees so many hosts of the three jobs.
async fn agree(nodes: &[&Node], hosts: [usize; 3]) {
    let seen = |node| {
        [Job::<0>::KIND, Job::<1>::KIND, Job::<2>::KIND]
            .map(|kind| Directory::of(node, &format!("durable:{kind}")).view().staying.len())
    };
    eventually(async || nodes.iter().all(|node| seen(node) == hosts)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_kinds_follow_a_deploy_a_drain_and_a_rollback() {
    let Some(database) = Database::postgres() else { return };
    let client = member().start().await.unwrap();
    let host = async |name: char, others: usize, jobs: fn(Durable) -> Durable| {
        let durable = jobs(crowded(quick(database.journal().await), others)).state(name);
        member().join(client.addresses()).durable(durable).start().await.unwrap()
    };
    let old = |durable: Durable| durable.workflow::<Job<0>>().workflow::<Job<1>>();
    let new = |durable: Durable| durable.workflow::<Job<0>>().workflow::<Job<2>>();
    in_time(Box::pin(async {
        // The third node has a label for each of its kinds.
        let (a, b) = (host('a', 1_000, old).await, host('b', 1_000, new).await);
        let c = host('c', 0, new).await;
        agree(&[&client, &a, &b, &c], [3, 1, 2]).await;
        for batch in ["first", "second"] {
            tokio::join!(open::<Job<0>>(&client, batch), open::<Job<1>>(&b, batch));
        }
        open::<Job<2>>(&a, "first").await;
        assert_eq!(finish::<Job<0>>(&client, "first").await, "abc");
        assert_eq!(finish::<Job<1>>(&c, "first").await, "a");
        assert_eq!(finish::<Job<2>>(&client, "first").await, "bc");

        a.drain(PATIENCE).await;
        a.stop().await;
        agree(&[&client, &b, &c], [2, 0, 2]).await;
        assert_eq!(finish::<Job<0>>(&client, "second").await, "bc");

        let d = host('d', 1_000, old).await;
        agree(&[&client, &b, &c, &d], [3, 1, 2]).await;
        assert_eq!(finish::<Job<1>>(&client, "second").await, "d");
    }))
    .await;
}

#[tokio::test]
async fn a_step_gets_the_value_that_its_node_provides_unless_there_is_a_state_of_that_type() {
    for (state, expected) in [(None, 'p'), (Some('s'), 's')] {
        let durable = quick(Journal::memory().await.unwrap()).workflow::<Job<0>>();
        let durable = state.into_iter().fold(durable, Durable::state);
        let node = member().provide('p').durable(durable).start().await.unwrap();
        let run = node.workflow::<Job<0>>("7").start(()).await.unwrap();
        run.signal("go", ()).await.unwrap();
        assert_eq!(run.result().await.unwrap(), expected);
    }
}

#[tokio::test]
async fn a_scan_finds_work_without_a_query_for_each_kind() {
    let journal = Journal::memory().await.unwrap();
    let durable = crowded(quick(journal.clone()), 1_000).workflow::<Job<0>>().state('a');
    let node = start(durable).await;
    node.workflow::<Job<0>>("7").start(()).await.unwrap();
    // Only a scan finds a signal that an operator has stored.
    journal.signal(Job::<0>::KIND, "7", "go", ()).await.unwrap();
    let output = async || journal.report(Job::<0>::KIND, "7").await.unwrap().output;
    eventually(async || output().await == Some("a".into())).await;
    let requests = status(&node).await.requests;
    assert!(requests < 1_000, "{requests}");
}

/// KL-1, KL-2.
#[tokio::test]
async fn kinds_that_fit_are_published_as_labels() {
    let node = start(crowded(Durable::new(Journal::memory().await.unwrap()), 31)).await;
    let labels = node.members().remove(0).labels;
    assert_eq!(labels.iter().filter(|label| label.starts_with("durable:")).count(), 31);
}

#[tokio::test]
async fn a_node_with_too_many_kinds_or_no_label_for_them_says_so() {
    let durable = async |kinds| crowded(Durable::new(Journal::memory().await.unwrap()), kinds);
    let refused = member().durable(durable(KINDS_MAX + 1).await).start().await.unwrap_err();
    assert!(refused.to_string().contains("has 4097 kinds"), "{refused}");
    let labelled = (0..31).fold(member(), |node, n| node.label(n.to_string()));
    let refused = labelled.durable(durable(2).await).start().await.unwrap_err();
    assert!(refused.to_string().contains("fewer or shorter labels"), "{refused}");
}
