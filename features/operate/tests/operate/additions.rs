//! The pages that show tasks, services and workflows.

use mobula_actors::{Actor, Fault, Reply, protocol};
use mobula_durable::{Durable, DurableBuilder, DurableNode, Entity, Flow, Journal, Tx, Workflow};
use mobula_node::testing::Cluster;
use mobula_operate::{OperateBuilder, Recorder};
use mobula_serve::{Service, Serving};
use mobula_tasks::{Tasks, TasksBuilder, TasksNode, task};
use serde::{Deserialize, Serialize};

use crate::dashboard::{alone, start};
use crate::support::{PATIENCE, eventually, get};
use crate::worker::Worker;

fn double(number: u64) -> u64 {
    number * 2
}
task!(DOUBLE = double(u64) -> u64, "test.double/1");

struct Refund;

impl Workflow for Refund {
    const KIND: &'static str = "test.refund/1";
    type Input = ();
    type Output = Option<bool>;

    async fn run(flow: &mut Flow, (): ()) -> Result<Option<bool>, Fault> {
        Ok(flow.signal("clerk", PATIENCE * 2).await?)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_and_services_have_pages_of_their_own() {
    let builder = alone().tasks(Tasks::new().host(DOUBLE)).with(Serving::default());
    let (node, url) = start(builder).await;
    node.run(DOUBLE, (2,)).timeout(PATIENCE).await.unwrap();
    let _service = Service::new("checkout", Worker::spec(())).start(&node).await.unwrap();
    assert!(!eventually("test.double", || get(&url, "/api/tasks")).contains("checkout"));
    assert!(!eventually("checkout", || get(&url, "/api/services")).contains("test.double"));
    assert!(!get(&url, "/api/tasks?search=triple").contains("test.double"));
}

#[tokio::test(flavor = "multi_thread")]
async fn workflows_have_a_page_of_their_own() {
    let dir = tempfile::tempdir().unwrap();
    let journal = Journal::open(dir.path().join("shop.db").to_str().unwrap()).await.unwrap();
    let (node, url) = start(alone().durable(Durable::new(journal).workflow::<Refund>())).await;
    node.workflow::<Refund>("order-7").start(()).await.unwrap();
    eventually("order-7", || get(&url, "/api/workflows"));
    eventually("test.refund", || get(&url, "/api/actor?actor=order-7"));
}

struct Failing;

impl Workflow for Failing {
    const KIND: &'static str = "test.failing/1";
    type Input = ();
    type Output = ();

    async fn run(flow: &mut Flow, (): ()) -> Result<(), Fault> {
        Ok(flow.step("charge", async |_| Err::<(), _>(Fault::new("the bank is closed"))).await?)
    }
}

fn refuse(number: u64) -> u64 {
    panic!("{number} is not wanted")
}
task!(REFUSE = refuse(u64) -> u64, "test.refuse/1");

#[tokio::test(flavor = "multi_thread")]
async fn what_fails_in_a_journal_or_a_task_reaches_the_overview() {
    let dir = tempfile::tempdir().unwrap();
    let journal = Journal::open(dir.path().join("shop.db").to_str().unwrap()).await.unwrap();
    let builder = alone().durable(Durable::new(journal).workflow::<Failing>());
    let (node, url) = start(builder.tasks(Tasks::new().host(REFUSE))).await;
    node.workflow::<Failing>("order-8").start(()).await.unwrap();
    node.run(REFUSE, (7,)).anywhere().timeout(PATIENCE).await.unwrap_err();
    let overview = eventually("Workflows: order-8", || get(&url, "/api/overview"));
    assert!(
        overview.contains("the bank is closed") && overview.contains("7 is not wanted"),
        "{overview}"
    );
    let timeline = get(&url, "/api/tasks");
    assert!(
        timeline.contains("test.refuse/1: 1 run failed in") && timeline.contains("slot 1"),
        "{timeline}"
    );
}

struct Order;

impl Workflow for Order {
    const KIND: &'static str = "test.order/1";
    type Input = String;
    type Output = ();

    async fn run(flow: &mut Flow, card: String) -> Result<(), Fault> {
        flow.step("reserve", async |_| Ok(card.clone())).await?;
        Failing::run(flow, ()).await
    }
}

#[derive(Serialize, Deserialize)]
struct Deposit(Reply<()>);
protocol!(Deposit = "test.deposit/1");

#[derive(Default, Serialize, Deserialize)]
struct Account;

impl Entity for Account {
    const KIND: &'static str = "test.account";
    type Msg = Deposit;
    type Event = ();

    fn apply(&mut self, (): ()) {}

    async fn handle(&self, Deposit(reply): Deposit, tx: &mut Tx<Self>) -> Result<(), Fault> {
        tx.persist(());
        tx.reply(reply, ());
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn search_finds_the_steps_of_a_workflow_and_an_entity_on_another_node_but_not_their_data() {
    let (cluster, journal) = (Cluster::new(), Journal::memory().await.unwrap());
    let durable = Durable::new(journal).workflow::<Order>().entity::<Account>();
    let host = cluster.member().with(Recorder::new()).durable(durable).start().await.unwrap();
    let (_node, url) =
        start(cluster.member().join(host.addresses()).dashboard("127.0.0.1:0")).await;
    host.workflow::<Order>("order-9").start("4111-secret".into()).await.unwrap();
    host.entity::<Account>("anna").call(Deposit).timeout(PATIENCE).await.unwrap();

    let page = eventually("Steps of test.order/1", || {
        Some(get(&url, "/api/actor?actor=order-9"))
            .filter(|it| it.contains("closed"))
            .unwrap_or_default()
    });
    let steps = page.split_once("Steps of").unwrap().1;
    let positions =
        ["charge", "the bank is closed", "reserve", "done"].map(|text| steps.find(text).unwrap());
    assert!(positions.is_sorted() && !page.contains("secret"), "{page}");
    let page = eventually("test.account", || get(&url, "/api/actor?actor=anna"));
    assert!(page.contains("in memory") && !page.contains("test.order"), "{page}");
    assert!(get(&url, "/api/actor?actor=ben").contains("was not found"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_show_the_input_and_the_results_of_its_workflows() {
    let durable = Durable::new(Journal::memory().await.unwrap()).workflow::<Order>();
    let (node, url) = start(alone().durable(durable.show_values(true))).await;
    node.workflow::<Order>("order-9").start("4111".repeat(200)).await.unwrap();

    let page = eventually("the bank is closed", || get(&url, "/api/actor?actor=order-9"));
    let values = page.split_once("Inputs and results").unwrap().1;
    assert_eq!(values.matches("411…").count(), 2, "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_canary_keeps_its_version_when_it_is_promoted() {
    let (node, url) = start(alone().with(Serving::default())).await;
    let service = Service::new("checkout", Worker::spec(())).start(&node).await.unwrap();
    let versions = async || {
        let tables = node.extension_details("checkout").await;
        let table = tables.into_iter().find(|table| table.title == "Versions").unwrap();
        table.rows.into_iter().map(|row| row[..2].to_vec()).collect::<Vec<_>>()
    };
    service.canary(Worker::spec(()), 0.25).await.unwrap();
    let canary = [2_u64.into(), "canary for 25.0% of the requests".into()];
    assert_eq!(versions().await, [canary, [1_u64.into(), "current".into()]]);
    eventually("canary-1", || get(&url, "/api/entry?name=checkout%20(canary)"));
    service.promote().await.unwrap();
    assert_eq!(versions().await, [[2_u64.into(), "current".into()]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_actors_of_mobula_are_listed_only_when_asked_for_and_after_those_of_the_user() {
    let (node, url) = start(alone().with(Serving::default())).await;
    let _service = Service::new("checkout", Worker::spec(())).start(&node).await.unwrap();
    let page = eventually("Worker", || get(&url, "/api/actors?order=restarts"));
    assert!(!page.contains("Supervisor"), "{page}");
    let page = eventually("Supervisor", || get(&url, "/api/actors?order=restarts&search=*"));
    assert!(page.find("Worker") < page.find("Supervisor"), "{page}");
}
