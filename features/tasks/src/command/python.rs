//! A node that runs Python tasks and actors: `mobula python`, and the core of `mobula node`.

use std::error::Error;
use std::io::Write;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args};
use futures::future::LocalBoxFuture;
use mobula_actors::{Fault, OnPartition};
use mobula_command::{
    INVITATION_VARIABLE, MemberArgs, Ticket, learn_members, local_address_towards,
    python_beside_program,
};
use mobula_environments::Python;
use mobula_net::Rights;
use mobula_node::check::Rehearsal;
use mobula_node::{Node, NodeBuilder, NodeConfig, ShutdownError};

use super::capacity::CapacityArgs;
use crate::background::Background;
use crate::error::TaskError;
use crate::python::driver;
use crate::service::{Tasks, TasksBuilder, owner_of};

/// How long a node waits for the cluster of its driver or its invitation.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// The workers do the computing; one thread of the node serves this many of them.
const CORES_PER_THREAD: usize = 8;

/// The flags of `mobula python`.
#[derive(Debug, Args)]
#[command(
    group = address_needed(),
    group = needed("identity", &["key"], "MOBULA_KEY"),
    group = needed("admission", &["certificate", "allowlist"], "MOBULA_CERTIFICATE"),
)]
pub struct PythonArgs {
    /// The Python of the workers. By default the one beside this program, or else `python3`.
    #[arg(long, value_name = "FILE")]
    python: Option<PathBuf>,
    /// How long running tasks may take to finish after SIGTERM or Ctrl-C. A second signal ends the
    /// wait.
    #[arg(long, value_name = "SECONDS", default_value_t = 20)]
    drain_timeout: u32,
    /// Reject the calls of keyed Python actors while this node reaches no majority of the cluster, instead of
    /// starting keys from nothing. Give it to all nodes.
    #[arg(long)]
    keys_need_majority: bool,
    /// Serve the Python program whose socket is standard input, and end with it.
    #[arg(long, hide = true)]
    driver: bool,
    /// Join the cluster of this state directory as that driver.
    #[arg(long, hide = true, requires = "driver")]
    state: Option<PathBuf>,
    #[command(flatten)]
    member: MemberArgs,
    #[command(flatten)]
    capacity: CapacityArgs,
}

/// A node with the settings of [`PythonArgs`], before other features are added to it.
///
/// Internals: no promise of stability.
#[doc(hidden)]
#[derive(Debug)]
pub struct PythonNode {
    pub builder: NodeBuilder,
    pub config: NodeConfig,
    pub tasks: Tasks,
    /// The Python of its workers, if it runs any.
    pub interpreter: Option<PathBuf>,
    /// Whether it belongs to one Python program.
    pub is_driver: bool,
    /// Whether it joins other nodes, or they can join it.
    pub has_cluster: bool,
    /// Whether it has something to tell its driver's terminal even without a cluster.
    pub has_log: bool,
}

/// Runs a node until it is interrupted, or until its driver ends.
///
/// # Errors
/// Fails if the node cannot start, or if the cluster declares it dead.
pub fn python(args: &PythonArgs) -> Result<String, Box<dyn Error>> {
    args.run(async |node| Ok(node.builder.config(node.config).tasks(node.tasks).start().await?))
}

impl PythonArgs {
    /// Like [`python`], but `start` starts the node.
    ///
    /// Internals: no promise of stability.
    #[doc(hidden)]
    pub fn run(
        &self,
        start: impl AsyncFnOnce(PythonNode) -> Result<Node, Fault>,
    ) -> Result<String, Box<dyn Error>> {
        self.serve(Box::pin(async {
            let (node, seeds, nodes) = self.describe()?;
            let node = start(node).await?;
            // The log has only begun with the node, so the GPUs are detected once more for it.
            let _ = self.capacity.gpus(nodes);
            await_cluster(&node, &seeds).await?;
            Ok(node)
        }))
    }

    /// Not generic, so that the work for a driver is compiled only in this crate, and with its settings.
    fn serve(
        &self,
        started: LocalBoxFuture<'_, Result<Node, Fault>>,
    ) -> Result<String, Box<dyn Error>> {
        let threads = std::thread::available_parallelism()?.get().div_ceil(CORES_PER_THREAD);
        let mut runtime = match threads {
            1 => tokio::runtime::Builder::new_current_thread(),
            _ => tokio::runtime::Builder::new_multi_thread(),
        };
        let runtime = runtime.worker_threads(threads).enable_all().build()?;
        if self.driver {
            let socket = UnixStream::from(std::io::stdin().as_fd().try_clone_to_owned()?);
            let served = async { serve_driver(&started.await?, socket.try_clone()?).await };
            if let Err(why) = runtime.block_on(served) {
                driver::refuse(&socket, &why).map_err(|_| why.to_string())?;
            }
        } else {
            let served = async { self.serve_cluster(&started.await?).await };
            runtime.block_on(served).map_err(|why: Fault| why.to_string())?;
        }
        Ok(String::new())
    }

