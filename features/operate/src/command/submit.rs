//! `mobula submit`: runs a program in the cluster. The command joins as a node without capacity.

use std::io::Write;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{ArgGroup, Args};
use mobula_actors::demand::Demand;
use mobula_command::{ConnectArgs, Needs, name_and_value};
use mobula_decisions::placement::Capacity;
use mobula_environments::{Environment, PackOptions, Python, Recipe};
use mobula_http::shutdown_signal;
use mobula_net::{Identity, Rights};
use mobula_node::Node;
use mobula_resources::store::ObjectRef;

use super::job_client::{JobClient, POLL_INTERVAL};
use super::render::{self, note};
use crate::error::{Context, OperateError, Result};
use crate::jobs;
use crate::jobs::protocol::{Chunk, JobSpec, Position, Stream, Token};
use crate::report::now_us;

const INTERRUPTED: u8 = 130;

/// The arguments of `mobula submit`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("packages").multiple(true))]
pub struct SubmitArgs {
    #[command(flatten)]
    needs: Needs,
    /// A file to copy into the working directory of the job. May be repeated.
    #[arg(long)]
    file: Vec<PathBuf>,
    /// A folder whose copy is the working directory of the job and of its tasks.
    #[arg(long, value_name = "DIR")]
    folder: Option<PathBuf>,
    /// What the folder is sent without, as a line of .gitignore. May be repeated.
    #[arg(long, value_name = "PATTERN", requires = "folder")]
    exclude: Vec<String>,
    /// Send the folder without what Git ignores.
    #[arg(long, requires = "folder")]
    gitignore: bool,
    /// Send what Git ignores without a warning.
    #[arg(long, requires = "folder", conflicts_with = "gitignore")]
    no_gitignore: bool,
    /// Leave out what the files with this name in the folder match. Ray reads no list above it.
    #[arg(long, value_name = "NAME", requires = "folder", hide = true)]
    ignore_file: Vec<String>,
    /// The Python packages of the job and its tasks: a uv.lock, a pylock.toml or a requirements.txt.
    #[arg(long, value_name = "FILE", group = "packages")]
    lock: Option<PathBuf>,
    /// One more package, as for `pip install`, or the path of a wheel. May be repeated.
    #[arg(long, value_name = "REQUIREMENT", group = "packages")]
    package: Vec<String>,
    /// Add the packages to those that the node has, instead of replacing them.
    #[arg(long, requires = "packages")]
    keep_installed: bool,
    /// An environment variable of the job and its tasks. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = name_and_value)]
    env: Vec<(String, String)>,
    /// How often to run the program again if it fails or its node dies.
    #[arg(long, value_name = "N", default_value_t = 0)]
    retries: u32,
    /// Print the id of the job and exit.
    #[arg(short, long, conflicts_with_all = ["attach", "cancel"])]
    detach: bool,
    /// Print the output of an earlier job, and wait for its end.
    #[arg(long, value_name = "ID", group = "job")]
    attach: Option<String>,
    /// Kill an earlier job.
    #[arg(long, value_name = "ID", group = "job")]
    cancel: Option<String>,
    /// Print the state and the output so far of an earlier job as JSON, without waiting.
    #[arg(long, value_name = "ID", group = "job", conflicts_with = "detach", hide = true)]
    show: Option<String>,
    /// The program and its arguments. A relative path such as ./job is copied to the node; any other
    /// program must be installed there.
    #[arg(trailing_var_arg = true, value_name = "PROGRAM", group = "job")]
    #[arg(required_unless_present_any = ["attach", "cancel", "show"])]
    command: Vec<String>,
    #[command(flatten)]
    cluster: ConnectArgs,
}

pub(super) async fn submit(args: SubmitArgs) -> Result<ExitCode> {
    let builder = args.cluster.builder(Rights::all()).map_err(OperateError::new)?;
    let builder = builder.capacity(Capacity::default()).visitor();
    let node = builder.start().await.map_err(OperateError::new)?;
    let result = execute(&node, &args).await;
    node.stop().await;
    result.map(ExitCode::from)
}

async fn execute(node: &Node, args: &SubmitArgs) -> Result<u8> {
    let mut client = JobClient::connect(node).await?;
    if let Some(id) = &args.show {
        return show(&mut client, id).await.map(|()| 0);
    }
    let id = match args.attach.as_ref().or(args.cancel.as_ref()) {
        Some(id) => id.clone(),
        None => client.submit(spec(node, args).await?).await?,
    };
    if args.detach {
        return render::write(format!("{id}\n")).map(|_| 0);
    }
    if args.cancel.is_some() {
        return client.cancel(&id).await.map(|()| 0);
    }
    note(&format!("following the job {id}"));
    tokio::select! {
        status = follow(&mut client, &id) => status,
        Ok(()) = shutdown_signal() => {
            note(&format!("the job continues: use --attach {id} or --cancel {id}"));
            Ok(INTERRUPTED)
        }
    }
}

