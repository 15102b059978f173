//! The resources of a node.

use std::collections::BTreeMap;

use mobula_actors::demand::{Demand, DeviceKind, DeviceShare, Devices, amounts};
use serde::{Deserialize, Serialize};

use super::device::{self, Device, device_missing, devices_for, milli_each};
use super::dimension::{Dimension, Shortage, share_of};
use crate::machine::SharedSort;

/// Default limit for the actors of a node.
pub const ACTORS_DEFAULT: u32 = 1_000_000;

/// The resources that a node offers to actors, or the free part of them.
///
/// # Examples
///
/// ```
/// # mod mobula {
/// #     pub use mobula_decisions::placement;
/// #     pub mod prelude { pub use mobula_actors::demand::Demand; }
/// # }
/// use mobula::placement::{Capacity, Device};
/// use mobula::prelude::*;
///
/// let capacity = Capacity {
///     cpu_milli: 8_000,
///     memory_bytes: 16 << 30,
///     devices: vec![Device::whole(80 << 30)],
///     actors: 1_000,
///     ..Capacity::default()
/// };
/// assert!(capacity.fits(&Demand::cpu(2.0).memory(1 << 30)));
/// assert!(!capacity.fits(&Demand::device(0.5).vram(100 << 30)));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    /// CPU, in thousandths of a core.
    pub cpu_milli: u32,
    /// Main memory in bytes.
    pub memory_bytes: u64,
    /// Devices such as GPUs. The index in this list is the number of the device.
    pub devices: Vec<Device>,
    /// Custom resources by name, such as licences.
    pub counters: BTreeMap<String, u64>,
    /// The number of actors.
    pub actors: u32,
}

impl Capacity {
    /// The amount of one resource; for devices, the sum over all of them.
    #[must_use]
    pub fn of(&self, dimension: &Dimension) -> u64 {
        match dimension {
            Dimension::Cpu => self.cpu_milli.into(),
            Dimension::Memory => self.memory_bytes,
            Dimension::Gpu => self.devices.iter().map(|device| u64::from(device.gpu_milli)).sum(),
            Dimension::Vram => {
                self.devices.iter().fold(0, |sum, device| sum.saturating_add(device.vram_bytes))
            }
            Dimension::Actors => self.actors.into(),
            Dimension::Counter(name) => self.counters.get(name).copied().unwrap_or(0),
        }
    }

    /// Returns the name and the amount of each custom resource, including fractions.
    pub fn resources(&self) -> impl Iterator<Item = (&str, f64)> {
        amounts::each(&self.counters).map(|(name, parts)| (name, amounts::to_units(parts)))
    }

    /// Whether there is enough of every resource for `demand`. A share of a device must fit on a
    /// single device.
    #[must_use]
    pub fn fits(&self, demand: &Demand) -> bool {
        u64::from(self.cpu_milli) >= demand.cpu_milli.into()
            && self.memory_bytes >= demand.memory_bytes
            && self.actors >= 1
            && self.counters_missing(demand).next().is_none()
            && devices_for(&self.devices, demand).is_some()
    }

    /// The scarcest resource for `demand`; `None` if there is enough.
    #[must_use]
    pub fn missing(&self, demand: &Demand) -> Option<Shortage> {
        if self.fits(demand) {
            return None;
        }
        let scalars =
            [Dimension::Cpu, Dimension::Memory, Dimension::Actors].into_iter().map(|dimension| {
                Shortage {
                    needed: dimension.needed(demand),
                    available: self.of(&dimension),
                    dimension,
                }
            });
        let scalars = scalars.filter(|short| short.available < short.needed);
        scalars
            .chain(self.counters_missing(demand))
            .chain(device_missing(&self.devices, demand))
            .min_by(|a, b| a.coverage().total_cmp(&b.coverage()))
    }

    /// Subtracts `demand`, and returns the number of its first device, if it needs any.
    ///
    /// # Errors
    /// The missing resource. Nothing was subtracted.
    pub fn take(&mut self, demand: &Demand) -> Result<Option<u32>, Shortage> {
        Ok(self.take_all(demand)?.first().copied())
    }

