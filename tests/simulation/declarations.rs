//! Who declares the spec of a tree, and how long a change of it may take.

use std::time::{Duration, Instant};

use mobula::node::limits::NEW_SPEC_TIMEOUT;
use mobula::prelude::*;
use mobula::testing::{PATIENCE, Program, Simulation, eventually};
use tokio::time::sleep;

use crate::add_nodes;

struct House {
    percent: u64,
}

#[mobula::actor(kind = "test.house")]
impl House {
    fn new(percent: u64) -> Self {
        Self { percent }
    }

    pub fn percent(&self) -> u64 {
        self.percent
    }

    pub fn percent_after(&self, time: Duration) -> impl Future<Output = u64> {
        let percent = self.percent;
        async move {
            sleep(time).await;
            percent
        }
    }
}

#[derive(Clone)]
struct Bidder;

#[mobula::actor]
impl Bidder {
    pub async fn ask(&self, percent: u64, ctx: &mut Context<Self>) -> Result<u64, Fault> {
        let house = Node::of(ctx)?.supervised(House::spec(percent)).on_cluster("house").await?;
        Ok(house.percent().await?)
    }

    pub fn ask_later(&self, percent: u64, ctx: &mut Context<Self>) -> impl Future<Output = u64> {
        let node = Node::of(ctx).unwrap();
        async move {
            sleep(Duration::from_millis(1)).await;
            let house = node.supervised(House::spec(percent)).on_cluster("house").await.unwrap();
            house.percent().await.unwrap()
        }
    }
}

fn program(percent: u64) -> Program {
    Program::new(|node| node.host::<House>()).then(move |node| async move {
        node.supervised(House::spec(percent)).on_cluster("house").await?;
        Ok(())
    })
}

#[test]
fn actors_that_name_a_running_singleton_do_not_change_it_but_a_deploy_does() {
    Simulation::new().seeds(0..2).repeat_first(0).run(async |cluster| {
        let nodes = add_nodes(cluster, 3, &program(12)).await;
        for node in &nodes {
            let bidder = node.supervised(Bidder).await.unwrap();
            assert_eq!(bidder.ask(0).await.unwrap().unwrap(), 12);
            assert_eq!(bidder.ask_later(0).await, Ok(12));
        }
        sleep(Duration::from_secs(5)).await;
        let tree = nodes[0].cluster_tree("house");
        let house = tree.child::<HouseMsg>("house").await.unwrap().unwrap();
        assert_eq!(house.percent().await, Ok(12));
        assert_eq!(tree.status().await.unwrap().spec_differs, None);

        for node in &nodes {
            cluster.replace(node, &program(15)).await;
        }
        let bidder = cluster.nodes()[0].supervised(Bidder).await.unwrap();
        eventually(async || matches!(bidder.ask(0).await, Ok(Ok(15)))).await;
    });
}

#[test]
fn an_actor_starts_a_singleton_that_does_not_exist() {
    Simulation::new().seeds(0..1).repeat_first(0).run(async |cluster| {
        let node = cluster.add(&Program::new(|node| node.host::<House>())).await;
        assert_eq!(node.supervised(Bidder).await.unwrap().ask(7).await.unwrap().unwrap(), 7);
    });
}

#[test]
fn a_new_spec_waits_for_open_requests_only_until_its_deadline() {
    Simulation::new().seeds(0..2).repeat_first(0).run(async |cluster| {
        let first = cluster.add(&program(10)).await;
        let tree = Supervisor::spec(Strategy::OneForOne).named("house").on_cluster();
        let tree = tree.child("house", House::spec(10).anywhere());
        // The old node that leaves last has no child.
        let last = cluster.add(&Program::new(|node| node).with_tree(tree)).await;
        let tree = cluster.replace(&first, &program(12)).await.cluster_tree("house");
        let house = eventually(async || tree.child::<HouseMsg>("house").await.ok()?).await;
        let open = |time| tokio::spawn(house.percent_after(time).timeout(2 * time).into_future());
        let (short, endless) = (open(NEW_SPEC_TIMEOUT / 2), open(Duration::from_hours(1)));
        sleep(Duration::from_secs(1)).await;

        cluster.drain(&last).await;
        let began = Instant::now();
        assert_eq!(short.await.unwrap(), Ok(10));
        let differs = tree.status().await.unwrap().spec_differs.unwrap();
        assert!(differs.contains("that all nodes declare"), "{differs}");
        assert!(endless.await.unwrap().is_err());
        assert_eq!(house.percent().timeout(PATIENCE).await, Ok(12));
        assert!(began.elapsed() < NEW_SPEC_TIMEOUT + Duration::from_secs(3));
        eventually(async || tree.status().await.is_ok_and(|it| it.spec_differs.is_none())).await;
    });
}
