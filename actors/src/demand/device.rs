//! Devices in demands, runs and exits. This crate does not use devices itself.

use std::fmt;
use std::sync::OnceLock;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::demand::Demand;
use crate::id::{ActorId, Epoch};

/// The kind of a device.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum DeviceKind {
    /// A GPU with CUDA.
    #[default]
    Cuda,
    /// CPU and main memory, if a node declares them as a device.
    Cpu,
}

/// The devices that a demand accepts.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Devices {
    /// All devices.
    #[default]
    Any,
    /// Only devices of this kind.
    Only(DeviceKind),
    /// All devices, preferably of this kind.
    First(DeviceKind),
}

/// The share of a device that an actor has, which equals its demand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceShare {
    /// The number of the device on its node.
    pub number: u32,
    /// The kind of the device.
    pub kind: DeviceKind,
    /// The number of the device among those of the same kind.
    pub ordinal: u32,
    /// Bytes of device memory.
    pub vram_bytes: u64,
}

impl DeviceShare {
    /// Returns the share of an actor that was started without placement: the first device of the
    /// demanded kind, or main memory if any kind is accepted. `None` if it demands no device.
    #[must_use]
    pub fn unplaced(demand: &Demand) -> Option<Self> {
        let kind = match demand.devices {
            Devices::Only(kind) => kind,
            Devices::Any | Devices::First(_) => DeviceKind::Cpu,
        };
        let vram_bytes = demand.vram_bytes;
        demand.needs_device().then_some(Self { number: 0, kind, ordinal: 0, vram_bytes })
    }
}

/// Tells the actors of an engine all their devices. It is attached to the engine by whoever grants
/// them. Internals: no promise of stability.
#[doc(hidden)]
#[derive(Default)]
pub struct GrantedDevices(OnceLock<Box<DevicesOf>>);

type DevicesOf = dyn Fn(ActorId, Epoch) -> Vec<DeviceShare> + Send + Sync;

impl GrantedDevices {
    /// Only the first call has an effect.
    pub fn look_up_with(
        &self,
        devices_of: impl Fn(ActorId, Epoch) -> Vec<DeviceShare> + Send + Sync + 'static,
    ) {
        self.0.get_or_init(|| Box::new(devices_of));
    }

    pub(crate) fn of(&self, actor: ActorId, epoch: Epoch) -> Vec<DeviceShare> {
        self.0.get().map_or_default(|devices_of| devices_of(actor, epoch))
    }
}

impl fmt::Debug for GrantedDevices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GrantedDevices")
    }
}

/// A run has lost its device and all data on it, because the device failed or an error occurred
/// that requires a new process.
///
/// A fault that was caused by this error ends its run with [`Exit::DeviceLost`](crate::Exit).
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct DeviceLost(pub String);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_place_of_its_own_an_actor_gets_main_memory_unless_it_needs_a_gpu() {
        let kind = |demand: Demand| DeviceShare::unplaced(&demand.vram(9)).map(|share| share.kind);
        assert_eq!(kind(Demand::gpu(0.5)), Some(DeviceKind::Cuda));
        assert_eq!(kind(Demand::device(0.5).prefer(DeviceKind::Cuda)), Some(DeviceKind::Cpu));
        assert_eq!(DeviceShare::unplaced(&Demand::cpu(1.0)), None);
    }
}
