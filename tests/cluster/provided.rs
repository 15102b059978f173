//! Values that a node provides to its actors.

use std::sync::Arc;

use mobula::node::NodeBuilder;
use mobula::prelude::*;
use mobula::testing::{Cluster, eventually};

use crate::support::PATIENCE;

/// It can be neither cloned nor stored.
struct Site(usize);

/// Its `new` runs at each start.
struct Till {
    site: Arc<Site>,
    sales: u32,
}

#[mobula::actor(kind = "test.till", state = sales)]
impl Till {
    fn new(_key: String, ctx: &mut Context<Self>) -> Result<Self, Fault> {
        Ok(Self { site: ctx.provided()?, sales: 0 })
    }

    #[stored]
    pub fn sell(&mut self) -> (usize, u32) {
        self.sales += 1;
        (self.site.0, self.sales)
    }
}

/// It is restored without its `new`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Traveller(Vec<usize>);

#[mobula::actor(kind = "test.traveller")]
impl Traveller {
    fn new(_key: String) -> Self {
        Self::default()
    }

    #[on_start]
    fn arrive(&mut self, ctx: &mut Context<Self>) -> Result<(), Fault> {
        self.0.push(ctx.provided::<Site>()?.0);
        Ok(())
    }

    #[stored]
    pub fn route(&self, ctx: &mut Context<Self>) -> Result<(Vec<usize>, usize), Fault> {
        Ok((self.0.clone(), ctx.provided::<Site>()?.0))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_moves_keeps_its_state_and_gets_the_values_of_its_new_node() {
    let host = |at, node: NodeBuilder| {
        node.host_keyed::<Till>().host_keyed::<Traveller>().provide(Site(at))
    };
    let nodes = Cluster::new().start(2, host).await;
    eventually(async || {
        let tills = nodes.iter().map(Node::keyed_status::<Till>);
        let mut all = tills.chain(nodes.iter().map(Node::keyed_status::<Traveller>)).flatten();
        all.all(|status| status.hosts == 2 && status.unsettled_shards == 0)
    })
    .await;
    let (first, _) = nodes[0].keyed::<Till>("a").sell().await.unwrap();
    let route = nodes[0].keyed::<Traveller>("a").route().await;
    assert_eq!(route, Ok(Ok((vec![first], first))));

    nodes[first].stop().await;
    let second = 1 - first;
    assert_eq!(nodes[second].keyed::<Till>("a").sell().timeout(PATIENCE).await, Ok((second, 2)));
    let route = nodes[second].keyed::<Traveller>("a").route().timeout(PATIENCE).await;
    assert_eq!(route, Ok(Ok((vec![first, second], second))));
}

#[tokio::test]
async fn any_actor_gets_the_latest_value_of_a_type() {
    let builder = Node::builder().provide(Site(1)).provide(Site(2)).provide(3_usize);
    let node = builder.start().await.unwrap();
    let till = node.supervised(Till::spec("a".into())).await.unwrap();
    assert_eq!(till.sell().await, Ok((2, 1)));
}

#[tokio::test]
async fn the_error_for_a_missing_value_names_its_type_and_the_remedy() {
    let node = Node::builder().host_keyed::<Till>().start().await.unwrap();
    let error = node.keyed::<Till>("a").sell().await.unwrap_err().to_string();
    assert!(error.contains("provided::Site: pass one to `NodeBuilder::provide`"), "{error}");
}
