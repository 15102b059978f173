//! The nodes, which are all in this process, and the shards on them.

use mobula::node::NodeBuilder;
use mobula::placement::Device;
use mobula::prelude::*;
use mobula::testing::Cluster;

use crate::failure::Failure;
use crate::shard::{Args, Shard, ShardMsg};
use crate::table::Table;

/// What a shard has of a device's compute: two fit, so that one can move to the device of another.
const SHARE: f32 = 0.5;

pub struct Crew {
    /// It asks, and has no device.
    pub front: Node,
    nodes: Vec<Node>,
    tree: Tree,
    pub shards: Vec<ActorRef<ShardMsg>>,
}

impl Crew {
    /// Starts so many nodes with a device, and a shard for each.
    pub async fn start(table: &Table, count: usize) -> Result<Self, Failure> {
        let cut = |number: usize| number * table.rows / count;
        let args = (0..count)
            .map(|number| Args { table: table.clone(), rows: cut(number)..cut(number + 1) });
        let args: Vec<Args> = args.collect();
        let vram_bytes = args.iter().map(Args::vram_bytes).max().unwrap_or_default();

        let devices = devices(2 * vram_bytes, count);
        let configure = |number, node: NodeBuilder| match number {
            0 => node,
            _ => devices.iter().cloned().fold(node.host::<Shard>(), NodeBuilder::device),
        };
        let mut nodes = Cluster::new().start(1 + count, configure).await;
        let front = nodes.remove(0);

        let mut spec = Supervisor::spec(Strategy::OneForOne);
        let names: Vec<String> = (1..=count).map(|number| format!("shard {number}")).collect();
        for (name, args) in names.iter().zip(args) {
            let needs = Demand::device(SHARE).vram(vram_bytes).prefer(DeviceKind::Cuda);
            spec = spec.child(name, Shard::spec(args).needs(needs.spread("shard")).anywhere());
        }
        let tree = front.supervise(spec).await?;
        let shards = names.iter().filter_map(|name| tree.child(name)).collect();
        Ok(Self { front, nodes, tree, shards })
    }

    /// Has a node with a shard end without a word.
    pub async fn kill(&mut self) -> Result<(), Failure> {
        let busy = self.tree.children().await.into_iter().find_map(|child| child.node);
        let at = self.nodes.iter().position(|node| node.id() == busy).ok_or(Failure::Idle)?;
        drop(self.nodes.remove(at));
        Ok(())
    }

    pub async fn stop(self) {
        self.front.stop().await;
        for node in self.nodes {
            node.stop().await;
        }
    }
}

/// What each node offers: its part of every GPU, and main memory.
fn devices(vram_bytes: u64, nodes: usize) -> Vec<Device> {
    let part = |all: u64| Device::whole(all / nodes as u64);
    let mut devices: Vec<Device> = gpus().into_iter().map(part).collect();
    devices.push(Device::cpu(vram_bytes));
    devices
}

#[cfg(feature = "cuda")]
fn gpus() -> Vec<u64> {
    let gpus = mobula::device::gpus().unwrap_or_default();
    gpus.iter().map(|gpu| gpu.vram_bytes).collect()
}

#[cfg(not(feature = "cuda"))]
fn gpus() -> Vec<u64> {
    Vec::new()
}
