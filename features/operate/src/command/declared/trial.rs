//! Loads one replica of each declared service on this machine, before its node joins the cluster.
//!
//! - **TY-1** A node whose files cannot be served never joins, so it gets no work and stops a rollout.

use std::path::Path;
use std::process::Stdio;

use mobula_decisions::placement::{Capacity, Device, host};
use mobula_http::shutdown_signal;
use mobula_resources::process::detect_gpus_of_any_age;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{Declaration, NEEDS, mobula};
use crate::command::render::note;
use crate::command::words::{parsed, without};
use crate::error::{Context, OperateError, Result};

/// Tries the services that a node with these labels could run, one at a time.
pub(in crate::command) async fn run(
    services: &[Declaration],
    python: &Path,
    labels: &[String],
) -> Result<()> {
    for service in services.iter().filter(|service| fits_here(service, labels)) {
        tokio::select! {
            tried = try_one(service, python) => tried?,
            Ok(()) = shutdown_signal() => return Err(OperateError::new("the node was stopped before it had started")),
        }
    }
    Ok(())
}

/// Whether a node on this machine with these labels could run a replica.
pub(super) fn fits_here(service: &Declaration, labels: &[String]) -> bool {
    let is_labelled = service.demand.required_labels.iter().all(|it| labels.contains(it));
    is_labelled && capacity().fits(&service.demand)
}

async fn try_one(service: &Declaration, python: &Path) -> Result<()> {
    let name = &service.name;
    note(&format!("loading the service {name} on trial, before this node joins"));
    let replaced = [&NEEDS[..], &["--replicas", "--listen", "--drain-delay"]].concat();
    let mut flags = without(&replaced, &service.flags);
    flags.extend([
        "--replicas=1".into(),
        "--listen=0".into(),
        format!("--python={}", python.display()),
    ]);
    let mut command = mobula(&service.words(flags))?;
    command.env_remove("MOBULA_SOCKET").stdout(Stdio::piped());
    let mut child = command.spawn().context("cannot run this program")?;
    let output = child.stdout.take().ok_or_else(|| OperateError::new("the trial has no output"))?;
    let (mut lines, mut has_loaded) = (BufReader::new(output).lines(), false);
    while let Ok(Some(line)) = lines.next_line().await {
        if line.starts_with("listening on") && !std::mem::replace(&mut has_loaded, true) {
            // It may have ended already. Its memory must be free before the node offers it.
            let _ = child
                .id()
                .and_then(|id| Pid::from_raw(id.cast_signed()))
                .map(|pid| kill_process(pid, Signal::TERM));
        }
    }
    let status = child.wait().await.context("cannot wait for the trial")?;
    has_loaded.then_some(()).ok_or_else(|| {
        OperateError::new(format!(
            "the service {name} cannot be loaded here ({status}), so this node does not join: the \
             lines above have the cause"
        ))
    })
}

/// What the node will offer, at most.
fn capacity() -> Capacity {
    let args: Vec<_> = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned()).collect();
    let gpus =
        parsed::<u8>("--gpus", &args).map_or_else(|| detect_gpus_of_any_age().len(), usize::from);
    let detected = host::detect();
    let cores = parsed::<u16>("--cpus", &args).map(|cores| u32::from(cores) * 1_000);
    let cpu_milli = cores.unwrap_or_else(|| detected.cpu_milli.max(1_000));
    Capacity { cpu_milli, devices: vec![Device::whole(1 << 40); gpus], ..detected }
}
