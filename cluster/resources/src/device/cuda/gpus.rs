//! The GPUs of a host, found without using them: neither NVML nor a look at the driver's list makes a
//! context.

use std::sync::OnceLock;

use nvml_wrapper::error::NvmlError;
use nvml_wrapper::{Device, Nvml};

use super::devices;
use crate::device::DeviceError;

/// The oldest generation that cuBLAS supports, and our own kernels are compiled for: Volta.
const CAPABILITY_MIN: (i32, i32) = (7, 0);
/// The oldest version of CUDA that a driver must have, as NVML counts: 12.0, which reads our kernels.
const CUDA_MIN: i32 = 12_000;
/// The part of a GPU's memory that is left for contexts and libraries, which no actor demands: one of so
/// many. Both are larger on larger GPUs.
const OVERHEAD_PART: u64 = 16;

/// A GPU that this program may use, or an instance of one in MIG mode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gpu {
    /// The name of the model.
    pub name: String,
    /// Its unique ID.
    pub uuid: String,
    /// The memory that actors can share. The driver's own, and room for the contexts of some processes,
    /// are not included.
    pub vram_bytes: u64,
    /// Its free memory.
    pub free_bytes: u64,
}

/// The GPUs that this program can use, in the order of their PCI addresses, and of a GPU in MIG mode its
/// instances. If `CUDA_VISIBLE_DEVICES` is set, only those it names. Pass them to `NodeBuilder::device` to
/// offer them to actors.
///
/// GPUs that cannot be used, or do not respond, are left out, and a warning says why.
///
/// # Errors
/// [`DeviceError::Missing`]: there is no driver, or it does not respond.
pub fn gpus() -> Result<Vec<Gpu>, DeviceError> {
    let all = all().map_err(|error| DeviceError::Missing(error.to_string()))?;
    let gpus = visible(all, std::env::var("CUDA_VISIBLE_DEVICES").ok().as_deref(), seen_by_driver)?;
    FIRST.get_or_init(|| gpus.iter().map(|gpu| gpu.uuid.clone()).collect());
    Ok(gpus)
}

/// The UUIDs of the GPUs when they were first listed. Devices are offered in this order, and keep their
/// numbers if one of them fails later.
static FIRST: OnceLock<Vec<String>> = OnceLock::new();

/// The UUID of the GPU with this number in [`gpus`], if there is one.
///
/// # Errors
/// As [`gpus`].
pub(crate) fn uuid_of(ordinal: u32) -> Result<Option<String>, DeviceError> {
    if FIRST.get().is_none() {
        gpus()?;
    }
    Ok(FIRST.get().and_then(|first| first.get(ordinal as usize)).cloned())
}

/// The number that CUDA gives each of these GPUs if it orders them by their PCI addresses. `None` if
/// that is uncertain, because the host has instances or GPUs that are not offered.
pub(crate) fn pci_numbers(uuids: &[String]) -> Option<Vec<usize>> {
    static PLAIN: OnceLock<Option<Vec<Gpu>>> = OnceLock::new();
    let plain = PLAIN.get_or_init(|| {
        let (all, count) = (all().ok()?, Nvml::init().ok()?.device_count().ok()?);
        let are_whole = all.iter().all(|gpu| gpu.uuid.starts_with("GPU-"));
        (are_whole && all.len() == count as usize).then_some(all)
    });
    uuids.iter().map(|uuid| plain.as_ref()?.iter().position(|gpu| gpu.uuid == *uuid)).collect()
}

fn all() -> Result<Vec<Gpu>, NvmlError> {
    let nvml = Nvml::init()?;
    let cuda = nvml.sys_cuda_driver_version()?;
    let mut found = Vec::new();
    for number in 0..nvml.device_count()? {
        let listed = nvml.device_by_index(number).and_then(|device| {
            let slot = device.pci_info()?;
            Ok(((slot.domain, slot.bus, slot.device), parts(&device, cuda)?))
        });
        match listed {
            Ok(listed) => found.push(listed),
            Err(error) => skip(number, &error.to_string()),
        }
    }
    found.sort_by_key(|(slot, _)| *slot);
    Ok(found.into_iter().flat_map(|(_, parts)| parts).collect())
}

fn skip(number: u32, why: &str) {
    tracing::warn!(target: "mobula::device", gpu = number, why, "a GPU is not offered");
}

