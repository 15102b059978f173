//! Which GPUs a child process sees: the GPUs that its actors have a share of, which are its first GPUs
//! in every language and library (PX-9).

use mobula_actors::demand::{DeviceKind, DeviceShare};

/// Names the GPUs that CUDA shows a process.
pub(super) const VISIBLE: &str = "CUDA_VISIBLE_DEVICES";
/// Says how CUDA numbers them.
pub(super) const ORDER: &str = "CUDA_DEVICE_ORDER";
/// The numbers of the GPUs that placement has granted. Unlike [`VISIBLE`], it is never inherited.
const GRANTED: &str = "MOBULA_GPUS";

type Variables = Vec<(&'static str, String)>;

/// How a process is told of its GPUs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Naming {
    Uuids,
    /// Where numbers are certain. Many Python programs read the names as integers.
    Numbers,
}

/// The variables for a process that has these devices. Blocks while the driver is asked.
pub(super) fn variables(devices: &[DeviceShare], naming: Naming) -> Variables {
    let gpus = devices.iter().filter(|device| device.kind == DeviceKind::Cuda);
    let ordinals: Vec<u32> = gpus.map(|gpu| gpu.ordinal).collect();
    if ordinals.is_empty() {
        return vec![(GRANTED, String::new())];
    }
    let mut variables = by_driver(&ordinals, naming)
        .unwrap_or_else(|| by_number(&ordinals, std::env::var(VISIBLE).ok().as_deref()));
    let names = variables.first().map(|(_, names)| names.clone());
    let count = names.as_deref().map_or(0, count_of);
    if count < ordinals.len() {
        tracing::warn!(
            target: "mobula::device",
            granted = ordinals.len(),
            visible = count,
            "a process sees fewer GPUs than it was granted: its node states more than CUDA_VISIBLE_DEVICES names"
        );
    }
    let numbers = names.filter(|names| names.split(',').all(|name| name.parse::<u32>().is_ok()));
    variables.push((GRANTED, numbers.unwrap_or_else(|| listed(&ordinals))));
    variables
}

#[cfg(feature = "cuda")]
fn by_driver(ordinals: &[u32], naming: Naming) -> Option<Variables> {
    let uuids = ordinals.iter().map(|ordinal| crate::device::uuid_of(*ordinal).ok()?);
    let uuids: Vec<String> = uuids.collect::<Option<_>>()?;
    let numbers = (naming == Naming::Numbers).then(|| crate::device::pci_numbers(&uuids));
    Some(match numbers.flatten() {
        Some(numbers) => vec![(VISIBLE, listed(&numbers)), (ORDER, "PCI_BUS_ID".into())],
        None => vec![(VISIBLE, listed(&uuids))],
    })
}

#[cfg(not(feature = "cuda"))]
fn by_driver(_: &[u32], _: Naming) -> Option<Variables> {
    None
}

/// Without NVML a GPU has no other name than its place, among the GPUs that this node sees.
fn by_number(ordinals: &[u32], visible: Option<&str>) -> Variables {
    let Some(names) = visible else {
        return vec![(VISIBLE, listed(ordinals)), (ORDER, "PCI_BUS_ID".into())];
    };
    // An empty list shows none.
    let name = |ordinal: &u32| names.split(',').nth(*ordinal as usize).map(str::trim);
    vec![(VISIBLE, listed(&ordinals.iter().filter_map(name).collect::<Vec<_>>()))]
}

/// Returns how many GPUs a value of [`VISIBLE`] names.
pub(super) fn count_of(names: &str) -> usize {
    names.split(',').take_while(|name| !["", "-1"].contains(&name.trim())).count()
}

fn listed(names: &[impl ToString]) -> String {
    names.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// The devices as their process sees them.
pub(super) fn seen(mut devices: Vec<DeviceShare>) -> Vec<DeviceShare> {
    let gpus = devices.iter_mut().filter(|device| device.kind == DeviceKind::Cuda);
    (0..).zip(gpus).for_each(|(ordinal, gpu)| gpu.ordinal = ordinal);
    devices
}

#[cfg(test)]
mod tests {
    use super::*;

    /// PX-9.
    #[test]
    fn a_gpu_without_a_name_is_found_by_its_place() {
        let own = |ordinals: &[u32], visible| -> Vec<String> {
            by_number(ordinals, visible).into_iter().map(|(_, value)| value).collect()
        };
        assert_eq!(own(&[1, 3], None), ["1,3", "PCI_BUS_ID"]);
        assert_eq!(own(&[0, 2], Some("5,6, GPU-7")), ["5,GPU-7"]);
        assert_eq!(own(&[2], Some("5,7")), [""]);
    }

    /// PX-9.
    #[test]
    fn a_gpu_is_the_first_one_of_its_process_and_main_memory_is_no_gpu() {
        let share = |kind| DeviceShare { number: 3, kind, ordinal: 2, vram_bytes: 7 };
        let gpu = seen(vec![share(DeviceKind::Cuda)])[0];
        assert_eq!((gpu.number, gpu.ordinal, gpu.vram_bytes), (3, 0, 7));
        assert_eq!(variables(&[share(DeviceKind::Cpu)], Naming::Uuids), [(GRANTED, String::new())]);
    }
}
