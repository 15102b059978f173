//! Real nodes in virtual time. `MOBULA_SEEDS=0..5000` runs further seeds.

#![allow(unreachable_pub)] // A test exports nothing: `pub` marks what its modules share.

mod directories;
mod guarantees;
mod lost_quorums;
mod majority;
mod methods;
mod network;
mod planned_changes;
mod roles;
mod runs;
mod succession;
#[path = "../cluster/warnings.rs"]
mod warnings;

use mobula::prelude::*;
use mobula::testing::{Disturbance, Program, SimulatedCluster};

/// None of these gets a node declared dead.
const MILD: &[Disturbance] =
    &[Disturbance::LostConnection, Disturbance::SlowLink, Disturbance::ClockJump];

async fn add_nodes(cluster: &SimulatedCluster, count: usize, program: &Program) -> Vec<Node> {
    for _ in 0..count {
        cluster.add(program).await;
    }
    cluster.nodes()
}
