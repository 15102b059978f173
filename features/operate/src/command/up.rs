//! `mobula up` and `mobula down`: a cluster on hosts that are reached by ssh.
//!
//! `up` first copies the files to all hosts and imports the code there, and touches no node until that has succeeded. It then
//! starts the new nodes together, and replaces the running ones one at a time. If a replacement does not become ready,
//! that node goes back to its previous version, and the later nodes are left alone. `tests/ssh.sh` tries
//! this against real ssh servers.
//!
//! - **UX-1** Python programs find a cluster of `mobula node` through a mark in its state directory,
//!   which `up` writes and `down` removes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use mobula_command::{ConnectArgs, PYTHON_MARK, STATE_DEFAULT};
use mobula_net::{Certificate, Identity};
use mobula_node::check::Rehearsal;

use super::check::{Accepted, findings, no_answer};
use super::cluster_file::{ClusterFile, Host};
use super::render::note;
use crate::error::{Context, OperateError, Result};
use crate::launch::ssh::{HOSTS_AT_A_TIME, RemoteNode};
use crate::launch::state::{CERTIFICATE_LIFETIME, StateDir, write_atomically};

const NODE_SCRIPT: &str = include_str!("../../assets/node.sh");
/// The lifetime of the certificate with which a host reads the checkpoints. The key is deleted afterwards.
const IMPORT_LIFETIME: Duration = Duration::from_secs(86_400);

/// The arguments of `mobula up` and `mobula down`.
#[derive(Debug, Args)]
pub struct UpArgs {
    /// The file that names the hosts, and the program or the services.
    #[arg(default_value = "cluster.toml")]
    file: PathBuf,
    /// The directory with the key of the cluster. By default .mobula/NAME beside the file.
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Also replaces the nodes that have not changed, so that they load new files or packages on
    /// their hosts.
    #[arg(long)]
    restart: bool,
    /// Deploys a new program even if `mobula check` finds that something would be refused or lost, and
    /// Python code without first importing it on the hosts.
    #[arg(long, conflicts_with = "texts")]
    no_check: bool,
    #[command(flatten)]
    accepted: Accepted,
}

struct Deployment {
    file: ClusterFile,
    state: StateDir,
    program: Option<Program>,
    /// Whether nodes that have not changed are replaced too.
    restart: bool,
    /// Whether an update is checked before any node is replaced.
    checks: bool,
    accepted: Accepted,
}

struct Program {
    /// Contains the hash of the program, so that each version is copied once.
    name: String,
    bytes: Vec<u8>,
}

/// What a host needs after its files are in place.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    /// No node runs there.
    Start,
    /// Its node runs, and has to be replaced.
    Update,
    /// Its node runs and is up to date.
    Keep,
    /// It is a spare, whose node only an autoscaler starts.
    StandBy,
}

pub(super) async fn up(args: UpArgs) -> Result<()> {
    let file = ClusterFile::load_with_hosts(&args.file)?;
    let program = file.program.as_deref().map(Program::read).transpose()?;
    let path = args.state_of(&file);
    let (state, _lock) = StateDir::claim(&path)?;
    Deployment {
        file,
        state,
        program,
        restart: args.restart,
        checks: !args.no_check,
        accepted: args.accepted,
    }
    .apply()
    .await?;
    note(&format!("the cluster is up; see it with `mobula dash --state {}`", path.display()));
    Ok(())
}

pub(super) async fn down(args: UpArgs) -> Result<()> {
    if args.restart {
        return Err(OperateError::new("to restart the nodes, run `mobula up --restart`"));
    }
    if args.no_check || !args.accepted.is_empty() {
        return Err(OperateError::new("`--no-check` and `--accept` belong to `mobula up`"));
    }
    let mut file = ClusterFile::load_with_hosts(&args.file)?;
    // Spares stop last, or an autoscaler could start them again.
    file.hosts.sort_by_key(|host| host.spare);
    let state = StateDir::at(args.state_of(&file));
    if file.program.is_none() {
        // Nodes that stop together do not move their services to each other. Errors return below.
        let ask = async |host: &Host| {
            let node = file.remote(host);
            upload(&node, "node.sh", &node_script(&file)).await?;
            node.control("ask").await
        };
        stream::iter(&file.hosts).map(ask).buffered(HOSTS_AT_A_TIME).count().await;
    }
    // A host that cannot be reached must not keep the others running.
    let mut results = Vec::new();
    for node in file.hosts.iter().map(|host| file.remote(host)) {
        let stopped = node.run("if [ -e node.sh ]; then sh ./node.sh stop; fi", &[]).await;
        // Python programs no longer look for this node. The file exists only for `mobula node`.
        let _ = fs::remove_file(state.node_dir(&node.name).join(PYTHON_MARK));
        results.push(stopped.map(|_| note(&format!("{}: stopped", node.name))));
    }
    combine_errors(results)
}

