//! `mobula check`: what the deploy of a program would do to a running cluster.
//!
//! The program gets the types of the running nodes in a file, and leaves its answer in another. So it needs
//! no key, and a program that does not know about checks cannot join the cluster.

use std::ffi::{OsStr, OsString};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use mobula_actors::wire::why_unreadable;
use mobula_command::{ConnectArgs, python_beside_program};
use mobula_net::{Rights, Verb};
use mobula_node::check::{Finding, Rehearsal};
use mobula_node::{NodeConfig, Observer};
use tokio::process::Command;

use super::cluster_file::ClusterFile;
use super::connect::CONNECT_TIMEOUT;
use super::gpu_check::check_gpus;
use super::render;
use crate::error::{Context, OperateError, Result};

/// How long the nodes may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// The exit code if the check itself has failed.
const NOT_CHECKED: u8 = 2;

/// The arguments of `mobula check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    #[command(flatten)]
    cluster: ConnectArgs,
    /// Print the result as one JSON object.
    #[arg(long)]
    json: bool,
    /// Check the GPUs of this machine instead of a deploy, and print a report. With PyTorch in `--python`, this
    /// also starts workers on them, and each of those checks may take `--timeout`.
    #[arg(long, conflicts_with_all = ["json", "file", "command", "app", "texts", "journal", "journal_key", "state", "address", "key"])]
    gpus: bool,
    #[command(flatten)]
    accepted: Accepted,
    #[command(flatten)]
    app: AppArgs,
    /// The time that the program may take to start its node and replay the open workflows, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout: u64,
    /// The file that declares the new services, models, workflows and streams.
    #[arg(short, long, value_name = "FILE", conflicts_with = "workflows")]
    file: Option<std::path::PathBuf>,
    /// The new program and its arguments. It runs up to where it would start an actor.
    #[arg(
        required_unless_present_any = ["app", "file", "gpus"],
        conflicts_with = "workflows",
        trailing_var_arg = true,
        value_name = "PROGRAM"
    )]
    command: Vec<OsString>,
}

/// An app in Python whose open workflows are replayed, without a cluster.
#[derive(Debug, Args)]
#[group(id = "workflows", multiple = true)]
#[command(next_help_heading = "Workflows in Python, without a cluster")]
struct AppArgs {
    /// The new code, as a file or a module. May be given more than once.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["state", "address", "key"])]
    app: Vec<OsString>,
    /// The journal with the open workflows. The default is the variable MOBULA_JOURNAL.
    #[arg(long, value_name = "LOCATION")]
    journal: Option<OsString>,
    /// The key of an encrypted journal.
    #[arg(long, value_name = "FILE")]
    journal_key: Option<OsString>,
    /// The Python that imports the app. By default the one beside this program, or else `python3`.
    #[arg(long, value_name = "FILE")]
    python: Option<OsString>,
    /// A folder of a script's `sys.path`.
    #[arg(long, hide = true)]
    app_folder: Vec<OsString>,
}

/// The findings that the user has meant to cause.
#[derive(Debug, Args)]
pub(super) struct Accepted {
    /// Accepts the findings whose line contains this text, such as a child that you mean to remove. May be
    /// given more than once.
    #[arg(long = "accept", value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    texts: Vec<String>,
}

impl Accepted {
    pub(super) fn is_empty(&self) -> bool {
        self.texts.is_empty()
    }

    /// Returns whether all harmful findings are accepted, and reports the texts that accept none.
    pub(super) fn covers(&self, findings: &[Finding]) -> bool {
        let harmful = findings.iter().filter(|finding| finding.is_harmful());
        let lines = Vec::from_iter(harmful.map(Finding::to_string));
        for unused in
            self.texts.iter().filter(|text| !lines.iter().any(|line| line.contains(*text)))
        {
            render::note(&format!(
                "--accept {unused:?} matches nothing that would be refused or lost"
            ));
        }
        lines.iter().all(|line| self.texts.iter().any(|text| line.contains(text)))
    }
}

