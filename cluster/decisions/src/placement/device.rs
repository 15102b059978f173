//! The devices of a node, and the choice among them.

use mobula_actors::demand::{Demand, DeviceKind, DeviceShare, Devices};
use serde::{Deserialize, Serialize};

use super::dimension::{Dimension, Shortage};
use crate::machine::SharedSort;

/// The resources of one device.
///
/// # Examples
///
/// ```
/// # mod mobula { pub use mobula_decisions::placement; }
/// use mobula::placement::Device;
///
/// let gpu = Device::whole(80 << 30);
/// assert_eq!((gpu.gpu_milli, gpu.vram_bytes), (1_000, 80 << 30));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// What it is.
    pub kind: DeviceKind,
    /// Compute, in thousandths of the device.
    pub gpu_milli: u32,
    /// Device memory in bytes.
    pub vram_bytes: u64,
}

impl Device {
    /// A whole GPU with this much memory.
    #[must_use]
    pub const fn whole(vram_bytes: u64) -> Self {
        Self { kind: DeviceKind::Cuda, gpu_milli: 1_000, vram_bytes }
    }

    /// The CPU as a device, with this much main memory. These bytes are not subtracted from the
    /// node's memory: configure less of that.
    #[must_use]
    pub const fn cpu(vram_bytes: u64) -> Self {
        Self { kind: DeviceKind::Cpu, ..Self::whole(vram_bytes) }
    }

    /// Whether it is of a kind that will do.
    fn suits(&self, demand: &Demand) -> bool {
        !matches!(demand.devices, Devices::Only(kind) if kind != self.kind)
    }

    fn has_room(&self, demand: &Demand) -> bool {
        self.suits(demand)
            && self.gpu_milli >= milli_each(demand)
            && self.vram_bytes >= demand.vram_bytes
    }

    fn shortages(self, demand: &Demand) -> [Shortage; 2] {
        [
            (Dimension::Gpu, milli_each(demand).into(), self.gpu_milli.into()),
            (Dimension::Vram, demand.vram_bytes, self.vram_bytes),
        ]
        .map(|(dimension, needed, available)| Shortage { dimension, needed, available })
    }
}

/// The compute that `demand` needs of each of its devices.
pub(super) fn milli_each(demand: &Demand) -> u32 {
    demand.gpu_milli / demand.device_count().max(1)
}

/// The numbers of the devices for `demand`, in their order; `None` if too few have room. Devices of
/// the preferred kind are chosen first, and then those with the least memory left, so that large
/// demands find room later.
pub(super) fn devices_for(devices: &[Device], demand: &Demand) -> Option<Vec<u32>> {
    let count = demand.device_count() as usize;
    if count == 0 {
        return Some(Vec::new());
    }
    let mut fitting: Vec<_> = (0..).zip(devices).filter(|(_, it)| it.has_room(demand)).collect();
    fitting.shared_sort_by_key(|(_, it)| (!is_preferred(it, demand), it.vram_bytes, it.gpu_milli));
    let mut numbers: Vec<u32> = fitting.get(..count)?.iter().map(|(number, _)| *number).collect();
    numbers.shared_sort();
    Some(numbers)
}

/// What the device lacks that comes closest to `demand`; nothing when one has room.
pub(super) fn device_missing(devices: &[Device], demand: &Demand) -> Option<Shortage> {
    let with_room = devices.iter().filter(|device| device.has_room(demand)).count();
    if with_room >= demand.device_count() as usize {
        return None;
    }
    if with_room > 0 {
        let (needed, available) = (demand.gpu_milli.into(), with_room as u64 * 1_000);
        return Some(Shortage { dimension: Dimension::Gpu, needed, available });
    }
    let worst = |device: Device| {
        let short = device.shortages(demand).into_iter().filter(|s| s.available < s.needed);
        short.min_by(|a, b| a.coverage().total_cmp(&b.coverage()))
    };
    let suitable = devices.iter().copied().filter(|device| device.suits(demand));
    let closest = suitable.filter_map(worst).max_by(|a, b| a.coverage().total_cmp(&b.coverage()));
    closest.or_else(|| worst(Device::default()))
}

/// Whether none of `devices` with room for `demand` is of the kind that it prefers.
pub(super) fn lacks_preferred(devices: &[Device], demand: &Demand) -> bool {
    let wanted = |device: &Device| is_preferred(device, demand) && device.has_room(demand);
    matches!(demand.devices, Devices::First(_)) && !devices.iter().any(wanted)
}

/// What an actor with this demand has of the device with this number.
pub(super) fn share_of(devices: &[Device], number: u32, demand: &Demand) -> Option<DeviceShare> {
    let before = devices.get(..number as usize)?;
    let kind = devices.get(number as usize)?.kind;
    let ordinal = before.iter().filter(|device| device.kind == kind).count();
    let ordinal = u32::try_from(ordinal).ok()?;
    Some(DeviceShare { number, kind, ordinal, vram_bytes: demand.vram_bytes })
}

fn is_preferred(device: &Device, demand: &Demand) -> bool {
    demand.devices == Devices::First(device.kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: [Device; 3] = [Device::cpu(40), Device::whole(80), Device::whole(60)];

    #[test]
    fn a_gpu_is_taken_where_one_is_needed_or_preferred() {
        let on = |demand: Demand| devices_for(&HOST, &demand).map(|numbers| numbers[0]);
        assert_eq!(on(Demand::device(0.5).vram(10)), Some(0), "the tightest");
        assert_eq!(on(Demand::device(0.5).vram(10).prefer(DeviceKind::Cuda)), Some(2));
        assert_eq!(on(Demand::gpu(0.5).vram(70)), Some(1));
        assert_eq!(on(Demand::gpu(0.5).vram(90)), None);
    }

    #[test]
    fn main_memory_is_no_gpu_and_will_do_where_none_is_needed() {
        let only_cpu = &HOST[..1];
        let (needs, prefers) = (Demand::gpu(1.0).vram(9), Demand::device(1.0).vram(9));
        let prefers = prefers.prefer(DeviceKind::Cuda);
        assert_eq!(device_missing(only_cpu, &needs).map(|short| short.available), Some(0));
        assert_eq!(devices_for(only_cpu, &prefers), Some(vec![0]));
        assert!(lacks_preferred(only_cpu, &prefers) && !lacks_preferred(&HOST, &prefers));
    }

    #[test]
    fn a_share_says_which_device_of_its_kind_it_is() {
        let share = share_of(&HOST, 2, &Demand::gpu(0.5).vram(7)).unwrap();
        assert_eq!((share.kind, share.ordinal, share.vram_bytes), (DeviceKind::Cuda, 1, 7));
        assert_eq!(share_of(&HOST, 3, &Demand::default()), None);
    }
}