impl UpArgs {
    fn state_of(&self, file: &ClusterFile) -> PathBuf {
        self.state
            .clone()
            .unwrap_or_else(|| self.file.with_file_name(STATE_DEFAULT).join(&file.name))
    }
}

impl Program {
    fn read(file: &Path) -> Result<Self> {
        let bytes =
            fs::read(file).context(format!("cannot read the program {}", file.display()))?;
        Ok(Self { name: format!("program-{}", &blake3::hash(&bytes).to_hex()[..16]), bytes })
    }
}

impl Deployment {
    /// No node is touched until every host has its files.
    async fn apply(&self) -> Result<()> {
        let installs = stream::iter(&self.file.hosts).map(|host| self.install(host));
        let hosts: Vec<_> = installs.buffered(HOSTS_AT_A_TIME).try_collect().await?;
        let nodes_that_need =
            |wanted| hosts.iter().filter(move |(_, step)| *step == wanted).map(|(node, _)| node);
        let is_update = nodes_that_need(Step::Update).next().is_some();
        // All hosts get the same program, so one check is enough.
        if self.checks
            && let Some(node) = nodes_that_need(Step::Update).next()
        {
            self.check(node).await?;
            // A drain moves work to other hosts, which may load their new files for it.
            let updated = self.file.hosts.iter().zip(&hosts).filter(|it| it.1.1 == Step::Update);
            let imports = stream::iter(updated).map(|(host, (node, _))| self.import(host, node));
            imports.buffered(HOSTS_AT_A_TIME).try_collect::<()>().await?;
        }
        // An autoscaler may start a spare at once, but must not get an update that has yet to succeed.
        let spares: Vec<_> = nodes_that_need(Step::StandBy).collect();
        if !is_update {
            stand_by(&spares).await?;
        }
        // A node waits for the others, so all are started before the first is waited for.
        let launches = stream::iter(nodes_that_need(Step::Start)).map(launch);
        combine_errors(launches.buffered(HOSTS_AT_A_TIME).collect().await)?;
        self.await_starts(nodes_that_need(Step::Start).collect()).await?;
        for node in nodes_that_need(Step::Update) {
            self.update(node).await?;
        }
        if is_update {
            stand_by(&spares).await?;
        }
        // An earlier run may have left a node that is not ready.
        let kept = stream::iter(nodes_that_need(Step::Keep));
        let mut kept =
            kept.map(async |it| (it, it.control("await").await)).buffered(HOSTS_AT_A_TIME);
        while let Some((node, address)) = kept.next().await {
            self.save_address(node, &address?)?;
            note(&format!("{}: up to date", node.name));
        }
        if self.program.is_none() && nodes_that_need(Step::Keep).next().is_some() {
            note("if Python files or packages have changed on the hosts, add --restart");
        }
        Ok(())
    }

