//! `mobula check --gpus`: whether the GPUs of this machine work with Mobula.
//!
//! This program reports what it detects. `python/mobula/_gpu_check.py` adds the checks that need PyTorch.

use std::path::Path;
use std::process::{ExitCode, Stdio};

use mobula_resources::process::{GpuSurvey, survey_gpus};

use super::render;
use crate::error::{Context, Result};

/// They decide which driver is loaded, and which GPUs it shows.
const VARIABLES: [&str; 4] =
    ["CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER", "NVIDIA_VISIBLE_DEVICES", "LD_LIBRARY_PATH"];

/// Prints the report. Each check with PyTorch may take `timeout_s`.
pub(super) fn check_gpus(python: &Path, timeout_s: u64) -> Result<ExitCode> {
    let (os, arch) = (std::env::consts::OS, std::env::consts::ARCH);
    say(&format!("Mobula {} on {os} {arch}", env!("CARGO_PKG_VERSION")))?;
    for name in VARIABLES {
        let value = std::env::var_os(name).map(|value| format!("{value:?}"));
        say(&format!("{name}: {}", value.as_deref().unwrap_or("not set")))?;
    }
    let has_passed = match survey_gpus() {
        Ok(survey) => report(&survey)? && check_with_pytorch(python, &survey, timeout_s)?,
        Err(cause) => fail_detection(&cause)?,
    };
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns whether there is a GPU, and nothing has failed.
fn report(survey: &GpuSurvey) -> Result<bool> {
    say(&format!("driver: {}", survey.driver))?;
    for (number, uuid, description) in &survey.gpus {
        say(&format!("GPU {number}: {uuid}, {description}"))?;
    }
    if !survey.failures.is_empty() {
        return fail_detection(&survey.failures.join("; "));
    }
    if survey.gpus.is_empty() {
        return fail_detection("the driver shows no GPU; see the variables above and `nvidia-smi`");
    }
    say("ok: detection").map(|()| true)
}

fn fail_detection(cause: &str) -> Result<bool> {
    say(&format!("FAILED: detection: {cause}\nskipped: the checks with PyTorch")).map(|()| false)
}

fn check_with_pytorch(python: &Path, survey: &GpuSurvey, timeout_s: u64) -> Result<bool> {
    let mut importing = mobula_environments::script(python, "mobula._gpu_check:versions");
    if !importing.stderr(Stdio::null()).status().is_ok_and(|status| status.success()) {
        let python = python.display();
        let why = format!("{python} lacks the package mobula or torch; see --python");
        return say(&format!("skipped: the checks with PyTorch: {why}")).map(|()| true);
    }
    let gpus = survey.gpus.iter().map(|(number, uuid, _)| format!("{number}={uuid}"));
    let mut checks = mobula_environments::script(python, "mobula._gpu_check:main");
    checks.arg(timeout_s.to_string()).args(gpus);
    checks.env("MOBULA_BINARY", std::env::current_exe().context("cannot find this program")?);
    Ok(checks.status().context(format!("cannot run {}", python.display()))?.success())
}

fn say(line: &str) -> Result<()> {
    render::write(format!("{line}\n")).map(drop)
}
