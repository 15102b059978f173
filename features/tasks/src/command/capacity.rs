//! The flags that say what a node offers.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use mobula_actors::Fault;
use mobula_actors::demand::amounts;
use mobula_decisions::gossip::DEVICES_MAX;
use mobula_decisions::placement::{Capacity, Device, host};
use mobula_node::extension::driver_failure_label;
use mobula_node::{NodeBuilder, NodeConfig};
use mobula_resources::process::{offered_gpus, warn_of_missing_gpus};
use mobula_resources::store::StoreConfig;

/// Python tasks share a GPU by its compute, so its memory only has to be enough for all of them.
const NOMINAL_VRAM_BYTES: u64 = 1 << 30;

/// Each flag applies to one node, however many share the host.
#[derive(Debug, Args)]
#[command(next_help_heading = "Capacity")]
pub(super) struct CapacityArgs {
    /// The cores to offer; with 0 the node runs no Python. By default its share of the host's, rounded up.
    #[arg(long, value_name = "N")]
    cpus: Option<u16>,
    /// Run Python even with `--cpus 0`, for tasks and actors that need no core.
    #[arg(long, hide = true)]
    runs_python: bool,
    /// The GPUs to offer. By default its share of those that the host has, in whole GPUs.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(..=16))]
    gpus: Option<u8>,
    /// A resource that tasks can ask for, such as licences=2. May be given more than once.
    #[arg(long, value_name = "NAME=N", value_parser = resource)]
    resource: Vec<(String, f64)>,
    /// The memory for objects, such as 4GiB. By default 30 % of its share of the host's.
    #[arg(long, value_name = "SIZE", value_parser = mobula_command::size)]
    store_memory: Option<u64>,
    /// The folder for objects beyond that, which take up to half of its free space. By default the
    /// temporary folder.
    #[arg(long, value_name = "FOLDER")]
    spill: Option<PathBuf>,
}

impl CapacityArgs {
    pub(super) fn runs_python(&self) -> bool {
        self.runs_python || self.cpus != Some(0)
    }

    /// Sets the capacity and the store of one of the `nodes` of this host.
    pub(super) fn apply(&self, builder: NodeBuilder, nodes: u32) -> Result<NodeBuilder, Fault> {
        let share = host::detect().share(nodes);
        // Less than one core must still fit a task.
        let cpu_milli =
            if nodes > 1 { share.cpu_milli.next_multiple_of(1_000) } else { share.cpu_milli };
        let store_bytes = self.store_memory.unwrap_or(share.memory_bytes / 10 * 3);
        let folder = self.spill.clone().unwrap_or_else(std::env::temp_dir);
        let disk = rustix::fs::statvfs(&folder)
            .map_err(|why| Fault::new(format!("cannot spill to {}: {why}", folder.display())))?;
        let spill_bytes = disk.f_bavail.saturating_mul(disk.f_frsize) / 2 / u64::from(nodes);
        // A node can lend only its own memory to Python, so it keeps its own copy of each object.
        let store = StoreConfig::default().memory(store_bytes).spill(folder, spill_bytes).private();
        let mut counters = BTreeMap::new();
        for (name, amount) in &self.resource {
            amounts::set(&mut counters, name, amounts::to_parts(*amount));
        }
        let gpus = self.gpus(nodes);
        let failure = gpus.as_ref().err().map(|cause| driver_failure_label(cause));
        let builder = failure.into_iter().fold(builder, NodeBuilder::label);
        Ok(builder.store(store).capacity(Capacity {
            cpu_milli: self
                .cpus
                .map_or_else(|| cpu_milli.max(1_000), |cpus| u32::from(cpus) * 1_000),
            memory_bytes: share.memory_bytes.saturating_sub(store_bytes),
            devices: devices(&gpus.unwrap_or_default(), nodes)?,
            counters,
            ..share
        }))
    }

    /// Returns the memory of each GPU of this host, or the error of its driver, and logs that.
    pub(super) fn gpus(&self, nodes: u32) -> Result<Vec<u64>, String> {
        match self.gpus.map(|each| usize::from(each) * nodes as usize) {
            Some(stated @ 1..) => {
                warn_of_missing_gpus(stated);
                Ok(vec![NOMINAL_VRAM_BYTES; stated])
            }
            None if self.runs_python() => offered_gpus(),
            _ => Ok(Vec::new()),
        }
    }
}

/// Returns the devices of one of the `nodes` of a host that has GPUs with this memory.
fn devices(vram: &[u64], nodes: u32) -> Result<Vec<Device>, Fault> {
    if vram.is_empty() {
        return Ok(Vec::new());
    }
    let stated = NodeConfig::count("MOBULA_NUMBER_ON_HOST")?;
    let Some(number) = stated.or_else(|| (nodes == 1).then_some(1)) else {
        return Err(Fault::new(format!(
            "all {nodes} nodes of this host would use the same GPUs: set \
                 MOBULA_NUMBER_ON_HOST to a number from 1 to {nodes} for each, or pass --gpus 0"
        )));
    };
    let devices = share_of(vram, number as usize, nodes as usize);
    if devices.len() > DEVICES_MAX {
        return Err(Fault::new(format!(
            "a node can use the first {DEVICES_MAX} GPUs of its host: pass a smaller --gpus, \
                 or choose some with CUDA_VISIBLE_DEVICES"
        )));
    }
    Ok(devices)
}

/// The devices of the node with this `number`, counted from 1, among the `nodes` of a host. The GPUs of
/// the nodes before it are listed without capacity, so that each GPU keeps its number.
fn share_of(vram: &[u64], number: usize, nodes: usize) -> Vec<Device> {
    if !(1..=nodes).contains(&number) {
        return Vec::new();
    }
    let [first, end] = [number - 1, number].map(|before| (before * vram.len()).div_ceil(nodes));
    let own = vram[first..end].iter().map(|bytes| Device::whole(*bytes));
    let others = if first < end { first } else { 0 };
    std::iter::repeat_n(Device::default(), others).chain(own).collect()
}

fn resource(text: &str) -> Result<(String, f64), String> {
    let parsed = text.rsplit_once('=').and_then(|(name, n)| Some((name.into(), n.parse().ok()?)));
    let parsed = parsed.filter(|(_, amount)| (0.0..=u64::MAX as f64).contains(amount));
    parsed.ok_or_else(|| "expected a name and an amount, such as licences=2".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_gpu_of_a_host_belongs_to_one_node_and_keeps_its_number() {
        let own = |gpus: usize, number, nodes| -> Vec<usize> {
            let devices = share_of(&vec![1; gpus], number, nodes);
            (0..devices.len()).filter(|at| devices[*at].gpu_milli == 1_000).collect()
        };
        assert_eq!([1, 2, 3].map(|node| own(4, node, 3)), [vec![0, 1], vec![2], vec![3]]);
        assert_eq!([1, 2, 3].map(|node| own(1, node, 3)), [vec![0], vec![], vec![]]);
        assert_eq!([0, 4].map(|node| own(4, node, 3).len()), [0, 0]);
    }
}