    /// Runs `mobula check` with the program on a host, where it has all that it needs.
    async fn check(&self, node: &RemoteNode) -> Result<()> {
        let Some(program) = &self.program else { return Ok(()) };
        // A program that does not name this variable would ignore it, and would never stop by itself.
        let mark = Rehearsal::VARIABLE.as_bytes();
        if !program.bytes.windows(mark.len()).any(|bytes| bytes == mark) {
            note("the deploy is not checked: the program is a script");
            return Ok(());
        }
        let rehearse = async |question: Vec<u8>| {
            let receive = receiving_script(Rehearsal::QUESTION, &question, "600");
            let run = self.file.check_script(&program.name);
            let answer = Rehearsal::ANSWER;
            // The answer is binary and the output of a script is text, so `od` prints it as numbers.
            let script = format!(
                "rm -rf check; mkdir check; cd check; {receive}; cd ..; ({run}) >check/log 2>&1 </dev/null || true; if [ -e check/{answer} ]; then od -An -v -tu1 check/{answer}; else echo ended; tail check/log; fi; rm -r check"
            );
            let output = node.run(&script, &question).await?;
            output
                .split_whitespace()
                .map(str::parse)
                .collect::<Result<_, _>>()
                .map_err(|_| no_answer(output.trim_start_matches("ended")))
        };
        let findings =
            match findings(&ConnectArgs::of_state(self.state.path.clone()), rehearse).await {
                Ok(findings) => findings,
                // The hosts may be reachable by ssh alone.
                Err(error) => {
                    note(&format!("the deploy is not checked: {error}"));
                    return Ok(());
                }
            };
        findings.iter().for_each(|finding| note(&finding.to_string()));
        if !self.accepted.covers(&findings) {
            return Err(OperateError::new(
                "no node was replaced: change the program, or name what you mean to change with --accept",
            ));
        }
        Ok(())
    }

    /// Imports the declared code on a host and decodes the checkpoints with it, without disturbing its node.
    async fn import(&self, host: &Host, node: &RemoteNode) -> Result<()> {
        let Some(script) = self.file.import_script(host) else { return Ok(()) };
        let identity = Identity::generate();
        let certificate = self.state.cluster_key()?.admit(identity.peer_key(), IMPORT_LIFETIME);
        upload(node, "import.key", &identity.secret()).await?;
        upload(node, "import.cert", &certificate.to_text()).await?;
        let run =
            "status=0; sh -s 2>&1 || status=$?; rm -f import.key import.cert; echo; echo $status";
        match node.run(run, script.as_bytes()).await?.rsplit_once('\n') {
            Some((said, status)) if status != "0" => {
                note(said.trim());
                return Err("its new code does not load, so no node was replaced")
                    .context(&node.name);
            }
            Some((said, _)) => {
                let notes = said.lines().filter_map(|line| line.strip_prefix("mobula: "));
                let skipped = notes.filter(|line| !line.contains(" on trial, "));
                skipped.for_each(|line| note(&format!("{}: {line}", node.name)));
            }
            None => {}
        }
        Ok(())
    }

    /// Copies the files to a host without disturbing its node, and returns what the host needs next.
    async fn install(&self, host: &Host) -> Result<(RemoteNode, Step)> {
        let node = self.file.remote(host);
        self.admit(&node).await?;
        if let Some(Program { name, bytes }) = &self.program
            && node.run(&format!("[ -e {name} ] || echo missing"), &[]).await? == "missing"
        {
            node.run(&receiving_script(name, bytes, "700"), bytes).await?;
            note(&format!("{}: copied the program", node.name));
        }
        let program = self.program.as_ref().map(|program| program.name.as_str());
        upload(&node, "node.sh", &node_script(&self.file)).await?;
        upload(&node, "launch.next", &self.file.launch_script(host, program)).await?;
        let status = node
            .run("sh ./node.sh status; cmp -s launch.next launch.sh || echo changed", &[])
            .await?;
        let step = if !status.contains("running") {
            if host.spare { Step::StandBy } else { Step::Start }
        } else if self.restart || status.contains("changed") {
            Step::Update
        } else {
            Step::Keep
        };
        Ok((node, step))
    }

    /// Gives a new node a key, and renews the certificate of any node.
    async fn admit(&self, node: &RemoteNode) -> Result<()> {
        let key = self.state.cluster_key()?;
        let installed = node.run("[ ! -e node.cert ] || cat node.cert", &[]).await?;
        let peer = match Certificate::parse(&installed) {
            Ok(certificate) if certificate.cluster() == key.id() => certificate.peer(),
            Ok(_) => {
                let remedy = format!(
                    "pass its --state, or run `mobula down` and delete {} there",
                    node.directory
                );
                return Err(remedy)
                    .context(format!("{} belongs to a cluster with another key", node.name));
            }
            // The host has no usable certificate, so it is new.
            Err(_) => {
                let identity = Identity::generate();
                upload(node, "node.key", &identity.secret()).await?;
                identity.peer_key()
            }
        };
        upload(node, "node.cert", &key.admit(peer, CERTIFICATE_LIFETIME).to_text()).await
    }