async fn spec(node: &Node, args: &SubmitArgs) -> Result<JobSpec> {
    let (mut command, mut files) = (args.command.clone(), Vec::new());
    if let Some(program) =
        command.first_mut().filter(|path| path.contains('/') && !path.starts_with('/'))
    {
        let (name, content) = upload(node, Path::new(program)).await?;
        *program = format!("./{name}");
        files.push((name, content));
    }
    for path in &args.file {
        let (name, content) = upload(node, path).await?;
        if files.iter().any(|(other, _)| *other == name) {
            return Err(OperateError::new(format!("two files are called {name}: rename one")));
        }
        files.push((name, content));
    }
    let environment = environment(node, args).await?;
    let demand = demand(args, &environment);
    if !environment.is_empty() {
        files.extend(environment.into_files(node).await.map_err(OperateError::new)?);
    }
    Ok(JobSpec {
        token: Token(blake3::hash(Identity::generate().secret().as_bytes()).into()),
        submitted_us: now_us(),
        replicas: Vec::new(),
        command,
        files,
        demand,
        retries: args.retries,
    })
}

async fn environment(node: &Node, args: &SubmitArgs) -> Result<Environment> {
    let recipe = Recipe {
        packages: args.package.clone(),
        lock: args.lock.clone(),
        variables: args.env.iter().cloned().collect(),
        folder: args.folder.clone(),
    };
    let mut options = PackOptions::default();
    options.exclude.clone_from(&args.exclude);
    options.gitignore = (args.gitignore || args.no_gitignore).then_some(args.gitignore);
    options.ignore_files.clone_from(&args.ignore_file);
    options.keep_installed = args.keep_installed;
    let (environment, findings) =
        recipe.pack_with(node, options).await.map_err(OperateError::new)?;
    for warning in findings.warnings("--gitignore") {
        note(&warning);
    }
    Ok(environment)
}

fn demand(args: &SubmitArgs, environment: &Environment) -> Demand {
    let demand = args.needs.demand();
    let needs = [
        (jobs::LABEL, demand.needs_device() || !environment.is_empty()),
        (Python::LABEL, environment.has_packages()),
    ];
    let needed = needs.into_iter().filter_map(|(label, is_needed)| is_needed.then_some(label));
    needed.fold(demand, Demand::label)
}

async fn upload(node: &Node, path: &Path) -> Result<(String, ObjectRef)> {
    let content = std::fs::read(path).context(path.display())?;
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    Ok((name, node.put(content).await.context(path.display())?))
}

async fn follow(client: &mut JobClient<'_>, id: &str) -> Result<u8> {
    let mut position = Position::default();
    loop {
        let progress = client.read(id, position).await?;
        if progress.has_gap {
            note("some output was discarded: a job keeps only its last 16 MiB");
        }
        for chunk in &progress.chunks {
            position = chunk.position;
            if print(chunk)?.is_break() {
                return Ok(INTERRUPTED);
            }
        }
        match progress.outcome {
            _ if !progress.chunks.is_empty() => {}
            Some(outcome) => return outcome.map_err(OperateError::new),
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

async fn show(client: &mut JobClient<'_>, id: &str) -> Result<()> {
    let (mut position, mut output) = (Position::default(), Vec::new());
    let outcome = loop {
        let progress = client.read(id, position).await?;
        let Some(last) = progress.chunks.last() else { break progress.outcome };
        position = last.position;
        progress.chunks.iter().for_each(|chunk| output.extend_from_slice(&chunk.bytes));
    };
    let state = serde_json::json!({
        "output": String::from_utf8_lossy(&output),
        "is_finished": outcome.is_some(),
        "status": outcome.as_ref().and_then(|it| it.as_ref().ok()),
        "error": outcome.as_ref().and_then(|it| it.as_ref().err()).map(ToString::to_string),
    });
    render::write(format!("{state}\n")).map(drop)
}

fn print(Chunk { stream, bytes, .. }: &Chunk) -> Result<ControlFlow<()>> {
    match stream {
        Stream::Stdout => render::write(bytes),
        Stream::Stderr => {
            std::io::stderr().write_all(bytes).map(ControlFlow::Continue).context("standard error")
        }
    }
}
