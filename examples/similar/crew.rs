//! The nodes, which are all in this process, and the shards on them.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use mobula::node::NodeBuilder;
use mobula::placement::Device;
use mobula::prelude::*;
use mobula::testing::Cluster;

use crate::shard::{Shard, ShardMethods, ShardRef};
use crate::table::Table;

/// A shard's part of a device's compute. Two fit, so that one can move to the device of another.
const SHARE: f32 = 0.5;
/// What queries and scores may take beside the rows.
const SCRATCH_BYTES: u64 = 64 << 20;

pub struct Crew {
    /// It asks, and has no device.
    pub front: Node,
    nodes: Vec<Node>,
    tree: Tree,
    pub shards: Vec<ShardRef>,
}

impl Crew {
    /// Starts so many nodes with a device, and a shard for each.
    pub async fn start(table: &Table, count: usize) -> Result<Self, Fault> {
        let vram_bytes = table.bytes_of(table.rows.div_ceil(count)) + SCRATCH_BYTES;
        let devices = devices(2 * vram_bytes, count);
        let configure = |number, node: NodeBuilder| match number {
            0 => node,
            _ => devices.iter().cloned().fold(node.host::<Shard>(), NodeBuilder::device),
        };
        let mut nodes = Cluster::new().start(1 + count, configure).await;
        let front = nodes.remove(0);

        let tree = front.supervise(Supervisor::spec(Strategy::OneForOne)).await?;
        let needs = Demand::device(SHARE).vram(vram_bytes).prefer(DeviceKind::Cuda).spread("shard");
        let (cut, mut shards) = (|number| number * table.rows / count, Vec::new());
        for number in 1..=count {
            let shard = Shard::spec((table.clone(), cut(number - 1)..cut(number)));
            let shard = shard.needs(needs.clone()).on_thread().anywhere();
            shards.push(tree.spawn(format!("shard {number}"), shard).await?);
        }
        Ok(Self { front, nodes, tree, shards })
    }

    /// Returns the names of the devices, each once.
    pub async fn devices(&self) -> Result<String, CallError> {
        let names = try_join_all(self.shards.iter().map(|it| it.device().into_future())).await?;
        Ok(Vec::from_iter(BTreeSet::from_iter(names)).join(", "))
    }

    /// Has a node with a shard end without a word.
    pub async fn kill(&mut self) -> Result<(), Fault> {
        let busy = self.tree.children().await.into_iter().find_map(|child| child.node);
        let at = self.nodes.iter().position(|node| node.id() == busy);
        drop(self.nodes.remove(at.ok_or("no node has a shard")?));
        Ok(())
    }

    pub async fn stop(self) {
        for node in [self.front].iter().chain(&self.nodes) {
            node.stop().await;
        }
    }
}

/// What each node offers: its part of every GPU, and main memory.
#[cfg_attr(not(feature = "cuda"), allow(unused_variables, clippy::vec_init_then_push))]
fn devices(vram_bytes: u64, nodes: usize) -> Vec<Device> {
    let mut devices = Vec::new();
    #[cfg(feature = "cuda")]
    for gpu in mobula::device::gpus().unwrap_or_default() {
        devices.push(Device::whole(gpu.vram_bytes / nodes as u64));
    }
    devices.push(Device::cpu(vram_bytes));
    devices
}