    async fn start(&self, node: &RemoteNode) -> Result<()> {
        launch(node).await?;
        self.await_start(node).await
    }

    /// A node can fail for want of another that is still loading, so it gets one more attempt after all the others.
    async fn await_starts(&self, nodes: Vec<&RemoteNode>) -> Result<()> {
        let starts =
            stream::iter(nodes).map(async |it| self.await_start(it).await.err().map(|_| it));
        let failed: Vec<_> = starts.buffered(HOSTS_AT_A_TIME).collect().await;
        let starts = stream::iter(failed.into_iter().flatten()).map(|node| self.await_start(node));
        combine_errors(starts.buffered(HOSTS_AT_A_TIME).collect().await)
    }

    async fn await_start(&self, node: &RemoteNode) -> Result<()> {
        let address = node.control("await").await?;
        note(&format!("{}: started", node.name));
        self.save_address(node, &address)
    }

    /// Replaces a running node, and goes back to its previous version if the new version fails.
    async fn update(&self, node: &RemoteNode) -> Result<()> {
        note(&format!("{}: draining", node.name));
        node.run("sh ./node.sh stop; cp launch.sh launch.previous", &[]).await?;
        if let Err(error) = self.start(node).await {
            note(&error.to_string());
            node.run("sh ./node.sh stop; mv launch.previous launch.next", &[]).await?;
            let lost = "the update was stopped, and the previous version is not ready either";
            self.start(node).await.context(lost)?;
            return Err("the update was stopped, and this node runs its previous version")
                .context(&node.name);
        }
        // Programs that no launch script names are removed. The previous one is still named.
        let prune = r#"for file in program-*; do grep -qF "$file" launch.* || rm -f "$file"; done"#;
        node.run(prune, &[]).await.map(drop)
    }

    /// Records on this machine how the node is reached (UX-1).
    fn save_address(&self, node: &RemoteNode, address: &str) -> Result<()> {
        let dir = self.state.node_dir(&node.name);
        fs::create_dir_all(&dir).context(dir.display())?;
        match self.program {
            None => write_atomically(&dir.join(PYTHON_MARK), "")?,
            // The file exists only after an earlier `mobula node`.
            Some(_) => drop(fs::remove_file(dir.join(PYTHON_MARK))),
        }
        write_atomically(&dir.join("address"), address)
    }
}

/// Services take their time to load, and to move.
fn node_script(file: &ClusterFile) -> String {
    let (start, stop) = file.extra_seconds();
    NODE_SCRIPT.replace(
        "more_to_start=0 more_to_stop=0",
        &format!("more_to_start={start} more_to_stop={stop}"),
    )
}

async fn launch(node: &RemoteNode) -> Result<()> {
    node.run("mv launch.next launch.sh; sh ./node.sh start", &[]).await.map(drop)
}

async fn stand_by(spares: &[&RemoteNode]) -> Result<()> {
    for node in spares {
        node.run("mv launch.next launch.sh", &[]).await?;
        note(&format!("{}: installed as a spare", node.name));
    }
    Ok(())
}

async fn upload(node: &RemoteNode, name: &str, text: &str) -> Result<()> {
    node.run(&receiving_script(name, text.as_bytes(), "600"), text.as_bytes()).await.map(drop)
}

/// Returns a script that saves its input as a file, unless the transfer is cut short.
fn receiving_script(name: &str, content: &[u8], mode: &str) -> String {
    format!(
        "cat >partial; [ $(wc -c <partial) = {} ]; chmod {mode} partial; mv partial {name}",
        content.len()
    )
}

/// Returns one error with a line for each failure, if there is any.
fn combine_errors(results: Vec<Result<()>>) -> Result<()> {
    let errors: Vec<_> =
        results.into_iter().filter_map(|result| Some(result.err()?.to_string())).collect();
    if errors.is_empty() { Ok(()) } else { Err(OperateError::new(errors.join("\n"))) }
}
