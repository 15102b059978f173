//! The GPUs of a host, found without using them: neither NVML nor a look at the driver's list makes a
//! context.

use std::sync::OnceLock;

use mobula_decisions::placement::host;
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
/// GPUs that cannot be used, or do not respond, are left out, and a warning says why. A GPU without memory
/// of its own, such as that of a DGX Spark, counts that of the host.
///
/// # Errors
/// [`DeviceError::Missing`]: there is no driver, or it does not respond.
pub fn gpus() -> Result<Vec<Gpu>, DeviceError> {
    let usable = |Found { gpu, too_old }| match too_old {
        Some(why) => {
            skip(&gpu.uuid, &why);
            None
        }
        None => Some(gpu),
    };
    Ok(listed()?.into_iter().filter_map(usable).collect())
}

/// Like [`gpus`], followed by those that are too old for our kernels. Python brings its own. There are none
/// on a host without a driver, whereas one that fails is an error.
#[cfg(feature = "process")]
pub(crate) fn gpus_of_any_age() -> Result<Vec<Gpu>, String> {
    match listed() {
        Ok(found) => Ok(found.into_iter().map(|found| found.gpu).collect()),
        Err(_) if matches!(Nvml::init(), Err(NvmlError::LibloadingError(_))) => Ok(Vec::new()),
        Err(DeviceError::Missing(cause)) => Err(cause),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns the versions of the driver, and what fails although it has started.
#[cfg(feature = "process")]
pub(crate) fn examine_driver() -> Result<(String, Vec<String>), String> {
    let nvml = Nvml::init().map_err(|error| match error {
        NvmlError::LibloadingError(_) => format!(
            "the NVIDIA driver is not installed, or its folder is not in LD_LIBRARY_PATH ({error})"
        ),
        _ => format!("the NVIDIA driver has failed: {error}"),
    })?;
    let version = nvml.sys_driver_version().unwrap_or_else(|_| "of an unknown version".into());
    let cuda = nvml.sys_cuda_driver_version().map_err(|error| error.to_string())?;
    let mut failures =
        Vec::from_iter(devices().err().map(|error| format!("CUDA does not start: {error}")));
    all(|gpu, why| failures.push(format!("the driver's GPU {gpu} is not offered: {why}")))
        .map_err(|error| error.to_string())?;
    Ok((format!("{version}, for CUDA {}.{}", cuda / 1_000, cuda % 1_000 / 10), failures))
}

#[derive(Clone)]
struct Found {
    gpu: Gpu,
    /// Why our kernels cannot run on it.
    too_old: Option<String>,
}

/// The GPUs when they were first listed. Devices are offered in this order, and keep their numbers if one
/// of them fails later.
static FIRST: OnceLock<Vec<Found>> = OnceLock::new();

/// The visible GPUs. The old ones come last, so that the others have the same numbers with and without them.
fn listed() -> Result<Vec<Found>, DeviceError> {
    let mut found = all(skip).map_err(|error| DeviceError::Missing(error.to_string()))?;
    let all = found.iter().map(|found| found.gpu.clone()).collect();
    let seen = visible(all, std::env::var("CUDA_VISIBLE_DEVICES").ok().as_deref(), seen_by_driver)?;
    found.retain(|found| seen.contains(&found.gpu));
    found.sort_by_key(|found| found.too_old.is_some());
    FIRST.get_or_init(|| found.clone());
    Ok(found)
}

/// The UUID of the GPU with this number in [`gpus_of_any_age`], if there is one.
///
/// # Errors
/// As [`gpus`].
#[cfg(feature = "process")]
pub(crate) fn uuid_of(ordinal: u32) -> Result<Option<String>, DeviceError> {
    Ok(first_listed(ordinal)?.map(|found| found.gpu.uuid.clone()))
}

fn first_listed(ordinal: u32) -> Result<Option<&'static Found>, DeviceError> {
    if FIRST.get().is_none() {
        listed()?;
    }
    Ok(FIRST.get().and_then(|first| first.get(ordinal as usize)))
}

/// The number that CUDA gives each of these GPUs if it orders them by their PCI addresses. `None` if
/// that is uncertain, because the host has instances or GPUs that are not offered.
pub(crate) fn pci_numbers(uuids: &[String]) -> Option<Vec<usize>> {
    static PLAIN: OnceLock<Option<Vec<Found>>> = OnceLock::new();
    let plain = PLAIN.get_or_init(|| {
        let (all, count) = (all(skip).ok()?, Nvml::init().ok()?.device_count().ok()?);
        let are_whole = all.iter().all(|found| found.gpu.uuid.starts_with("GPU-"));
        (are_whole && all.len() == count as usize).then_some(all)
    });
    uuids.iter().map(|uuid| plain.as_ref()?.iter().position(|it| it.gpu.uuid == *uuid)).collect()
}

/// `skip` gets the number and the error of each GPU that does not respond.
fn all(mut skip: impl FnMut(&str, &str)) -> Result<Vec<Found>, NvmlError> {
    let nvml = Nvml::init()?;
    let cuda = nvml.sys_cuda_driver_version()?;
    let mut found = Vec::new();
    for number in 0..nvml.device_count()? {
        let listed = nvml.device_by_index(number).and_then(|device| {
            let slot = device.pci_info()?;
            let too_old = why_too_old(&device, cuda)?;
            let parts =
                parts(&device)?.into_iter().map(|gpu| Found { gpu, too_old: too_old.clone() });
            Ok(((slot.domain, slot.bus, slot.device), Vec::from_iter(parts)))
        });
        match listed {
            Ok(listed) => found.push(listed),
            Err(error) => skip(&number.to_string(), &error.to_string()),
        }
    }
    found.sort_by_key(|(slot, _)| *slot);
    Ok(found.into_iter().flat_map(|(_, parts)| parts).collect())
}

fn skip(gpu: &str, why: &str) {
    tracing::warn!(target: "mobula::device", gpu, why, "a GPU is not offered");
}

fn why_too_old(device: &Device<'_>, cuda: i32) -> Result<Option<String>, NvmlError> {
    let capability = device.cuda_compute_capability()?;
    let is_too_old = cuda < CUDA_MIN || (capability.major, capability.minor) < CAPABILITY_MIN;
    Ok(is_too_old.then(|| {
        format!(
            "it has compute capability {}.{} and a driver for CUDA {}.{}: 7.0 and 12.0 are needed",
            capability.major,
            capability.minor,
            cuda / 1_000,
            cuda % 1_000 / 10
        )
    }))
}

/// What of a GPU can be offered: itself, or its instances.
fn parts(device: &Device<'_>) -> Result<Vec<Gpu>, NvmlError> {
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
    let (usable, free_bytes) = match device.memory_info() {
        Ok(memory) => (memory.total.saturating_sub(memory.reserved), memory.free),
        // It shares the memory of the host, or its driver is older than the question.
        Err(
            NvmlError::NotSupported
            | NvmlError::FunctionNotFound
            | NvmlError::FailedToLoadSymbol(_),
        ) => {
            let host_bytes = host::detect().memory_bytes;
            (host_bytes, host_bytes)
        }
        Err(error) => return Err(error),
    };
    let vram_bytes = usable - usable / OVERHEAD_PART;
    Ok(Gpu { name: device.name()?, uuid: device.uuid()?, vram_bytes, free_bytes })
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
    let Ok(found) = first_listed(ordinal) else {
        // Some containers have no NVML.
        devices.sort_by_key(|device| device.slot);
        let device = devices.get(ordinal as usize).map(|device| device.number);
        return device.ok_or_else(|| missing(format!("this program sees only {count}")));
    };
    let Found { gpu: Gpu { uuid, .. }, too_old } =
        found.ok_or_else(|| missing("this program can use fewer".into()))?;
    if let Some(why) = too_old {
        return Err(missing(why.clone()));
    }
    let device = devices.into_iter().find(|device| device.uuid == digits(uuid));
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
