//! Loads each declared actor and one replica of each declared service on this machine, before its node joins the cluster.
//!
//! - **TY-1** A node whose files cannot be served never joins, so it gets no work and stops a rollout.
//!
//! Code that uses Mobula joins the cluster as a script would, with the key of the node; see
//! `python/mobula/_runtime/trial.py`. A trial reserves nothing, so it proves only a service that has no demands.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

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
use crate::command::words::{counters, parsed, values_of, without};
use crate::error::{Context, OperateError, Result};

/// The variable with the folder that tells a trial how to join.
const FOLDER_VARIABLE: &str = "MOBULA_TRIAL";
/// A trial creates this file there if it needs a cluster or an actor that does not run yet. It then waits for its end.
const ALONE_FILE: &str = "alone";
const ALONE_INTERVAL: Duration = Duration::from_millis(50);
/// A module may wait for something that the running node has.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(120);
/// The flag of `mobula node` for [`Depth::Import`].
pub(in crate::command) const IMPORT_FLAG: &str = "--only-import";

/// How much a trial does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::command) enum Depth {
    /// It imports the code and decodes the checkpoints, beside a node that still has the machine.
    Import,
    Start,
}

/// Tries the actors, and the services that a node with these settings could run, one at a time.
pub(in crate::command) async fn run(
    services: &[Declaration],
    actors: &[DeclaredActor],
    python: &Path,
    config: &NodeConfig,
    depth: Depth,
) -> Result<()> {
    let folder = folder_for(config).context("cannot prepare the trial")?;
    let try_all = async {
        for actor in actors {
            try_actor(actor, python, folder.path(), &config.labels, depth).await?;
        }
        for service in services.iter().filter(|service| fits_here(service, &config.labels)) {
            match depth {
                Depth::Import => import(service, python, folder.path()).await?,
                Depth::Start => try_one(service, python, folder.path()).await?,
            }
        }
        Ok(())
    };
    tokio::select! {
        tried = try_all => tried,
        () = tokio::time::sleep(IMPORT_TIMEOUT), if depth == Depth::Import => {
            note(&format!("the new code is not checked, since its import takes over {IMPORT_TIMEOUT:?}"));
            Ok(())
        }
        Ok(()) = shutdown_signal() => Err(OperateError::new("the node was stopped before it had started")),
    }
}

/// Whether a node on this machine with these labels could run a replica.
pub(super) fn fits_here(service: &Declaration, labels: &[String]) -> bool {
    let is_labelled = service.demand.required_labels.iter().all(|it| labels.contains(it));
    is_labelled && capacity().fits(&service.demand)
}

async fn try_actor(
    actor: &DeclaredActor,
    python: &Path,
    folder: &Path,
    labels: &[String],
    depth: Depth,
) -> Result<()> {
    let DeclaredActor { source, name } = actor;
    let step = if depth == Depth::Start { "constructing" } else { "importing" };
    note(&format!("{step} the actor {name} on trial, before this node joins"));
    let mut command = beside_the_node(script(python, "mobula._actors.declared:try_out").into());
    command.args([source, name]).arg(folder).arg(step).args(labels).env_remove("MOBULA_SOCKET");
    command.env("MOBULA_BINARY", std::env::current_exe().context("cannot find this program")?);
    let status = command.status().await.context("cannot run Python")?;
    status.success().ok_or_else(|| {
        OperateError::new(format!(
            "the actor {name} cannot be constructed here ({status}), so this node does not join: \
             the lines above have the cause"
        ))
    })
}

async fn import(service: &Declaration, python: &Path, folder: &Path) -> Result<()> {
    // A module can load its model as it is imported, for which the running node may leave no room.
    let is_large = service.demand.gpu_milli > 0 || service.demand.memory_bytes > 0;
    let Some(target) = service.target.as_ref().filter(|_| !is_large) else { return Ok(()) };
    let mut command = beside_the_node(script(python, "mobula._serving.declared:try_import").into());
    command.envs(values_of("--env", &service.flags).filter_map(|it| it.split_once('=')));
    command.arg(target).env(FOLDER_VARIABLE, folder).env_remove("MOBULA_SOCKET");
    command.env("MOBULA_BINARY", std::env::current_exe().context("cannot find this program")?);
    let status = tokio::select! {
        status = command.status() => status.context("cannot run Python")?,
        () = left_alone(folder) => return Ok(()),
    };
    let failure = format!("the service {} cannot be imported here ({status})", service.name);
    status.success().ok_or_else(|| OperateError::new(failure))
}

async fn left_alone(folder: &Path) {
    while std::fs::remove_file(folder.join(ALONE_FILE)).is_err() {
        tokio::time::sleep(ALONE_INTERVAL).await;
    }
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
    let listens = async {
        while let Ok(Some(line)) = lines.next_line().await {
            if line.starts_with("listening on") {
                return true;
            }
        }
        false
    };
    let has_loaded = tokio::select! {
        has_loaded = listens => Some(has_loaded),
        () = left_alone(folder) => None,
    };
    if has_loaded != Some(false) {
        // It may have ended already. Its memory must be free before the node offers it.
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let _ = pid.map(|pid| kill_process(pid, Signal::TERM));
    }
    while let Ok(Some(_)) = lines.next_line().await {}
    let status = child.wait().await.context("cannot wait for the trial")?;
    let demand = &service.demand;
    match has_loaded {
        Some(false) => {
            return Err(OperateError::new(format!(
                "the service {name} cannot be loaded here ({status}), so this node does not join: the \
                 lines above have the cause"
            )));
        }
        Some(true) if (demand.cpu_milli, demand.gpu_milli, demand.memory_bytes) == (0, 0, 0) => {
            service.accept_as_proven();
        }
        Some(true) => {}
        None => note(&format!(
            "the service {name} needs the cluster or an actor that does not run yet, so it is tried after this node has joined"
        )),
    }
    Ok(())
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
