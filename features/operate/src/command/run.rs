//! `mobula run`: several nodes of one program on this machine.

mod restart;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use mobula_command::ConnectArgs;
use mobula_command::{PYTHON_MARK, STATE_DEFAULT};
use mobula_http::shutdown_signal;
use rustix::process::Signal;
use tokio::process::{Child, Command};

use self::restart::Release;
use super::cluster_file::{ClusterFile, JOURNAL_VARIABLE};
use super::connect::observe;
use super::render::{self, note};
use super::tail::Tail;
use crate::Dashboard;
use crate::error::{Context, OperateError, Result};
use crate::launch::local;
use crate::launch::state::StateDir;
use crate::launch::subprocess::exit_code;

/// The file in the directory of a node that replaces another one.
pub(super) const REPLACEMENT_MARK: &str = "replacement";
const FIRST: &str = "node-1";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// After this time without a node, the user gets a hint.
const HINT_AFTER: Duration = Duration::from_secs(10);
/// How long a node may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// The arguments of `mobula run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// The number of nodes. Each offers an equal share of this machine.
    #[arg(short, long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=256))]
    nodes: u16,
    /// The port of the dashboard on 127.0.0.1. If it is taken, a free one is used.
    #[arg(long, value_name = "PORT", default_value_t = 8300)]
    dashboard: u16,
    /// A name by which visitors reach the dashboard, such as that of a proxy. May be repeated.
    #[arg(long, value_name = "NAME")]
    allow_host: Vec<String>,
    /// The directory for keys, addresses and logs.
    #[arg(long, value_name = "DIR", default_value = STATE_DEFAULT)]
    state: PathBuf,
    /// The IP address on which the nodes listen. Other machines can join through `mobula invite` if
    /// they can reach it.
    #[arg(long, value_name = "IP", default_value = "127.0.0.1", value_parser = host_address)]
    listen: IpAddr,
    /// The file that declares the services, models, workflows and streams.
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Replaces the nodes of the `mobula run` that is running, one at a time, with this file or program. It stops
    /// at the first node that does not become ready, and takes that one back.
    #[arg(long, conflicts_with_all = ["nodes", "dashboard", "allow_host", "listen"])]
    restart: bool,
    /// The program and its arguments: `mobula node`, or one that calls `Node::from_env()`.
    #[arg(required_unless_present = "file", trailing_var_arg = true, value_name = "PROGRAM")]
    command: Vec<OsString>,
    /// The variables of the file.
    #[arg(skip)]
    env: BTreeMap<String, String>,
}

struct Launcher {
    state: StateDir,
    tail: Tail,
    children: Vec<(String, Child)>,
    /// The exit code of the first node that failed.
    failure: Option<u8>,
    /// Whether the first node has exited by itself, or the output has no reader.
    is_over: bool,
    has_lost_output: bool,
}

pub(super) async fn run(mut args: RunArgs) -> Result<ExitCode> {
    if let Some(file) = args.file.as_deref().map(ClusterFile::load).transpose()? {
        (args.command, args.env) = (file.local_command(&args.command)?, file.env);
    }
    if args.restart {
        return restart::request(&args).await.map(|()| ExitCode::SUCCESS);
    }
    let (state, _lock) = StateDir::claim(&args.state)?;
    clear(&state)?;
    // There is one only if an earlier launcher has ended before answering it.
    restart::remove_request(&state);
    let _journal = JournalNote::write(&state, &args).context(state.path.display())?;
    let mut launcher = Launcher {
        state,
        tail: Tail::default(),
        children: Vec::new(),
        failure: None,
        is_over: false,
        has_lost_output: false,
    };
    let result = tokio::select! {
        biased;
        Ok(()) = shutdown_signal() => {
            note("draining the nodes; press Ctrl-C again to kill them");
            Ok(())
        }
        result = launcher.supervise(&args) => result,
    };
    tokio::select! {
        () = launcher.stop(Signal::TERM) => {}
        Ok(()) = shutdown_signal() => {}
    }
    launcher.stop(Signal::KILL).await;
    let printed = render::write(launcher.tail.finish(&launcher.state));
    result.and(printed).map(|_| launcher.failure.unwrap_or(0).into())
}

