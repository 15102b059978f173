//! The kinds of resources that demand and capacity are compared by.

use std::fmt;

use mobula_actors::demand::{Demand, amounts};
use serde::{Deserialize, Serialize};

/// One kind of resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Dimension {
    /// Thousandths of a core.
    Cpu,
    /// Bytes of main memory.
    Memory,
    /// Thousandths of one device's compute.
    Gpu,
    /// Bytes of device memory.
    Vram,
    /// The number of actors.
    Actors,
    /// A custom resource with this name.
    Counter(String),
}

impl Dimension {
    /// The resources that every node has.
    pub const ALL: [Self; 5] = [Self::Cpu, Self::Memory, Self::Gpu, Self::Vram, Self::Actors];

    /// How much of this resource `demand` needs. Every actor needs one of [`Dimension::Actors`].
    #[must_use]
    pub fn needed(&self, demand: &Demand) -> u64 {
        match self {
            Self::Cpu => demand.cpu_milli.into(),
            Self::Memory => demand.memory_bytes,
            Self::Gpu => demand.gpu_milli.into(),
            Self::Vram => demand.vram_bytes.saturating_mul(demand.device_count().into()),
            Self::Actors => 1,
            Self::Counter(name) => demand.counters.get(name).copied().unwrap_or(0),
        }
    }

    /// The resources that `demand` needs.
    pub fn of(demand: &Demand) -> impl Iterator<Item = Self> {
        let names = amounts::each(&demand.counters).map(|(name, _)| name);
        let counters = names.flat_map(|name| [Self::Counter(name.into()), Self::parts_of(name)]);
        Self::ALL.into_iter().chain(counters).filter(|dimension| dimension.needed(demand) > 0)
    }

    /// The ten-thousandths of a custom resource.
    pub(super) fn parts_of(name: &str) -> Self {
        Self::Counter(format!("{}{name}", amounts::PARTS_PREFIX))
    }
}

impl fmt::Display for Dimension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cpu => "cpu (thousandths of a core)",
            Self::Memory => "memory (bytes)",
            Self::Gpu => "gpu (thousandths of a device)",
            Self::Vram => "vram (bytes of a device)",
            Self::Actors => "actors",
            Self::Counter(name) => {
                return match name.strip_prefix(amounts::PARTS_PREFIX) {
                    Some(name) => write!(f, "the counter {name:?} (ten-thousandths)"),
                    None => write!(f, "the counter {name:?}"),
                };
            }
        })
    }
}

/// A missing resource, with the needed and the available amount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    /// The resource.
    pub dimension: Dimension,
    /// The needed amount.
    pub needed: u64,
    /// The available amount; for devices, on the device that comes closest.
    pub available: u64,
}

impl Shortage {
    /// For amounts of a custom resource in parts. They are reported in units if both are whole.
    pub(super) fn of_counter(name: &str, needed: u128, available: u128) -> Self {
        let unit = u128::from(amounts::PARTS);
        let (dimension, unit) = match needed.is_multiple_of(unit) && available.is_multiple_of(unit)
        {
            true => (Dimension::Counter(name.into()), unit),
            false => (Dimension::parts_of(name), 1),
        };
        let count = |parts: u128| u64::try_from(parts / unit).unwrap_or(u64::MAX);
        Self { dimension, needed: count(needed), available: count(available) }
    }

    /// The available share of the needed amount.
    #[must_use]
    pub fn coverage(&self) -> f64 {
        share_of(self.available, self.needed)
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "needs {} of {}, has {}", self.needed, self.dimension, self.available)
    }
}

/// `part` of `whole`; precise enough to compare, which is all it is for.
pub(super) fn share_of(part: u64, whole: u64) -> f64 {
    part as f64 / whole as f64
}
