//! What an actor needs and where it may run. Plain data for placement decisions.

#[doc(hidden)]
pub mod amounts;
pub(crate) mod device;
mod terms;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use crate::demand::device::{DeviceKind, DeviceShare, Devices, GrantedDevices};
pub use crate::demand::terms::{Mark, Within};
use crate::id::{ActorId, NodeId};

/// The maximum number of custom counters in a demand.
pub const COUNTERS_MAX: usize = 16;
/// The maximum number of labels or tags of each sort in a demand.
pub const LABELS_MAX: usize = 32;
/// The maximum length of the name of a counter, label or tag, in bytes.
pub const NAME_BYTES_MAX: usize = 256;

/// The resources that an actor needs on its node. The default needs none.
///
/// A demand begins with [`cpu`](Self::cpu), [`device`](Self::device), [`gpu`](Self::gpu) or the
/// default, and methods add the rest:
/// ```
/// use mobula_actors::demand::Demand;
///
/// let feed = Demand::default().spread("feed");
/// let scorer = Demand::cpu(0.5).memory(256 << 20).beside("feed");
/// # let _ = (feed, scorer);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Demand {
    /// Thousandths of a CPU core.
    pub cpu_milli: u32,
    /// Bytes of main memory.
    pub memory_bytes: u64,
    /// Thousandths of the compute capacity of one device. Whole thousands from 2,000 on mean that many
    /// whole devices of one node.
    pub gpu_milli: u32,
    /// Bytes of memory on the same device, or on each of several.
    pub vram_bytes: u64,
    /// The acceptable devices.
    pub devices: Devices,
    /// Units of custom counters that nodes declare by name. Names that begin with `mobula.` are
    /// reserved; [`resources`](Self::resources) leaves them out.
    pub counters: BTreeMap<String, u64>,
    /// Labels that the node must have.
    pub required_labels: Vec<String>,
    /// Labels that the node should have. Each counts for more than all later ones together.
    pub preferred_labels: Vec<String>,
    /// Labels that the node must not have.
    pub forbidden_labels: Vec<String>,
    /// Tags by which the demands of other actors can refer to this one.
    pub tags: Vec<String>,
    /// The node must run an actor with each of these tags.
    pub beside: Vec<String>,
    /// The node must not run an actor with any of these tags.
    pub apart_from: Vec<String>,
    /// A tag of this actor. Actors with it are spread evenly over the nodes.
    pub spread: Option<String>,
}

/// An invalid demand. Nothing was placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DemandError {
    /// The demand has device compute but no device memory.
    #[error("a demand for a device must include its memory: set it with `vram`")]
    GpuWithoutVram,
    /// There are more counters than [`COUNTERS_MAX`].
    #[error("a demand can have at most {COUNTERS_MAX} counters")]
    Counters,
    /// There are more labels or tags of one sort than [`LABELS_MAX`].
    #[error("a demand can have at most {LABELS_MAX} labels or tags of each sort")]
    Labels,
    /// A name is empty or longer than [`NAME_BYTES_MAX`].
    #[error("names of counters, labels and tags must have 1 to {NAME_BYTES_MAX} bytes")]
    Name,
    /// The demand has a priority and draws on a reservation.
    #[error("work within a reservation has the priority of the reservation: set it there")]
    PriorityWithin,
}

/// The share of CPU and memory that an actor has on its node, which equals its demand. Zero means
/// no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    /// Thousandths of a CPU core.
    pub cpu_milli: u32,
    /// Bytes of main memory.
    pub memory_bytes: u64,
}

impl From<&Demand> for Share {
    fn from(demand: &Demand) -> Self {
        let memory_bytes = if demand.is_marked(Mark::Lenient) { 0 } else { demand.memory_bytes };
        Self { cpu_milli: demand.cpu_milli, memory_bytes }
    }
}

impl Demand {
    /// Demands `cores` CPU cores, rounded down to a thousandth.
    #[must_use]
    pub fn cpu(cores: f32) -> Self {
        Self::default().cores(cores)
    }

    /// Demands a fraction of the compute capacity of one device, rounded down to a thousandth;
    /// `device(1.0)` is a whole device, and `device(2.0)` two whole devices of one node. Set the memory
    /// of each with [`Demand::vram`]. The demand is only used for placement: it does not limit what
    /// the actor computes.
    #[must_use]
    pub fn device(devices: f32) -> Self {
        Self { gpu_milli: milli(devices), ..Self::default() }
    }