impl Launcher {
    async fn supervise(&mut self, args: &RunArgs) -> Result<()> {
        let mut releases = vec![Release::of(args)?; args.nodes.into()];
        for (number, release) in (1..).zip(&releases) {
            let name = format!("node-{number}");
            self.children.push((name.clone(), self.spawn(&name, number, release, args)?));
            if name == FIRST {
                self.await_first().await?;
            }
        }
        let hosts = args.allow_host.clone();
        let dashboard = tokio::spawn(serve_dashboard(self.state.clone(), args.dashboard, hosts));
        // Nodes that an autoscaler has added are no children.
        let has_nodes =
            |state: &StateDir| is_leaderless(state) && !local::running(state).is_empty();
        let mut is_announced = !is_leaderless(&self.state);
        while !self.is_over && (!self.children.is_empty() || has_nodes(&self.state)) {
            self.poll().await;
            let is_ready =
                |number| self.state.node_dir(&format!("node-{number}")).join("ready").exists();
            if !is_announced && (1..=args.nodes).all(is_ready) {
                is_announced = true;
                note("all nodes are ready");
            }
            if let Some(release) = restart::read_request(&self.state) {
                self.restart(release, &mut releases, args).await;
            }
        }
        dashboard.abort();
        Ok(())
    }

    fn spawn(&self, name: &str, number: u16, release: &Release, args: &RunArgs) -> Result<Child> {
        let (program, arguments) = (&release.command[0], &release.command[1..]);
        // `VENV/bin/mobula run -- mobula node` means this program, even if it is not on the PATH.
        let this = std::env::current_exe().ok().filter(|this| this.file_name() == Some(program));
        let mut command = Command::new(this.as_deref().unwrap_or_else(|| program.as_ref()));
        command.args(arguments).envs(&release.env).env("MOBULA_FIRST", FIRST);
        command.current_dir(&release.directory);
        command.env("MOBULA_LISTEN", SocketAddr::new(args.listen, 0).to_string());
        command.env("MOBULA_NUMBER_ON_HOST", number.to_string());
        command.envs(
            ["MOBULA_NODES", "MOBULA_NODES_ON_HOST"].map(|name| (name, args.nodes.to_string())),
        );
        local::spawn(&self.state, name, command)
    }

    async fn await_first(&mut self) -> Result<()> {
        let mut began = Some(Instant::now());
        while self.state.address(FIRST).is_none() {
            if self.children.is_empty() {
                return Err(OperateError::new(match self.failure {
                    Some(_) => "the program failed before it started a node: see its output above",
                    None => {
                        "the program ended before it started a node: run `mobula node`, or call `Node::from_env()`"
                    }
                }));
            }
            if began.take_if(|began| began.elapsed() > HINT_AFTER).is_some() {
                note(
                    "still waiting for a node: its app may be slow to import, or its journal to open; a program of your own must call `Node::from_env()`",
                );
            }
            self.poll().await;
        }
        Ok(())
    }

    /// Prints new output, and reports the nodes that have ended.
    async fn poll(&mut self) {
        tokio::time::sleep(POLL_INTERVAL).await;
        match render::write(self.tail.read(&self.state)) {
            Ok(flow) => self.is_over |= flow.is_break(),
            // A full disk is no reason to stop a cluster.
            Err(error) if !std::mem::replace(&mut self.has_lost_output, true) => {
                note(&format!("{error}; the nodes keep running, and the output will have gaps"));
            }
            Err(_) => {}
        }
        self.children.retain_mut(|(name, child)| {
            let Ok(Some(status)) = child.try_wait() else { return true };
            // A node that is still starting has no handler for the request to stop.
            if !status.success() && status.signal() != Some(Signal::TERM.as_raw()) {
                note(&format!("{name} has ended ({status})"));
                self.failure.get_or_insert_with(|| exit_code(status));
            }
            // A cluster survives the loss of any node, so killing the first does not end it.
            self.is_over |=
                name == FIRST && status.signal().is_none() && !is_leaderless(&self.state);
            false
        });
    }

