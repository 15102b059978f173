//! Real nodes in virtual time. `MOBULA_SEEDS=0..5000` runs further seeds.

mod guarantees;
mod network;
mod runs;

use mobula::prelude::*;
use mobula::testing::{Program, SimulatedCluster};

async fn add_nodes(cluster: &SimulatedCluster, count: usize, program: &Program) -> Vec<Node> {
    for _ in 0..count {
        cluster.add(program).await;
    }
    cluster.nodes()
}