/// What of a GPU can be offered: itself, or its instances.
fn parts(device: &Device<'_>, cuda: i32) -> Result<Vec<Gpu>, NvmlError> {
    let capability = device.cuda_compute_capability()?;
    if cuda < CUDA_MIN || (capability.major, capability.minor) < CAPABILITY_MIN {
        let why = format!(
            "it has compute capability {}.{} and a driver for CUDA {}.{}: 7.0 and 12.0 are needed",
            capability.major,
            capability.minor,
            cuda / 1_000,
            cuda % 1_000 / 10
        );
        skip(device.index().unwrap_or_default(), &why);
        return Ok(Vec::new());
    }
    // GPUs without instances do not know the question.
    if !device.mig_mode().is_ok_and(|mode| mode.current == 1) {
        return Ok(vec![gpu(device)?]);
    }
    // Some of the places for instances are empty.
    let instances = (0..device.mig_device_count()?)
        .filter_map(|place| device.mig_device_by_index(place).ok())
        .map(|instance| gpu(&instance));
    instances.collect()
}

fn gpu(device: &Device<'_>) -> Result<Gpu, NvmlError> {
    let memory = device.memory_info()?;
    let usable = memory.total.saturating_sub(memory.reserved);
    let vram_bytes = usable - usable / OVERHEAD_PART;
    Ok(Gpu { name: device.name()?, uuid: device.uuid()?, vram_bytes, free_bytes: memory.free })
}

/// Those that the variable names by the beginnings of their UUIDs. Only the driver knows what its numbers
/// mean, and is asked for what it sees.
fn visible(
    all: Vec<Gpu>,
    variable: Option<&str>,
    seen_by_driver: impl FnOnce() -> Result<Vec<String>, DeviceError>,
) -> Result<Vec<Gpu>, DeviceError> {
    let Some(names) = variable.map(str::trim) else { return Ok(all) };
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let names: Vec<&str> = names.split(',').map(str::trim).collect();
    let is_named = |gpu: &Gpu, name: &str| name.len() > 4 && gpu.uuid.starts_with(name);
    if names.iter().all(|name| all.iter().any(|gpu| is_named(gpu, name))) {
        let is_visible = |gpu: &Gpu| names.iter().any(|name| is_named(gpu, name));
        return Ok(all.into_iter().filter(is_visible).collect());
    }
    let seen = seen_by_driver()?;
    Ok(all.into_iter().filter(|gpu| seen.contains(&digits(&gpu.uuid))).collect())
}

fn seen_by_driver() -> Result<Vec<String>, DeviceError> {
    Ok(devices()?.into_iter().map(|device| device.uuid).collect())
}

/// The digits of a UUID as NVML writes it, `GPU-` or `MIG-` and five groups.
fn digits(uuid: &str) -> String {
    uuid.chars().skip(4).filter(char::is_ascii_hexdigit).collect()
}

/// The driver's number of the GPU that has this one in [`gpus`].
pub(super) fn number_of(ordinal: u32) -> Result<usize, DeviceError> {
    let mut devices = devices()?;
    let count = devices.len();
    let missing =
        |why: String| DeviceError::Missing(format!("GPU {ordinal} was requested, but {why}"));
    let Ok(uuid) = uuid_of(ordinal) else {
        // Some containers have no NVML.
        devices.sort_by_key(|device| device.slot);
        let device = devices.get(ordinal as usize).map(|device| device.number);
        return device.ok_or_else(|| missing(format!("this program sees only {count}")));
    };
    let uuid = uuid.ok_or_else(|| missing("this program can use fewer".into()))?;
    let device = devices.into_iter().find(|device| device.uuid == digits(&uuid));
    device.map(|device| device.number).ok_or_else(|| {
        missing(format!(
            "CUDA shows a process only one instance of a GPU in MIG mode, and here not {uuid}: run the actor in a process of its own"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_gpus_that_the_variable_names_are_seen() {
        let gpu =
            |uuid: &str| Gpu { name: "x".into(), uuid: uuid.into(), vram_bytes: 1, free_bytes: 1 };
        let all = vec![gpu("GPU-aaaa-1"), gpu("GPU-bbbb-2"), gpu("GPU-cccc-3")];
        let seen = |variable| -> String {
            let of_driver = || Ok(vec!["cccc3".to_owned()]);
            let gpus = visible(all.clone(), variable, of_driver).unwrap();
            gpus.into_iter().map(|gpu| gpu.uuid[4..5].to_owned()).collect()
        };
        assert_eq!((seen(None), seen(Some(""))), ("abc".into(), String::new()));
        assert_eq!(
            (seen(Some("GPU-cccc, GPU-a")), seen(Some("GPU-bbbb"))),
            ("ac".into(), "b".into())
        );
        assert_eq!((seen(Some("0")), seen(Some("GPU-bbbb,-1"))), ("c".into(), "c".into()));
    }
}
