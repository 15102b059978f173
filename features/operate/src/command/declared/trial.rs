//! Loads each declared actor and one replica of each declared service on this machine, before its node joins the cluster.
//!
//! - **TY-1** A node whose files cannot be served never joins, so it gets no work and stops a rollout.
//!
//! Code that uses Mobula joins the cluster as a script would, with the key of the node; see
//! `python/mobula/_runtime/trial.py`.

use std::path::Path;
use std::process::Stdio;

use mobula_decisions::placement::{Capacity, Device, host};
use mobula_environments::script;
use mobula_http::shutdown_signal;
use mobula_node::NodeConfig;
use mobula_node::check::Rehearsal;
use mobula_platform::files::{PrivateFolder, private_folder};
use mobula_resources::process::detect_gpus_of_any_age;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::actor::DeclaredActor;
use super::{Declaration, NEEDS, beside_the_node, mobula};
use crate::command::render::note;
use crate::command::words::{counters, parsed, without};
use crate::error::{Context, OperateError, Result};

/// The variable with the folder that tells a trial how to join.
const FOLDER_VARIABLE: &str = "MOBULA_TRIAL";
/// A trial creates this file there if it needs a cluster and finds none.
const ALONE_FILE: &str = "alone";

/// Tries the actors, and the services that a node with these settings could run, one at a time.
pub(in crate::command) async fn run(
    services: &[Declaration],
    actors: &[DeclaredActor],
    python: &Path,
    config: &NodeConfig,
) -> Result<()> {
    let folder = folder_for(config).context("cannot prepare the trial")?;
    let try_all = async {
        for actor in actors {
            try_actor(actor, python, folder.path()).await?;
        }
        for service in services.iter().filter(|service| fits_here(service, &config.labels)) {
            try_one(service, python, folder.path()).await?;
        }
        Ok(())
    };
    tokio::select! {
        tried = try_all => tried,
        Ok(()) = shutdown_signal() => Err(OperateError::new("the node was stopped before it had started")),
    }
}

/// Whether a node on this machine with these labels could run a replica.
pub(super) fn fits_here(service: &Declaration, labels: &[String]) -> bool {
    let is_labelled = service.demand.required_labels.iter().all(|it| labels.contains(it));
    is_labelled && capacity().fits(&service.demand)
}

async fn try_actor(actor: &DeclaredActor, python: &Path, folder: &Path) -> Result<()> {
    let DeclaredActor { source, name } = actor;
    note(&format!("constructing the actor {name} on trial, before this node joins"));
    let mut command = beside_the_node(script(python, "mobula._actors.declared:try_out").into());
    command.args([source, name]).arg(folder).env_remove("MOBULA_SOCKET");
    command.env("MOBULA_BINARY", std::env::current_exe().context("cannot find this program")?);
    let status = command.status().await.context("cannot run Python")?;
    status.success().then_some(()).ok_or_else(|| {
        OperateError::new(format!(
            "the actor {name} cannot be constructed here ({status}), so this node does not join: \
             the lines above have the cause"
        ))
    })
}

async fn try_one(service: &Declaration, python: &Path, folder: &Path) -> Result<()> {
    let name = &service.name;
    note(&format!("loading the service {name} on trial, before this node joins"));
    let replaced = [&NEEDS[..], &["--replicas", "--listen", "--drain-delay"]].concat();
    let mut flags = without(&replaced, &service.flags);
    flags.extend([
        "--replicas=1".into(),
        "--listen=0".into(),
        format!("--python={}", python.display()),
        format!("--env={FOLDER_VARIABLE}={}", folder.display()),
    ]);
    let mut command = mobula(&service.words(flags))?;
    command.env_remove("MOBULA_SOCKET").stdout(Stdio::piped());
    let mut child = command.spawn().context("cannot run this program")?;
    let output = child.stdout.take().ok_or_else(|| OperateError::new("the trial has no output"))?;
    let mut lines = BufReader::new(output).lines();
    let mut has_loaded = false;
    while let Ok(Some(line)) = lines.next_line().await {
        if line.starts_with("listening on") && !std::mem::replace(&mut has_loaded, true) {
            // It may have ended already. Its memory must be free before the node offers it.
            let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
            let _ = pid.map(|pid| kill_process(pid, Signal::TERM));
        }
    }
    let status = child.wait().await.context("cannot wait for the trial")?;
    if std::fs::remove_file(folder.join(ALONE_FILE)).is_ok() && !has_loaded {
        note(&format!(
            "the service {name} needs the cluster or one of its actors, which does not run yet, so its failure does not count"
        ));
        return Ok(());
    }
    has_loaded.then_some(()).ok_or_else(|| {
        OperateError::new(format!(
            "the service {name} cannot be loaded here ({status}), so this node does not join: the \
             lines above have the cause"
        ))
    })
}

/// Returns a folder with the seeds, the key and the certificate. The key is copied, because a node writes beside it.
fn folder_for(config: &NodeConfig) -> std::io::Result<PrivateFolder> {
    let folder = private_folder("mobula-trial-")?;
    let is_rehearsal = NodeConfig::variable(Rehearsal::VARIABLE).is_some();
    if let (Some(key), Some(certificate)) = (&config.key_file, &config.certificate_file)
        && !is_rehearsal
        && key.exists()
    {
        let copy = folder.path().join("key");
        std::fs::write(&copy, std::fs::read(key)?)?;
        std::fs::set_permissions(copy, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        std::fs::copy(certificate, folder.path().join("certificate"))?;
        std::fs::write(folder.path().join("seeds"), config.join.join("\n"))?;
    }
    Ok(folder)
}

/// What the node will offer, at most.
fn capacity() -> Capacity {
    let args: Vec<_> = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned()).collect();
    let gpus =
        parsed::<u8>("--gpus", &args).map_or_else(|| detect_gpus_of_any_age().len(), usize::from);
    let detected = host::detect();
    let cores = parsed::<u16>("--cpus", &args).map(|cores| u32::from(cores) * 1_000);
    let cpu_milli = cores.unwrap_or_else(|| detected.cpu_milli.max(1_000));
    let devices = vec![Device::whole(1 << 40); gpus];
    Capacity { cpu_milli, devices, counters: counters(&args), ..detected }
}
