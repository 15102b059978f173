//! The flags that say what a node offers.

use std::path::PathBuf;

use clap::Args;
use mobula_actors::Fault;
use mobula_decisions::placement::{Capacity, Device, host};
use mobula_node::NodeBuilder;
use mobula_resources::store::StoreConfig;

/// Python tasks share a GPU by its compute, so its memory only has to be enough for all of them.
const NOMINAL_VRAM_BYTES: u64 = 1 << 30;

/// Each flag applies to one node, however many share the host.
#[derive(Debug, Args)]
#[command(next_help_heading = "Capacity")]
pub(super) struct CapacityArgs {
    /// The cores to offer; with 0 the node runs no Python. By default its share of the host's, rounded up.
    #[arg(long, value_name = "N")]
    pub(super) cpus: Option<u16>,
    /// The GPUs to offer.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=16))]
    gpus: u8,
    /// A resource that tasks can ask for, such as licences=2. May be given more than once.
    #[arg(long, value_name = "NAME=N", value_parser = resource)]
    resource: Vec<(String, u64)>,
    /// The memory for objects, such as 4GiB. By default 30 % of its share of the host's.
    #[arg(long, value_name = "SIZE", value_parser = mobula_command::size)]
    store_memory: Option<u64>,
    /// The folder for objects beyond that, which take up to half of its free space. By default the
    /// temporary folder.
    #[arg(long, value_name = "FOLDER")]
    spill: Option<PathBuf>,
}

impl CapacityArgs {
    /// Sets the capacity and the store of one of the `nodes` of this host.
    pub(super) fn apply(&self, builder: NodeBuilder, nodes: u32) -> Result<NodeBuilder, Fault> {
        if self.gpus > 0 && nodes > 1 {
            return Err(Fault::new(format!(
                "all {nodes} nodes of this host would use the same GPUs: with --gpus, run one node for each host"
            )));
        }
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
        Ok(builder.store(store).capacity(Capacity {
            cpu_milli: self
                .cpus
                .map_or_else(|| cpu_milli.max(1_000), |cpus| u32::from(cpus) * 1_000),
            memory_bytes: share.memory_bytes.saturating_sub(store_bytes),
            devices: vec![Device::whole(NOMINAL_VRAM_BYTES); self.gpus.into()],
            counters: self.resource.iter().cloned().collect(),
            ..share
        }))
    }
}

fn resource(text: &str) -> Result<(String, u64), String> {
    let parsed = text.rsplit_once('=').and_then(|(name, n)| Some((name.into(), n.parse().ok()?)));
    parsed.ok_or_else(|| "expected a name and a whole number, such as licences=2".into())
}