pub(super) async fn check(args: CheckArgs) -> Result<ExitCode> {
    if args.gpus {
        let python = args.app.python.map_or_else(python_beside_program, Into::into);
        return check_gpus(&python, args.timeout);
    }
    let findings = match args.findings().await {
        Ok(findings) => findings,
        Err(error) => {
            render::note(&error.to_string());
            return Ok(NOT_CHECKED.into());
        }
    };
    let is_safe = args.accepted.covers(&findings);
    let text = match args.json {
        true => format!("{}\n", serde_json::json!({ "is_safe": is_safe, "findings": findings })),
        false => findings.iter().map(|finding| format!("{finding}\n")).collect(),
    };
    render::write(text).map(|_| if is_safe { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Compares a cluster with a program. `rehearse` gives that the question, and returns its answer.
pub(super) async fn findings(
    cluster: &ConnectArgs,
    rehearse: impl AsyncFnOnce(Vec<u8>) -> Result<Vec<u8>>,
) -> Result<Vec<Finding>> {
    let builder = cluster.builder(Rights::of([Verb::Members])).map_err(OperateError::new)?;
    let observer: Observer =
        builder.observe(CONNECT_TIMEOUT).await.context("cannot reach the cluster")?;
    let running = observer.outlines(ANSWER_TIMEOUT).await.context("cannot ask the cluster")?;
    let answer = rehearse(postcard::to_vec(&running).context("cannot encode the types")?).await?;
    let rehearsal = postcard::from_bytes(&answer)
        .map_err(why_unreadable)
        .context("the program's answer cannot be read")?;
    observer.judge(rehearsal, ANSWER_TIMEOUT).await.context("cannot ask the cluster")
}

impl CheckArgs {
    async fn findings(&self) -> Result<Vec<Finding>> {
        let (words, variables) = match self.file.as_deref().map(ClusterFile::load).transpose()? {
            Some(file) => (file.local_command(&self.command)?, file.env),
            None => (self.command.clone(), Default::default()),
        };
        let Some((program, arguments)) = words.split_first() else {
            return self.app.findings(self.timeout).await;
        };
        let mut command = rehearsing(program);
        command
            .args(arguments)
            .envs(variables.iter().filter(|it| !NodeConfig::VARIABLES.contains(&it.0.as_str())));
        let is_own_node =
            self.command.is_empty() && arguments.first().is_some_and(|it| it == "node");
        let failure = if is_own_node { no_start } else { no_answer };
        let rehearse = async |question| rehearse(command, self.timeout, question, failure).await;
        findings(&self.cluster, rehearse).await
    }
}

impl AppArgs {
    async fn findings(&self, timeout: u64) -> Result<Vec<Finding>> {
        let program = std::env::current_exe().context("cannot find this program")?;
        let mut command = rehearsing(program.as_os_str());
        command.arg("replay-workflows");
        let flags = [
            ("--app", self.app.as_slice()),
            ("--app-folder", &self.app_folder),
            ("--journal-key", self.journal_key.as_slice()),
            ("--python", self.python.as_slice()),
        ];
        for (flag, values) in flags {
            command.args(values.iter().flat_map(|value| [flag.as_ref(), value.as_os_str()]));
        }
        // Other users could read the password of a journal on the command line.
        command.envs(self.journal.iter().map(|journal| ("MOBULA_JOURNAL", journal)));
        let (found, said) = output_of(command, timeout).await?;
        let why = || OperateError::new(said.trim().trim_start_matches("mobula: "));
        serde_json::from_slice(&found).map_err(|_| why())
    }
}

/// Returns a command that cannot join the cluster of this process.
fn rehearsing(program: &OsStr) -> Command {
    let mut command = Command::new(program);
    NodeConfig::VARIABLES.iter().fold(&mut command, Command::env_remove);
    command
}

/// `failure` makes the error from what the program has said, if it leaves no answer.
async fn rehearse(
    mut command: Command,
    timeout: u64,
    question: Vec<u8>,
    failure: fn(&str) -> OperateError,
) -> Result<Vec<u8>> {
    let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
    std::fs::write(directory.path().join(Rehearsal::QUESTION), question)
        .context("cannot write a temporary file")?;
    command.env(Rehearsal::VARIABLE, directory.path());
    let (_, said) = output_of(command, timeout).await?;
    std::fs::read(directory.path().join(Rehearsal::ANSWER)).map_err(|_| failure(&said))
}

/// Returns the standard output of a program, and what it has said on standard error.
async fn output_of(mut command: Command, timeout: u64) -> Result<(Vec<u8>, String)> {
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let Ok(output) = tokio::time::timeout(Duration::from_secs(timeout), output).await else {
        return Ok((
            Vec::new(),
            format!("it was ended after {timeout} s: raise --timeout if it needs longer"),
        ));
    };
    let output =
        output.context(format!("cannot run {}", command.as_std().get_program().display()))?;
    Ok((output.stdout, String::from_utf8_lossy_owned(output.stderr)))
}

pub(super) fn no_answer(said: &str) -> OperateError {
    let why = "the program has not described its node: it must start one, and be built with this release of Mobula";
    OperateError::new(format!("{why}\n{}", said.trim()).trim_end())
}

fn no_start(said: &str) -> OperateError {
    OperateError::new(format!("a node with this declaration does not start here:\n{}", said.trim()))
}
