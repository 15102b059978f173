//! `libnvidia-ml`. The handle of a GPU is its number and one more, that of an instance is its card and
//! `INSTANCES`.

use std::ffi::c_char;

use crate::card::{CARD_BYTES, RESERVED_BYTES, Status, used_bytes};
use crate::driver::say;
use crate::host::{self, Gpu, Kind};

const INVALID_ARGUMENT: Status = 2;
const NOT_SUPPORTED: Status = 3;
const NO_PERMISSION: Status = 4;
const NOT_FOUND: Status = 6;
const VERSION_MISMATCH: Status = 18;
const INSTANCES: usize = 100;

#[repr(C)]
#[derive(Debug)]
pub struct Memory {
    version: u32,
    total: u64,
    reserved: u64,
    free: u64,
    used: u64,
}

#[repr(C)]
#[derive(Debug)]
pub struct Pci {
    legacy_id: [c_char; 16],
    domain: u32,
    bus: u32,
    device: u32,
    device_id: u32,
    subsystem_id: u32,
    id: [c_char; 32],
}

fn gpu(device: usize) -> Result<&'static Gpu, Status> {
    host::gpus().get(device - 1).ok_or(NOT_SUPPORTED)
}

/// What a handle computes on.
fn card(device: usize) -> Result<usize, Status> {
    if device >= INSTANCES {
        return Ok(device - INSTANCES);
    }
    match gpu(device)?.kind {
        Kind::Whole(card) => Ok(card),
        Kind::Divided(_) | Kind::Forbidden => Err(NO_PERMISSION),
        Kind::Old => Ok(0),
    }
}

fn answer(act: impl FnOnce() -> Result<(), Status>) -> Status {
    act().err().unwrap_or_default()
}

#[unsafe(no_mangle)]
pub extern "C" fn nvmlInit_v2() -> Status {
    if host::is_broken() { VERSION_MISMATCH } else { 0 }
}

#[unsafe(no_mangle)]
pub extern "C" fn nvmlShutdown() -> Status {
    0
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlSystemGetCudaDriverVersion_v2(version: *mut i32) -> Status {
    unsafe { *version = host::CUDA_VERSION };
    0
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetCount_v2(count: *mut u32) -> Status {
    unsafe { *count = host::gpus().len() as u32 };
    0
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetHandleByIndex_v2(number: u32, device: *mut usize) -> Status {
    unsafe { *device = number as usize + 1 };
    if (number as usize) < host::gpus().len() { 0 } else { INVALID_ARGUMENT }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetPciInfo_v3(device: usize, pci: *mut Pci) -> Status {
    answer(|| {
        let (bus, id) = (gpu(device)?.slot, [0; 32]);
        let (legacy_id, domain, device, device_id, subsystem_id) = ([0; 16], 0, 0, 0, 0);
        unsafe { *pci = Pci { legacy_id, domain, bus, device, device_id, subsystem_id, id } };
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetCudaComputeCapability(
    device: usize,
    major: *mut i32,
    minor: *mut i32,
) -> Status {
    answer(|| {
        let capability = gpu(device)?.capability as i32;
        unsafe { (*major, *minor) = (capability / 10, capability % 10) };
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetMigMode(
    device: usize,
    current: *mut u32,
    pending: *mut u32,
) -> Status {
    answer(|| match gpu(device)?.kind {
        Kind::Old => Err(NOT_SUPPORTED),
        kind => {
            let mode = u32::from(matches!(kind, Kind::Divided(_)));
            unsafe { (*current, *pending) = (mode, mode) };
            Ok(())
        }
    })
}

/// There may be more than there are.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetMaxMigDeviceCount(_: usize, count: *mut u32) -> Status {
    unsafe { *count = 7 };
    0
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetMigDeviceHandleByIndex(
    device: usize,
    number: u32,
    instance: *mut usize,
) -> Status {
    answer(|| {
        let Kind::Divided(cards) = gpu(device)?.kind else { return Err(NOT_SUPPORTED) };
        // The places of instances that were removed stay empty.
        let place = (number as usize).checked_sub(1).ok_or(NOT_FOUND)?;
        let card = cards.get(place).ok_or(NOT_FOUND)?;
        unsafe { *instance = INSTANCES + card };
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetMemoryInfo_v2(device: usize, memory: *mut Memory) -> Status {
    answer(|| {
        let (total, reserved, used) = (CARD_BYTES, RESERVED_BYTES, used_bytes(card(device)?));
        let free = total - reserved - used;
        unsafe { *memory = Memory { version: 2, total, reserved, free, used } };
        Ok(())
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetName(_: usize, name: *mut c_char, length: u32) -> Status {
    unsafe { say(c"Emulated GPU", name, length as usize) };
    0
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetUUID(
    device: usize,
    uuid: *mut c_char,
    length: u32,
) -> Status {
    answer(|| {
        unsafe { say(&host::c_uuid(card(device)?), uuid, length as usize) };
        Ok(())
    })
}
