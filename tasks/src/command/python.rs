//! `mobula python`: a node that runs Python tasks and actors.

use std::error::Error;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use mobula_actors::Fault;
use mobula_decisions::placement::{Capacity, Device, host};
use mobula_node::{Node, NodeBuilder};
use mobula_resources::store::StoreConfig;
use tokio::signal::unix::{SignalKind, signal};

use crate::error::TaskError;
use crate::python::driver;
use crate::service::{Tasks, TasksBuilder, owner_of};

/// How long a driver waits for a node of its cluster that runs Python.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Python tasks share a GPU by its compute, so its memory only has to be enough for all of them.
const NOMINAL_VRAM_BYTES: u64 = 1 << 30;
/// The workers do the computing; one thread of the node serves this many of them.
const CORES_PER_THREAD: usize = 8;

/// The flags of `mobula python`.
#[derive(Debug, Args)]
pub struct PythonArgs {
    /// The Python of the workers. By default the one beside this program, or else `python3`.
    #[arg(long, value_name = "FILE")]
    interpreter: Option<PathBuf>,
    /// The address to listen on, such as 10.0.0.7:7000.
    #[arg(long, value_name = "ADDRESS", required_unless_present = "driver")]
    listen: Option<String>,
    /// The address that other nodes dial, if it differs from that.
    #[arg(long, value_name = "ADDRESS")]
    announce: Option<String>,
    /// The address of a node of the cluster. May be given more than once.
    #[arg(long, value_name = "ADDRESS")]
    join: Vec<String>,
    /// The secret key of this node.
    #[arg(long, value_name = "FILE", required_unless_present = "driver")]
    key: Option<PathBuf>,
    /// The certificate for that key.
    #[arg(long, value_name = "FILE", required_unless_present_any = ["driver", "members"])]
    certificate: Option<PathBuf>,
    /// The allowlist, in a cluster without certificates.
    #[arg(long, value_name = "FILE", conflicts_with = "certificate")]
    members: Option<PathBuf>,
    /// The revocation list, as written by `mobula revoke`.
    #[arg(long, value_name = "FILE", conflicts_with = "members")]
    revocations: Option<PathBuf>,
    /// The cores to offer; with 0 the node runs no Python. By default all.
    #[arg(long, value_name = "N")]
    cpus: Option<u16>,
    /// The GPUs to offer.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=16))]
    gpus: u8,
    /// A label that tasks can require. May be given more than once.
    #[arg(long, value_name = "NAME")]
    label: Vec<String>,
    /// A resource that tasks can ask for, such as licences=2. May be given more than once.
    #[arg(long, value_name = "NAME=N", value_parser = resource)]
    resource: Vec<(String, u64)>,
    /// The memory for objects. By default 30 % of the host's.
    #[arg(long, value_name = "BYTES")]
    store_memory: Option<u64>,
    /// The folder for objects beyond that, which take up to half of its free space. By default the
    /// temporary folder.
    #[arg(long, value_name = "FOLDER")]
    spill: Option<PathBuf>,
    /// How long running tasks may take to finish after SIGTERM or Ctrl-C. A second signal ends the
    /// wait.
    #[arg(long, value_name = "SECONDS", default_value_t = 20)]
    drain_timeout: u32,
    /// Serve the Python program whose socket is standard input, and end with it.
    #[arg(long, hide = true)]
    driver: bool,
}