    /// Stops one node at a time. The first goes first, so that its trees end in order instead of
    /// moving their children from node to node. The nodes of `mobula node` stop together, so that they do not
    /// move their services to each other.
    async fn stop(&mut self, signal: Signal) {
        let together =
            if is_leaderless(&self.state) { local::running(&self.state) } else { Vec::new() };
        together.iter().for_each(|name| local::signal(&self.state, name, signal));
        while let Some(name) =
            local::running(&self.state).into_iter().min_by_key(|name| name != FIRST)
        {
            // A second signal would end its drain.
            if !together.contains(&name) {
                local::signal(&self.state, &name, signal);
            }
            let began = Instant::now();
            while local::is_running(&self.state, &name) {
                if began.elapsed() > STOP_TIMEOUT {
                    return note(&format!("{name} did not stop in time"));
                }
                self.poll().await;
            }
        }
        self.poll().await;
    }
}

/// The file that tells `mobula flows` the journal of the nodes. It counts only while it is locked.
struct JournalNote {
    path: PathBuf,
    _lock: File,
}

impl JournalNote {
    /// Writes the working directory, the location and the key file, with a NUL between them.
    fn write(
        state: &StateDir,
        RunArgs { command, env, .. }: &RunArgs,
    ) -> std::io::Result<Option<Self>> {
        let variable = env
            .get(JOURNAL_VARIABLE)
            .map(OsString::from)
            .or_else(|| std::env::var_os(JOURNAL_VARIABLE));
        let Some(location) = value_of("--journal", command).or(variable.as_deref()) else {
            return Ok(None);
        };
        let (folder, path) = (std::env::current_dir()?, state.path.join("journal.location"));
        let key = value_of("--journal-key", command).unwrap_or_default();
        // The location can contain a password.
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        file.write_all(&[folder.as_os_str(), location, key].map(OsStr::as_bytes).join(&0))?;
        file.lock()?;
        Ok(Some(Self { path, _lock: file }))
    }
}

impl Drop for JournalNote {
    fn drop(&mut self) {
        // A file that is left behind is not locked, and so has no effect.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Returns the value of a flag in a command line.
fn value_of<'a>(flag: &str, command: &'a [OsString]) -> Option<&'a OsStr> {
    command.iter().enumerate().find_map(|(at, word)| {
        match word.as_bytes().strip_prefix(flag.as_bytes())? {
            [] => command.get(at + 1).map(OsString::as_os_str),
            [b'=', value @ ..] => Some(OsStr::from_bytes(value)),
            _ => None,
        }
    })
}

/// Whether the nodes run `mobula node`, whose first node has no program of its own to finish.
fn is_leaderless(state: &StateDir) -> bool {
    state.node_dir(FIRST).join(PYTHON_MARK).exists()
}

fn host_address(text: &str) -> Result<IpAddr, &'static str> {
    let address = text.parse().ok().filter(|address: &IpAddr| !address.is_unspecified());
    address.ok_or("expected one address of this machine, such as 10.0.0.7, without a port")
}

/// Removes the files of the nodes of an earlier run.
fn clear(state: &StateDir) -> Result<()> {
    if let Some(name) = local::running(state).first() {
        let remedy = "wait for it to stop, or choose another --state";
        return Err(remedy).context(format!("{name} of an earlier run is still running"));
    }
    let mut dirs = state.node_names().into_iter().map(|name| state.node_dir(&name));
    dirs.try_for_each(|dir| std::fs::remove_dir_all(&dir).context(dir.display()))
}

async fn serve_dashboard(state: StateDir, port: u16, hosts: Vec<String>) {
    let on = |port: u16| hosts.iter().fold(Dashboard::new(port.to_string()), Dashboard::allow_host);
    let start = async {
        let source = Arc::new(observe(&ConnectArgs::of_state(state.path.clone())).await?);
        let server = match on(port).serve(source.clone()).await {
            Ok(server) => server,
            Err(_) => on(0).serve(source.clone()).await?,
        };
        Ok::<_, OperateError>((server, source))
    };
    match start.await {
        Ok((server, source)) => {
            note(&format!("the dashboard is at {}", server.url()));
            source.track_members().await;
        }
        Err(error) => note(&format!("there is no dashboard: {error}")),
    }
}