    /// Like [`Demand::device`], but only accepts GPUs with CUDA.
    #[must_use]
    pub fn gpu(devices: f32) -> Self {
        Self { devices: Devices::Only(DeviceKind::Cuda), ..Self::device(devices) }
    }

    /// Demands a share of a GPU or several whole ones, for code that does not say how much of their
    /// memory it needs, or nothing if the share is 0. One byte of the memory is reserved.
    #[must_use]
    pub fn gpu_share(share: f32) -> Self {
        if share > 0.0 { Self::gpu(share).vram(1) } else { Self::default() }
    }

    /// Accepts any kind of device and prefers this one where it has capacity.
    #[must_use]
    pub fn prefer(mut self, kind: DeviceKind) -> Self {
        self.devices = Devices::First(kind);
        self
    }

    /// Also demands `cores` CPU cores.
    #[must_use]
    pub fn cores(mut self, cores: f32) -> Self {
        self.cpu_milli = milli(cores);
        self
    }

    /// Also demands `bytes` of main memory.
    #[must_use]
    pub fn memory(mut self, bytes: u64) -> Self {
        self.memory_bytes = bytes;
        self
    }

    /// Also demands `bytes` of device memory.
    #[must_use]
    pub fn vram(mut self, bytes: u64) -> Self {
        self.vram_bytes = bytes;
        self
    }

    /// Also demands `amount` units of a custom counter of the node, such as licences.
    #[must_use]
    pub fn counter(mut self, name: impl Into<String>, amount: u64) -> Self {
        let parts = u128::from(amount) * u128::from(amounts::PARTS);
        amounts::set(&mut self.counters, &name.into(), parts);
        self
    }

    /// Like [`counter`](Self::counter), but the amount may have a fraction. It is rounded down to a
    /// ten-thousandth, but never to zero.
    #[must_use]
    pub fn fraction(mut self, name: impl Into<String>, amount: f64) -> Self {
        amounts::set(&mut self.counters, &name.into(), amounts::to_parts(amount));
        self
    }

    /// Also requires nodes with `label`.
    #[must_use]
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.required_labels.push(label.into());
        self
    }

    /// Also prefers nodes with `label`, with a lower priority than labels that were added before.
    #[must_use]
    pub fn prefer_label(mut self, label: impl Into<String>) -> Self {
        self.preferred_labels.push(label.into());
        self
    }

    /// Also excludes nodes with `label`.
    #[must_use]
    pub fn without_label(mut self, label: impl Into<String>) -> Self {
        self.forbidden_labels.push(label.into());
        self
    }

    /// Also adds a tag, by which the demands of other actors can refer to this one.
    #[must_use]
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.tags.push(tag.into());
        self
    }

    /// Also requires a node that runs an actor with this tag when this one starts.
    #[must_use]
    pub fn beside(mut self, tag: impl Into<String>) -> Self {
        self.beside.push(tag.into());
        self
    }

    /// Also excludes nodes that run an actor with this tag when this one starts. Actors that have
    /// the tag themselves each get a separate node.
    #[must_use]
    pub fn apart_from(mut self, tag: impl Into<String>) -> Self {
        self.apart_from.push(tag.into());
        self
    }

    /// Also adds a tag, and prefers the nodes with the fewest actors that have it.
    #[must_use]
    pub fn spread(mut self, tag: impl Into<String>) -> Self {
        self.spread = Some(tag.into());
        self
    }

    /// Whether the demand includes a device.
    #[must_use]
    pub fn needs_device(&self) -> bool {
        self.gpu_milli > 0 || self.vram_bytes > 0
    }

    /// Whether the demand includes any CPU, memory, device or custom resource.
    #[must_use]
    pub fn needs_resources(&self) -> bool {
        self.cpu_milli > 0
            || self.memory_bytes > 0
            || self.needs_device()
            || self.resources().any(|(_, amount)| amount > 0.0)
    }

    /// Returns the number of devices that the demand needs.
    #[must_use]
    pub fn device_count(&self) -> u32 {
        match self.gpu_milli {
            milli if milli > 0 && milli.is_multiple_of(1_000) => milli / 1_000,
            _ => self.needs_device().into(),
        }
    }

    /// Returns the name and the amount of each custom resource.
    pub fn resources(&self) -> impl Iterator<Item = (&str, f64)> {
        amounts::each(&self.counters).map(|(name, parts)| (name, amounts::to_units(parts)))
    }

    /// Returns all tags of the actor.
    pub fn tags(&self) -> impl Iterator<Item = &String> {
        let spread = self.spread.iter().filter(|tag| !self.tags.contains(tag));
        self.tags.iter().chain(spread)
    }

    /// Checks that the demand is valid and within the limits that every node enforces.
    ///
    /// # Errors
    /// Returns the first violated rule.
    pub fn check(&self) -> Result<(), DemandError> {
        if self.gpu_milli > 0 && self.vram_bytes == 0 {
            return Err(DemandError::GpuWithoutVram);
        }
        let fractions = self.counters.keys().filter(|name| name.starts_with(amounts::PARTS_PREFIX));
        if self.resources().count().max(fractions.count()) > COUNTERS_MAX {
            return Err(DemandError::Counters);
        }
        if self.priority_level() != 0 && self.reservation().is_some() {
            return Err(DemandError::PriorityWithin);
        }
        let labels = [
            &self.required_labels,
            &self.preferred_labels,
            &self.forbidden_labels,
            &self.tags,
            &self.beside,
            &self.apart_from,
        ];
        if labels.iter().any(|labels| labels.len() > LABELS_MAX) {
            return Err(DemandError::Labels);
        }
        let mut names =
            labels.into_iter().flatten().chain(self.counters.keys()).chain(&self.spread);
        if names.any(|name| name.is_empty() || name.len() > NAME_BYTES_MAX) {
            return Err(DemandError::Name);
        }
        Ok(())
    }
}