/// Runs a node until it is interrupted, or until its driver ends.
///
/// # Errors
/// Fails if the node cannot start, or if the cluster declares it dead.
pub fn python(args: &PythonArgs) -> Result<String, Box<dyn Error>> {
    let threads = std::thread::available_parallelism()?.get().div_ceil(CORES_PER_THREAD);
    let mut runtime = match threads {
        1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    let runtime = runtime.worker_threads(threads).enable_all().build()?;
    if args.driver {
        let socket = UnixStream::from(std::io::stdin().as_fd().try_clone_to_owned()?);
        if let Err(why) = runtime.block_on(serve_driver(args, socket.try_clone()?)) {
            driver::refuse(&socket, &why).map_err(|_| why.to_string())?;
        }
    } else {
        runtime.block_on(serve_cluster(args)).map_err(|why| why.to_string())?;
    }
    Ok(String::new())
}

async fn serve_cluster(args: &PythonArgs) -> Result<(), Fault> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut signalled = async || {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    let node = args.builder()?.start().await?;
    mobula_command::print(&(node.addresses().join("\n") + "\n")).map_err(Fault::new)?;
    tokio::select! {
        () = signalled() => {}
        () = node.fenced() => return Err(declared_dead()),
    }
    tokio::select! {
        () = signalled() => {}
        _ = node.drain(Duration::from_secs(args.drain_timeout.into())) => {}
    }
    node.stop().await;
    Ok(())
}

async fn serve_driver(args: &PythonArgs, socket: UnixStream) -> Result<(), Fault> {
    let node = args.builder()?.start().await?;
    let joined = node.until(JOIN_TIMEOUT, |all| all.iter().skip(1).any(driver::runs_python));
    if !args.join.is_empty() && !joined.await {
        return Err(Fault::new(if node.members().len() > 1 {
            "no node of the cluster runs Python: start one with `mobula python`".into()
        } else {
            let remedy = "check the address and the certificate, and use a key that no node has";
            format!("cannot join {}: {remedy}", args.join.join(", "))
        }));
    }
    let owner = owner_of(&node).ok_or(TaskError::Stopped)?;
    tokio::select! {
        served = driver::serve(&node, owner, socket) => served?,
        () = node.fenced() => return Err(declared_dead()),
    }
    node.stop().await;
    Ok(())
}

impl PythonArgs {
    fn builder(&self) -> Result<NodeBuilder, Fault> {
        if let Some(key) = self.key.as_ref().filter(|key| !key.exists()) {
            let key = key.display();
            return Err(Fault::new(format!(
                "there is no key {key}: make one with `mobula keygen`"
            )));
        }
        let tasks = match self.cpus {
            Some(0) => Tasks::new(),
            _ => Tasks::new().python(self.interpreter()),
        };
        let mut node = self.resources()?.tasks(tasks).join(&self.join);
        node = self.listen.iter().fold(node, NodeBuilder::listen);
        node = self.announce.iter().fold(node, NodeBuilder::announce);
        node = self.key.iter().fold(node, NodeBuilder::identity);
        node = self.certificate.iter().fold(node, NodeBuilder::certificate);
        node = self.members.iter().fold(node, NodeBuilder::membership);
        node = self.revocations.iter().fold(node, NodeBuilder::revocations);
        Ok(self.label.iter().fold(node, NodeBuilder::label))
    }

    fn resources(&self) -> Result<NodeBuilder, Fault> {
        let host = host::detect();
        // A container with less than one core must still fit a task.
        let cpu_milli = host.cpu_milli.max(1_000);
        let store_bytes = self.store_memory.unwrap_or(host.memory_bytes / 10 * 3);
        let folder = self.spill.clone().unwrap_or_else(std::env::temp_dir);
        let disk = rustix::fs::statvfs(&folder)
            .map_err(|why| Fault::new(format!("cannot spill to {}: {why}", folder.display())))?;
        let spill_bytes = disk.f_bavail.saturating_mul(disk.f_frsize) / 2;
        // A node can lend only its own memory to Python, so it keeps its own copy of each object.
        let store = StoreConfig::default().memory(store_bytes).spill(folder, spill_bytes).private();
        Ok(Node::builder().store(store).capacity(Capacity {
            cpu_milli: self.cpus.map_or(cpu_milli, |cpus| u32::from(cpus) * 1_000),
            memory_bytes: host.memory_bytes.saturating_sub(store_bytes),
            devices: vec![Device::whole(NOMINAL_VRAM_BYTES); self.gpus.into()],
            counters: self.resource.iter().cloned().collect(),
            ..host
        }))
    }

    fn interpreter(&self) -> PathBuf {
        let beside = std::env::current_exe().map(|program| program.with_file_name("python3"));
        let beside = beside.ok().filter(|python| python.exists());
        self.interpreter.clone().or(beside).unwrap_or_else(|| "python3".into())
    }
}

fn resource(text: &str) -> Result<(String, u64), String> {
    let parsed = text.rsplit_once('=').and_then(|(name, n)| Some((name.into(), n.parse().ok()?)));
    parsed.ok_or_else(|| "expected a name and a whole number, such as licences=2".into())
}

fn declared_dead() -> Fault {
    Fault::new("the cluster has declared this node dead: start it again")
}