    /// Like [`take`](Self::take), but returns the numbers of all devices.
    ///
    /// # Errors
    /// The missing resource. Nothing was subtracted.
    pub fn take_all(&mut self, demand: &Demand) -> Result<Vec<u32>, Shortage> {
        if let Some(shortage) = self.missing(demand) {
            return Err(shortage);
        }
        let devices = devices_for(&self.devices, demand).unwrap_or_default();
        self.debit(demand, &devices, 1);
        Ok(devices)
    }

    /// The share that an actor with this demand gets of the device with this number.
    #[must_use]
    pub fn device_share(&self, number: u32, demand: &Demand) -> Option<DeviceShare> {
        device::share_of(&self.devices, number, demand)
    }

    /// What is left after subtracting `demand` this many `times`, but at least zero.
    #[must_use]
    pub fn saturating_sub(mut self, demand: &Demand, times: u32) -> Self {
        if !demand.needs_device() {
            self.debit(demand, &[], times);
            return self;
        }
        // It may be another device each time.
        for _ in 0..times {
            let devices = devices_for(&self.devices, demand).unwrap_or_else(|| {
                let mut all: Vec<_> = (0..).zip(&self.devices).collect();
                all.shared_sort_by_key(|(_, device)| (device.vram_bytes, device.gpu_milli));
                let largest = all.iter().rev().take(demand.device_count() as usize);
                largest.map(|(number, _)| *number).collect()
            });
            self.debit(demand, &devices, 1);
        }
        self
    }

    /// Returns the resources of a `demand`, on the device that they were taken from. No amount
    /// exceeds `total`.
    pub fn put_back(&mut self, demand: &Demand, device: Option<u32>, total: &Self) {
        self.put_back_all(demand, device.as_slice(), total);
    }

    /// Like [`put_back`](Self::put_back), for the devices that [`take_all`](Self::take_all) returned.
    pub fn put_back_all(&mut self, demand: &Demand, devices: &[u32], total: &Self) {
        self.cpu_milli = self.cpu_milli.saturating_add(demand.cpu_milli).min(total.cpu_milli);
        self.memory_bytes =
            self.memory_bytes.saturating_add(demand.memory_bytes).min(total.memory_bytes);
        self.actors = self.actors.saturating_add(1).min(total.actors);
        self.change_counters(demand, |name, free, parts| {
            (free + parts).min(amounts::get(&total.counters, name))
        });
        for at in devices.iter().map(|number| *number as usize) {
            if let (Some(free), Some(all)) = (self.devices.get_mut(at), total.devices.get(at)) {
                let Device { gpu_milli, vram_bytes, .. } = free;
                *gpu_milli = gpu_milli.saturating_add(milli_each(demand)).min(all.gpu_milli);
                *vram_bytes = vram_bytes.saturating_add(demand.vram_bytes).min(all.vram_bytes);
            }
        }
    }

    /// The capacity of each node if `nodes` equal nodes share this host; zero counts as one.
    #[must_use]
    pub fn share(&self, nodes: u32) -> Self {
        let nodes = nodes.max(1);
        let part = |device: &Device| Device {
            gpu_milli: device.gpu_milli / nodes,
            vram_bytes: device.vram_bytes / u64::from(nodes),
            ..*device
        };
        let counter = |(name, all): (&String, &u64)| (name.clone(), all / u64::from(nodes));
        Self {
            cpu_milli: self.cpu_milli / nodes,
            memory_bytes: self.memory_bytes / u64::from(nodes),
            devices: self.devices.iter().map(part).collect(),
            counters: self.counters.iter().map(counter).collect(),
            actors: self.actors / nodes,
        }
    }

    /// The share of `demand` that the scarcest resource covers; 1.0 if there is enough.
    #[must_use]
    pub fn coverage(&self, demand: &Demand) -> f64 {
        self.missing(demand).map_or(1.0, |shortage| shortage.coverage())
    }

