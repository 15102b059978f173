//! Finds the GPUs that a node can offer to its child processes, and says why it finds none.

use mobula_decisions::gossip::DEVICES_MAX;

use super::visible::{VISIBLE, count_of};

/// What `mobula check --gpus` reports of this host.
#[derive(Debug)]
pub struct GpuSurvey {
    /// The versions of the driver.
    pub driver: String,
    /// Of each GPU that a node would offer: its number in `mobula.gpus()`, its UUID, and a description.
    pub gpus: Vec<(usize, String, String)>,
    /// What does not work.
    pub failures: Vec<String>,
}

/// Returns the memory of each GPU that this program can use, in the order of their PCI addresses. There
/// are none without the feature `cuda`, and without a driver. If a driver fails, a warning says why.
#[must_use]
pub fn detect_gpus() -> Vec<u64> {
    #[cfg(feature = "cuda")]
    if offered_gpus().is_ok() {
        return crate::device::gpus().into_iter().flatten().map(|gpu| gpu.vram_bytes).collect();
    }
    Vec::new()
}

/// Like [`detect_gpus`], followed by the GPUs that are too old for Mobula's own kernels.
#[doc(hidden)]
#[must_use]
pub fn detect_gpus_of_any_age() -> Vec<u64> {
    offered_gpus().unwrap_or_default()
}

/// Returns the memory of as many GPUs of any age as a node can offer, and logs what it has found.
///
/// # Errors
/// Returns the error of a driver that is installed and fails.
pub fn offered_gpus() -> Result<Vec<u64>, String> {
    let found = found().inspect_err(|cause| {
        tracing::warn!(target: "mobula::device", cause, "no GPU is offered, because the NVIDIA driver has failed: run `mobula check --gpus`");
    })?;
    if found.len() > DEVICES_MAX {
        tracing::warn!(
            target: "mobula::device",
            found = found.len(),
            "only the first {DEVICES_MAX} GPUs are offered: start further nodes, and divide the GPUs with CUDA_VISIBLE_DEVICES"
        );
    }
    let offered = found.into_iter().take(DEVICES_MAX).map(|(name, uuid, vram_bytes)| {
        tracing::info!(target: "mobula::device", name, uuid, vram_bytes, "found a GPU");
        vram_bytes
    });
    Ok(offered.collect())
}

/// Warns if this host shows fewer GPUs than were stated. A host without a driver and without a selection
/// may only be counting, as in a test.
pub fn warn_of_missing_gpus(stated: usize) {
    let selected = std::env::var(VISIBLE).ok().map(|names| count_of(&names));
    let found = offered_gpus().ok().map(|gpus| gpus.len()).filter(|count| *count > 0);
    if let Some(visible) = found.or(selected).filter(|visible| *visible < stated) {
        tracing::warn!(
            target: "mobula::device",
            stated,
            visible,
            "more GPUs are stated than are visible, so some work with `gpus` will get none: leave the number out"
        );
    }
}

/// Examines the driver and the GPUs of this host.
///
/// # Errors
/// Says why the driver cannot be asked.
pub fn survey_gpus() -> Result<GpuSurvey, String> {
    #[cfg(not(feature = "cuda"))]
    return Err("this program was built without the feature `cuda`".into());
    #[cfg(feature = "cuda")]
    {
        let (driver, failures) = crate::device::examine_driver()?;
        let describe = |(ordinal, (name, uuid, vram_bytes)): (usize, (String, String, u64))| {
            let numbers = crate::device::pci_numbers(std::slice::from_ref(&uuid));
            let number = numbers.and_then(|numbers| numbers.first().copied()).unwrap_or(ordinal);
            (number, uuid, format!("{name}, {} MiB for actors", vram_bytes >> 20))
        };
        let gpus = found()?.into_iter().take(DEVICES_MAX).enumerate().map(describe).collect();
        Ok(GpuSurvey { driver, gpus, failures })
    }
}

/// Returns the name, the UUID and the memory of each GPU.
fn found() -> Result<Vec<(String, String, u64)>, String> {
    #[cfg(not(feature = "cuda"))]
    return Ok(Vec::new());
    #[cfg(feature = "cuda")]
    Ok(crate::device::gpus_of_any_age()?
        .into_iter()
        .map(|it| (it.name, it.uuid, it.vram_bytes))
        .collect())
}
