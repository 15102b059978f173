//! A request that crashes an actor again and again does not cost it its stored state.

use std::time::{Duration, Instant};

use mobula::node::StatusValue;
use mobula::node::limits::{RETENTION, SUPERVISED_RESTARTS};
use mobula::prelude::*;
use mobula::testing::{PATIENCE, Program, SimulatedCluster, Simulation, eventually};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Till(u64);

#[mobula::actor(kind = "test.crashing-till")]
impl Till {
    #[stored]
    pub fn add(&mut self, cents: u64) -> u64 {
        self.0 += cents;
        self.0
    }

    pub fn crash(&self) -> Result<(), Fault> {
        Err(Fault::new(format!("it crashes with {} cents", self.0)))
    }
}

fn simulate(test: impl AsyncFn(&SimulatedCluster, Node) + Send + Sync + 'static) {
    Simulation::new().seeds(0..2).repeat_first(0).run(async move |cluster| {
        let node = cluster.add(&Program::new(|node| node.host::<Till>())).await;
        test(cluster, node).await;
    });
}

/// Returns a till with 900 cents that has ended at its limit, and the name under which it is retained.
async fn ended_till(node: &Node) -> (ActorRef<TillMsg>, String) {
    let till = node.supervised(Till::default()).intensity(1, PATIENCE).await.unwrap();
    assert_eq!(till.add(900).await, Ok(900));
    for _ in 0..2 {
        assert!(till.crash().await.unwrap().is_err());
    }
    let retained = eventually(async || node.retained_states().await.ok()?.pop()).await;
    assert_eq!(retained.child, "Till");
    assert!(retained.time_left > RETENTION - Duration::from_secs(60));
    (till, retained.tree)
}

#[test]
fn a_supervised_actor_only_pauses_at_the_default_limit() {
    simulate(async |_, node| {
        let till = node.supervised(Till::default()).await.unwrap();
        assert_eq!(till.add(900).await, Ok(900));
        for _ in 0..=SUPERVISED_RESTARTS {
            assert!(till.crash().await.unwrap().is_err());
        }
        assert_eq!(till.add(1).timeout(PATIENCE).await, Ok(901));
        assert_eq!(node.retained_states().await, Ok(Vec::new()));
    });
}

#[test]
fn a_drain_does_not_wait_for_the_pause_of_a_supervised_actor() {
    Simulation::new().seeds(0..1).repeat_first(0).run(async |cluster| {
        let program = Program::new(|node| node.host::<Till>());
        let (home, host) = (cluster.add(&Program::new(|it| it)).await, cluster.add(&program).await);
        let till = home.supervised(Till::default()).anywhere().await.unwrap();
        assert_eq!(till.add(900).await, Ok(900));
        // Each pause is twice as long as the one before.
        for _ in 0..5 * (SUPERVISED_RESTARTS + 1) {
            assert!(till.crash().timeout(PATIENCE).await.unwrap().is_err());
        }
        let began = Instant::now();
        cluster.replace(&host, &program).await;
        assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
        assert_eq!(till.add(1).timeout(PATIENCE).await, Ok(901));
    });
}

/// ET-1.
#[test]
fn a_stated_limit_ends_the_actor_and_a_tree_of_the_retained_name_continues_its_state() {
    simulate(async |_, node| {
        let (till, name) = ended_till(&node).await;
        assert!(till.add(0).await.is_err());
        let tables = node.extension_tables().await;
        let mut rows = tables.iter().flat_map(|table| &table.rows);
        assert!(rows.any(|row| {
            matches!(&row[..], [StatusValue::Text(tree), StatusValue::Warning(_)] if *tree == name)
        }));
        assert_eq!(node.supervised(Till::default()).await.unwrap().add(1).await, Ok(1));

        let spec = Supervisor::spec(Strategy::OneForOne).named(name);
        let tree = node.supervise(spec.child("Till", Spec::from(Till::default()))).await.unwrap();
        assert_eq!(tree.child::<TillMsg>("Till").unwrap().add(1).await, Ok(901));
        assert_eq!(node.retained_states().await, Ok(Vec::new()));
    });
}

/// ET-1.
#[test]
fn another_node_deletes_the_state_of_an_actor_that_has_ended() {
    simulate(async |cluster, node| {
        let other = cluster.add(&Program::new(|node| node)).await;
        let tree = other.cluster_tree(ended_till(&node).await.1);
        assert_eq!(other.retained_states().await.unwrap().len(), 1);
        assert_eq!(tree.delete_retained("Till").await, Ok(()));
        assert_eq!(other.retained_states().await, Ok(Vec::new()));
        assert!(tree.delete_retained("Till").await.is_err());
    });
}
