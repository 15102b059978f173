//! Workflows whose children are in the other language. `languages.py` has those in Python.

use futures::TryStreamExt;
use mobula::durable::{
    Durable, DurableBuilder, DurableNode, Flow, Journal, StreamEvent, Workflow, python,
};
use mobula::prelude::*;
use mobula::testing::in_time;

const APP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/python/languages.py");

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Parcel {
    label: String,
    grams: Vec<u32>,
}

/// Stands for the workflow in Python, which this node hosts through its app.
struct Pack;

impl Workflow for Pack {
    const KIND: &'static str = "post.pack/1";
    type Input = Parcel;
    type Output = Parcel;

    async fn run(_: &mut Flow, _: Parcel) -> Result<Parcel, Fault> {
        Err(Fault::new("its code is in Python"))
    }
}

struct Weigh;

impl Workflow for Weigh {
    const KIND: &'static str = "post.weigh/1";
    type Input = Parcel;
    type Output = u32;

    async fn run(flow: &mut Flow, parcel: Parcel) -> Result<u32, Fault> {
        flow.reserve("tokens", 7).step("weigh", |_| async { Ok(()) }).await?;
        Ok(parcel.grams.iter().sum())
    }
}

struct Ship;

impl Workflow for Ship {
    const KIND: &'static str = "post.ship/1";
    type Input = Parcel;
    type Output = Parcel;

    async fn run(flow: &mut Flow, parcel: Parcel) -> Result<Parcel, Fault> {
        Ok(flow.reserve("tokens", 50).child::<Pack>(parcel).await?)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_and_python_are_each_others_children() {
    let Some(interpreter) = super::python() else { return };
    let journal = Journal::memory().await.unwrap();
    let durable = Durable::new(journal.clone()).workflow::<Ship>().workflow::<Weigh>();
    let app = python::load_app(interpreter, vec![APP.into()], Vec::new()).await.unwrap();
    let durable = python::host_workflows(durable, Some(app));
    let node = Node::builder().durable(durable).start().await.unwrap();
    let parcel = |label: &str| Parcel { label: label.into(), grams: vec![200, 50] };

    let ship = node.workflow::<Ship>("7").budget("tokens", 100).start(parcel("tea")).await.unwrap();
    assert_eq!(in_time(ship.result()).await, Ok(parcel("tea, 250 g")));
    assert_eq!(journal.report(Ship::KIND, "7").await.unwrap().used["tokens"], 7);

    let pack = node.workflow::<Pack>("8").start(parcel("jam")).await.unwrap();
    let first = in_time(pack.read::<String>(0).try_next()).await;
    let item = StreamEvent::Item { step: "label".into(), writer: 1, value: "jam".into() };
    assert_eq!(first, Ok(Some((1, item))));
    node.stop().await;
}