    /// Returns the node, the addresses of a cluster without which it is of no use, and the number of nodes on its host.
    fn describe(&self) -> Result<(PythonNode, Vec<String>, u32), Fault> {
        let mut config = self.member.config().map_err(Fault::new)?;
        // With the variables of a launcher, a driver would take the place of a running node.
        if !self.driver {
            config = config.or(NodeConfig::from_env()?);
        }
        let is_invited = NodeConfig::variable(INVITATION_VARIABLE).is_some();
        let has_ticket = config.key_file.is_none() && (is_invited || self.state.is_some());
        let ticket = has_ticket.then(|| Ticket::find(self.state.as_deref(), Rights::all()));
        let ticket = ticket.transpose().map_err(Fault::new)?;
        let mut seeds = ticket.as_ref().map_or_default(|ticket| ticket.addresses.clone());
        let mut builder = ticket.map_or_else(Node::builder, Ticket::builder);
        if self.driver || has_ticket {
            seeds.extend(config.join.clone());
        }
        let is_visitor = self.driver && !seeds.is_empty();
        if is_visitor {
            builder = builder.visitor();
            config.relayed |= NodeConfig::switch("MOBULA_RELAYED")?;
        }
        // Other drivers must be able to reach the actors of this one.
        let here = || Some(SocketAddr::new(local_address_towards(&seeds)?, 0).to_string());
        if !config.relayed {
            config.listen = config.listen.or_else(here);
        }
        let nodes = config.nodes_on_host.take().unwrap_or(1).max(1);
        let runs_python = self.capacity.runs_python();
        let interpreter =
            runs_python.then(|| self.python.clone().unwrap_or_else(python_beside_program));
        let on_partition =
            if self.keys_need_majority { OnPartition::Wait } else { OnPartition::Restart };
        let tasks = Tasks::new().on_visitor(is_visitor).keys_on_partition(on_partition);
        let node = PythonNode {
            builder: self.capacity.apply(builder, nodes)?,
            tasks: interpreter.iter().fold(tasks, Tasks::python),
            interpreter,
            is_driver: self.driver,
            has_cluster: config.listen.is_some() || config.relayed || !seeds.is_empty(),
            has_log: false,
            config,
        };
        Ok((node, seeds, nodes))
    }

    async fn serve_cluster(&self, node: &Node) -> Result<(), Fault> {
        let _drivers = serve_socket(node, NodeConfig::variable("MOBULA_SOCKET"))?;
        let shutdown = node.shut_down_on_signal(Duration::from_secs(self.drain_timeout.into()));
        let addresses: String = node.addresses().into_iter().map(|line| line + "\n").collect();
        // Whoever reads the addresses may send a signal at once, so its handler comes first.
        tokio::try_join!(
            biased;
            async { Ok::<_, Fault>(shutdown.await?) },
            async { mobula_command::print(&addresses).map_err(Fault::new) },
        )?;
        Ok(())
    }
}

/// Requires one of these flags, unless the node has a driver, an invitation or this variable, or is
/// only being checked.
fn needed(name: &'static str, flags: &[&'static str], variable: &str) -> ArgGroup {
    let is_set = [variable, INVITATION_VARIABLE, Rehearsal::VARIABLE]
        .into_iter()
        .any(|it| NodeConfig::variable(it).is_some());
    ArgGroup::new(name).args(flags).arg("driver").multiple(true).required(!is_set)
}

/// A relayed node needs no address. A malformed variable is reported when the node starts.
fn address_needed() -> ArgGroup {
    let group = needed("address", &["listen", "relayed"], "MOBULA_LISTEN");
    if NodeConfig::switch("MOBULA_RELAYED").unwrap_or(true) { group.required(false) } else { group }
}

async fn await_cluster(node: &Node, seeds: &[String]) -> Result<(), Fault> {
    if seeds.is_empty() || learn_members(node, JOIN_TIMEOUT).await {
        return Ok(());
    }
    let remedy = "check that the cluster runs and can be reached, and that it admits this key; an \
                  invitation ends when it is revoked, or when `mobula run` is started again";
    Err(Fault::new(format!("cannot join {}: {remedy}", seeds.join(", "))))
}

async fn serve_driver(node: &Node, socket: UnixStream) -> Result<(), Fault> {
    let members = node.members();
    if members.len() > 1 && !members.iter().any(driver::runs_python) {
        node.stop().await;
        return Err(Fault::new(
            "no node of the cluster runs Python: start one with `mobula node`; if its rights are \
             limited, they must include `start` and `--kinds code`",
        ));
    }
    let owner = owner_of(node).ok_or(TaskError::Stopped)?;
    let _drivers = serve_socket(node, None)?;
    node.prepared().await;
    tokio::select! {
        served = driver::serve_parent(node, owner, socket) => served?,
        () = node.fenced() => {
            // The socket is closed by now, and without standard error there is nobody to tell.
            let hint = "if two programs use one key, the later one replaces the earlier";
            let _ = writeln!(std::io::stderr(), "mobula: {}; {hint}", ShutdownError::Fenced);
            return Ok(());
        }
    }
    node.shut_down(Duration::ZERO).await;
    Ok(())
}

/// Lets the jobs, stages and replicas of a node that runs Python use it as their driver's node.
fn serve_socket(node: &Node, name: Option<String>) -> Result<Option<Background>, Fault> {
    let (Some(python), Some(owner), Some(id)) =
        (node.extension::<Python>(), owner_of(node), node.id())
    else {
        return Ok(None);
    };
    let name = name.unwrap_or_else(|| format!("mobula-{id}"));
    let listener = driver::listen(&name).map_err(|error| {
        Fault::new(format!(
            "cannot open the socket {name}: {error}; give each node its own MOBULA_SOCKET"
        ))
    })?;
    python.socket.set(name).map_err(|_| Fault::new("the node already has a socket"))?;
    Ok(Some(Background::spawn(driver::serve_all(node.clone(), owner, listener))))
}