    /// The used share of the resource `dimension` after `demand` is taken from `free`, relative to
    /// this total.
    ///
    /// Zero if the resource does not exist and is not needed; infinite if it is needed but does not
    /// exist.
    #[must_use]
    pub fn utilisation_after(&self, free: &Self, demand: &Demand, dimension: &Dimension) -> f64 {
        let (total, needed) = (self.of(dimension), dimension.needed(demand));
        let used = total.saturating_sub(free.of(dimension)).saturating_add(needed);
        match (total, used) {
            (0, 0) => 0.0,
            (0, _) => f64::INFINITY,
            _ => share_of(used, total),
        }
    }

    /// What a bundle with this demand offers to its members, before it has a node. If it accepts any
    /// kind of device, it is assumed to get the kind that `member` needs.
    #[doc(hidden)]
    #[must_use]
    pub fn of_bundle(bundle: &Demand, member: &Demand) -> Self {
        let kind = match (bundle.devices, member.devices) {
            (Devices::Only(kind), _) | (_, Devices::Only(kind)) => kind,
            _ => DeviceKind::Cuda,
        };
        // No node has nearly as many devices.
        let numbers: Vec<u32> = (0..bundle.device_count().min(u8::MAX.into())).collect();
        let devices = vec![Device { kind, ..Device::default() }; numbers.len()];
        Self { devices, ..Self::default() }.part(bundle, &numbers)
    }

    /// What `demand` holds of this node with these devices, which keep their numbers.
    pub(super) fn part(&self, demand: &Demand, numbers: &[u32]) -> Self {
        let part = |(number, device): (u32, &Device)| match numbers.contains(&number) {
            true => {
                Device { gpu_milli: milli_each(demand), vram_bytes: demand.vram_bytes, ..*device }
            }
            false => Device { gpu_milli: 0, vram_bytes: 0, ..*device },
        };
        Self {
            cpu_milli: demand.cpu_milli,
            memory_bytes: demand.memory_bytes,
            devices: (0..).zip(&self.devices).map(part).collect(),
            counters: demand.counters.clone(),
            actors: u32::MAX,
        }
    }

    pub(super) fn debit(&mut self, demand: &Demand, devices: &[u32], times: u32) {
        self.cpu_milli = self.cpu_milli.saturating_sub(demand.cpu_milli.saturating_mul(times));
        let memory_bytes = demand.memory_bytes.saturating_mul(times.into());
        self.memory_bytes = self.memory_bytes.saturating_sub(memory_bytes);
        self.actors = self.actors.saturating_sub(times);
        self.change_counters(demand, |_, free, parts| {
            free.saturating_sub(parts * u128::from(times))
        });
        for number in devices {
            if let Some(free) = self.devices.get_mut(*number as usize) {
                free.gpu_milli = free.gpu_milli.saturating_sub(milli_each(demand));
                free.vram_bytes = free.vram_bytes.saturating_sub(demand.vram_bytes);
            }
        }
    }

    /// `change` gets the name, the amount here and the demanded amount of each resource, in parts.
    fn change_counters(&mut self, demand: &Demand, change: impl Fn(&str, u128, u128) -> u128) {
        for (name, parts) in amounts::each(&demand.counters) {
            if self.counters.contains_key(name) {
                let changed = change(name, amounts::get(&self.counters, name), parts);
                amounts::set(&mut self.counters, name, changed);
            }
        }
    }

