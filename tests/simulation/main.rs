//! Real nodes in virtual time. `MOBULA_SEEDS=0..5000` runs further seeds.

#![allow(unreachable_pub)] // A test exports nothing: `pub` marks what its modules share.

mod declarations;
mod directories;
mod guarantees;
mod keys;
mod ledger;
mod lost_quorums;
mod majority;
mod methods;
mod network;
mod planned_changes;
mod restart_limits;
mod roles;
mod runs;
mod stored_calls;
mod succession;
#[path = "../cluster/warnings.rs"]
mod warnings;

use std::collections::HashMap;
use std::time::{Duration, Instant};

use mobula::prelude::*;
use mobula::testing::{Disturbance, Program, SimulatedCluster};
use tokio::time::sleep;

/// None of these gets a node declared dead.
const MILD: &[Disturbance] =
    &[Disturbance::LostConnection, Disturbance::SlowLink, Disturbance::ClockJump];

async fn add_nodes(cluster: &SimulatedCluster, count: usize, program: &Program) -> Vec<Node> {
    for _ in 0..count {
        cluster.add(program).await;
    }
    cluster.nodes()
}

/// Runs `changes`, and fails if a node takes longer than `time_max` from the start of its drain to its end.
async fn with_drains_within<T>(
    cluster: &SimulatedCluster,
    time_max: Duration,
    changes: impl Future<Output = T>,
) -> T {
    let (mut changes, mut draining_since) = (Box::pin(changes), HashMap::new());
    loop {
        tokio::select! {
            output = &mut changes => return output,
            () = sleep(Duration::from_millis(100)) => {}
        }
        for node in cluster.nodes().iter().filter(|node| node.members()[0].draining) {
            let since = draining_since.entry(node.id()).or_insert_with(Instant::now);
            assert!(since.elapsed() <= time_max, "the drain of {node:?} takes over {time_max:?}");
        }
    }
}