/// Converts to thousandths, rounding down, so that shares whose sum fits also fit together. A value that is
/// not a number counts as zero.
fn milli(whole: f32) -> u32 {
    let exact = f64::from(whole.max(0.0)) * 1_000.0;
    // As a float, 0.7 is slightly less than 0.7.
    let rounded_down = (exact * (1.0 + f64::from(f32::EPSILON))) as u32;
    rounded_down.max((exact >= 0.5).into())
}

/// Where an actor may be started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    /// On the node that starts it.
    #[default]
    Here,
    /// On any node that supports its kind and has capacity.
    Anywhere,
    /// On this node only.
    On(NodeId),
}

/// Which node an actor prefers among those with capacity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlaceStrategy {
    /// The least loaded node, measured by its scarcest resource.
    #[default]
    Spread,
    /// The most loaded node, so that others stay empty.
    Pack,
}

/// What an actor should be close to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Neighbour {
    /// The other actor; `None` for an object, which does not move.
    pub actor: Option<ActorId>,
    /// Its last known node; `None` for this one.
    pub node: Option<NodeId>,
}

/// Something an actor can be placed close to: a reference to another actor or to an object.
pub trait Near {
    /// Returns the location as far as the reference has it.
    fn neighbour(&self) -> Neighbour;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_demand_that_makes_no_sense_is_named_by_the_rule_that_it_breaks() {
        assert_eq!(Demand::gpu(0.5).vram(1).cores(0.25).check(), Ok(()));
        assert_eq!(Demand::gpu(0.5).check(), Err(DemandError::GpuWithoutVram));
        let many = (0..=COUNTERS_MAX).fold(Demand::default(), |d, n| d.counter(n.to_string(), 1));
        assert_eq!(many.check(), Err(DemandError::Counters));
        let many = (0..=LABELS_MAX).fold(Demand::default(), |d, n| d.label(n.to_string()));
        assert_eq!(many.check(), Err(DemandError::Labels));
        for name in [String::new(), "x".repeat(NAME_BYTES_MAX + 1)] {
            assert_eq!(
                Demand::default().prefer_label(name.clone()).check(),
                Err(DemandError::Name)
            );
            assert_eq!(Demand::default().counter(name, 1).check(), Err(DemandError::Name));
        }
    }

    #[test]
    fn fractions_are_kept_to_a_thousandth_and_nothing_is_negative() {
        assert_eq!(Demand::gpu(0.5).gpu_milli, 500);
        assert_eq!(Demand::cpu(-1.0), Demand::default());
        assert_eq!(Demand::cpu(f32::NAN).cpu_milli, 0);
        for milli in 0..100_000 {
            assert_eq!(Demand::cpu(milli as f32 / 1_000.0).cpu_milli, milli);
        }
    }

    #[test]
    fn n_shares_of_one_nth_fit_into_a_whole() {
        for n in 1..=1_000_u16 {
            let demand = Demand::gpu(1.0 / f32::from(n)).cores(1.0 / f32::from(n));
            assert_eq!([demand.gpu_milli, demand.cpu_milli], [1_000 / u32::from(n); 2]);
            assert!(amounts::to_parts(1.0 / f64::from(n)) * u128::from(n) <= 10_000, "1/{n}");
        }
    }
}