    fn counters_missing(&self, demand: &Demand) -> impl Iterator<Item = Shortage> {
        amounts::each(&demand.counters).filter_map(|(name, needed)| {
            let available = amounts::get(&self.counters, name);
            (available < needed).then(|| Shortage::of_counter(name, needed, available))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host() -> Capacity {
        Capacity { cpu_milli: 2_000, memory_bytes: 900, actors: 10, ..Capacity::default() }
    }

    fn with_devices(devices: &[(u32, u64)]) -> Capacity {
        let devices = devices
            .iter()
            .map(|&(gpu_milli, vram_bytes)| Device { gpu_milli, ..Device::whole(vram_bytes) });
        Capacity { devices: devices.collect(), ..host() }
    }

    #[test]
    fn the_shortage_names_the_dimension_that_lacks_most() {
        let demand = Demand::cpu(3.0).memory(9_000);
        let shortage = Shortage { dimension: Dimension::Memory, needed: 9_000, available: 900 };
        assert_eq!(host().missing(&demand), Some(shortage.clone()));
        assert_eq!(host().take(&demand), Err(shortage.clone()));
        assert!(!host().fits(&demand));
        assert_eq!(shortage.to_string(), "needs 9000 bytes of memory, has 900 bytes");
    }

    #[test]
    fn what_is_taken_and_put_back_leaves_the_capacity_as_it_was() {
        let total = Capacity {
            counters: BTreeMap::from([("licence".to_owned(), 3)]),
            ..with_devices(&[(1_000, 80), (1_000, 80)])
        };
        let demand = Demand::gpu(0.5).vram(30).cores(0.5).memory(100).counter("licence", 2);
        let mut left = total.clone();
        let device = left.take(&demand).unwrap();
        assert_eq!((left.cpu_milli, left.memory_bytes, left.actors), (1_500, 800, 9));
        assert_eq!(left.of(&Dimension::Counter("licence".to_owned())), 1);
        left.put_back(&demand, device, &total);
        assert_eq!(left, total);
        left.put_back(&demand, device, &total);
        assert_eq!(left, total, "nothing exceeds the total");
    }

    #[test]
    fn a_demand_must_fit_on_one_device_and_the_tightest_takes_it() {
        let mut host = with_devices(&[(1_000, 80), (1_000, 40), (200, 40)]);
        assert_eq!(host.take(&Demand::gpu(0.5).vram(30)), Ok(Some(1)));
        assert_eq!(host.take(&Demand::gpu(0.5).vram(30)), Ok(Some(0)));
        let two_halves = Demand::gpu(0.5).vram(60);
        let shortage = Shortage { dimension: Dimension::Vram, needed: 60, available: 50 };
        assert_eq!(host.take(&two_halves), Err(shortage), "110 are free, on three devices");
    }

    #[test]
    fn a_node_without_the_device_or_the_counter_lacks_all_of_it() {
        let gpu = host().missing(&Demand::gpu(1.0).vram(1)).unwrap();
        assert_eq!((gpu.dimension, gpu.available), (Dimension::Gpu, 0));
        let licence = host().missing(&Demand::default().counter("licence", 1)).unwrap();
        assert_eq!(licence.to_string(), "needs 1 of the counter \"licence\", has 0");
    }

    #[test]
    fn an_actor_without_demand_still_needs_a_place() {
        let full = Capacity { actors: 0, ..host() };
        assert_eq!(full.missing(&Demand::default()).unwrap().dimension, Dimension::Actors);
    }

    #[test]
    fn nodes_of_one_host_divide_it() {
        let part = with_devices(&[(1_000, 90)]).share(3);
        assert_eq!((part.cpu_milli, part.memory_bytes, part.actors), (666, 300, 3));
        assert_eq!(part.devices, [Device { gpu_milli: 333, ..Device::whole(30) }]);
        assert_eq!(host().share(0), host());
    }

    #[test]
    fn utilisation_counts_what_is_used_already_and_a_dimension_that_is_absent() {
        let free = Capacity { cpu_milli: 1_500, ..host() };
        let demand = Demand::cpu(0.5);
        let after = |d| host().utilisation_after(&free, &demand, &d);
        assert_eq!(after(Dimension::Cpu), 0.5);
        assert_eq!(after(Dimension::Gpu), 0.0);
        let gpu = Demand { gpu_milli: 1, ..Demand::default() };
        assert_eq!(host().utilisation_after(&free, &gpu, &Dimension::Gpu), f64::INFINITY);
    }
}
