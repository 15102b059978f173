//! The pages that show tasks, services and workflows.

use mobula_actors::{Actor, Fault};
use mobula_durable::{Durable, DurableBuilder, DurableNode, Flow, Journal, Workflow};
use mobula_serve::{Service, ServiceTable};
use mobula_tasks::{Tasks, TasksBuilder, TasksNode, task};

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
    let builder = alone().tasks(Tasks::new().host(DOUBLE)).with(ServiceTable::default());
    let (node, url) = start(builder).await;
    node.run(DOUBLE, (2,)).within(PATIENCE).await.unwrap();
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
    node.run(REFUSE, (7,)).anywhere().within(PATIENCE).await.unwrap_err();
    let overview = eventually("Workflows: order-8", || get(&url, "/api/overview"));
    assert!(
        overview.contains("the bank is closed") && overview.contains("7 is not wanted"),
        "{overview}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_actors_of_the_user_come_before_those_of_mobula() {
    let (node, url) = start(alone().with(ServiceTable::default())).await;
    let _service = Service::new("checkout", Worker::spec(())).start(&node).await.unwrap();
    let page = eventually("Supervisor", || get(&url, "/api/actors?order=restarts"));
    assert!(page.find("Worker") < page.find("Supervisor"), "{page}");
}
