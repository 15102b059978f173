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

    /// An amount of this resource in the units that people use, such as `0.5 CPU`.
    pub(super) fn in_words(&self, amount: u64) -> String {
        let amount = self.amount(amount);
        match self {
            Self::Cpu => format!("{amount} CPU"),
            Self::Memory => format!("{amount} of memory"),
            Self::Gpu => format!("{amount} GPU"),
            Self::Vram => format!("{amount} of device memory"),
            Self::Actors => format!("room for {amount} more actor"),
            Self::Counter(name) => {
                let name = name.trim_prefix(amounts::PARTS_PREFIX);
                format!("{amount} of the counter {name:?}")
            }
        }
    }

    /// The same without the name of the resource.
    fn amount(&self, amount: u64) -> String {
        match self {
            Self::Cpu | Self::Gpu => share_of(amount, 1_000).to_string(),
            Self::Memory | Self::Vram => size(amount),
            Self::Counter(name) if name.starts_with(amounts::PARTS_PREFIX) => {
                amounts::to_units(amount.into()).to_string()
            }
            Self::Actors | Self::Counter(_) => amount.to_string(),
        }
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
        let Self { dimension, needed, available } = self;
        write!(f, "needs {}, has {}", dimension.in_words(*needed), dimension.amount(*available))
    }
}

fn size(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB")];
    match units.into_iter().find(|(shift, _)| bytes >> shift > 0) {
        Some((shift, unit)) => {
            format!("{} {unit}", (share_of(bytes, 1 << shift) * 100.0).round() / 100.0)
        }
        None => format!("{bytes} bytes"),
    }
}

/// `part` of `whole`; precise enough to compare, which is all it is for.
pub(super) fn share_of(part: u64, whole: u64) -> f64 {
    part as f64 / whole as f64
}
