//! The controller of a service on a simulated cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join;
use mobula_actors::demand::Demand;
use mobula_actors::id::ActorId;
use mobula_actors::{Actor, Context, Fault, Reply, RunState, kind, protocol};
use mobula_node::Node;
use mobula_node::testing::{Disturbance, Program, SimulatedCluster, Simulation, eventually};
use mobula_serve::{Service, Serving};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const REPLICAS: usize = 3;
/// Longer than any take-over, and than an orphan lives.
const TIME_TO_SETTLE: Duration = Duration::from_secs(35);

struct Replica;
kind!(Replica = "test.replica");

#[derive(Serialize, Deserialize)]
struct Ping(Reply<()>);
protocol!(Ping = "test.ping/1");

impl Actor for Replica {
    type Args = ();
    type Msg = Ping;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, Fault> {
        sleep(Duration::from_millis(500)).await;
        Ok(Self)
    }

    async fn handle(&mut self, Ping(reply): Ping, _: &mut Context<Self>) -> Result<(), Fault> {
        reply.send(());
        Ok(())
    }
}

/// KP-1, SGW-1.
#[test]
fn the_death_of_a_controller_ends_no_replica_elsewhere_whenever_other_nodes_start_the_service() {
    Simulation::new().seeds(0..8).run(async |cluster| {
        let nodes = start_service(cluster).await;
        let staying = replicas_on(&nodes[1..]);
        let soon = || sleep(Duration::from_millis(cluster.random_below(1_500)));
        let program = Program::new(|node| node.host::<Replica>());
        let newcomer = async |node| {
            soon().await;
            start(node).await.unwrap();
        };
        let (one, other) = (cluster.add(&program).await, cluster.add(&program).await);
        let newcomers = join(newcomer(one), newcomer(other));
        let delay = Duration::from_millis(cluster.random_below(400));
        let _slow = cluster.slow_down(&[cluster.any_node()], delay);
        let death = async {
            soon().await;
            cluster.note("the controller is killed");
            cluster.kill(&nodes[0]);
        };
        join(death, newcomers).await;

        is_served_everywhere(cluster).await;
        assert!(!staying.is_empty() && replicas_on(&cluster.nodes()).is_superset(&staying));
    });
}

#[test]
fn a_service_has_its_replicas_again_after_all_faults() {
    Simulation::new().seeds(0..4).repeat_first(0).run(async |cluster| {
        start_service(cluster).await;
        cluster.disturb(Disturbance::ALL, Duration::from_secs(25)).await;
        is_served_everywhere(cluster).await;
    });
}

async fn start(node: Node) -> Result<(), Fault> {
    let spec = Replica::spec(()).needs(Demand::cpu(1.0)).anywhere();
    Service::new("echo", spec).replicas(REPLICAS..=REPLICAS).on_cluster().start(&node).await?;
    Ok(())
}

/// Returns the nodes, of which the first has the controller.
async fn start_service(cluster: &SimulatedCluster) -> Vec<Node> {
    let program = Program::new(|node| node.host::<Replica>().with(Serving::default())).then(start);
    for _ in 0..3 {
        cluster.add(&program).await;
    }
    let nodes = cluster.nodes();
    eventually(async || nodes.chunks(1).all(|node| replicas_on(node).len() == 1)).await;
    sleep(Duration::from_secs(1)).await;
    nodes
}

async fn is_served_everywhere(cluster: &SimulatedCluster) {
    sleep(TIME_TO_SETTLE).await;
    let nodes = cluster.nodes();
    assert_eq!(replicas_on(&nodes).len(), REPLICAS, "the number of replicas");
    for node in &nodes {
        Service::find(node, "echo").await.unwrap().call(Ping).await.unwrap();
    }
}

fn replicas_on(nodes: &[Node]) -> BTreeSet<ActorId> {
    let running = nodes.iter().flat_map(Node::actors).filter(|it| it.state == RunState::Running);
    running.filter(|it| it.kind == std::any::type_name::<Replica>()).map(|it| it.id).collect()
}
