//! The subcommands of `mobula` that start and watch a cluster.

mod check;
mod cluster_file;
mod connect;
mod declared;
mod gpu_check;
mod job_client;
mod manifest;
mod node;
mod profile;
mod render;
mod run;
mod service_table;
mod submit;
mod tail;
mod up;
mod watch;
mod words;

use std::process::ExitCode;

use clap::Subcommand;

/// Internals: no promise of stability.
#[doc(hidden)]
pub use crate::env::trace_layers;
use crate::error::{Context, Result};
/// Internals: no promise of stability.
#[doc(hidden)]
pub use declared::extension::declared_actors;
/// Internals: no promise of stability.
#[doc(hidden)]
pub use node::{OperateArgs, start_driver, start_member, start_private};

/// The subcommands, to be flattened into those of `mobula`.
#[derive(Debug, Subcommand)]
#[non_exhaustive]
pub enum Command {
    /// Runs several nodes of a program on this machine, with a dashboard.
    Run(run::RunArgs),
    /// Lists what the deploy of a new program would refuse, lose or change, and the open workflows that it would break.
    /// Exits with 1 unless there are only changes.
    Check(check::CheckArgs),
    /// Starts a cluster on other hosts over ssh, or updates it one node at a time.
    Up(up::UpArgs),
    /// Drains and stops the nodes that `mobula up` has started.
    #[command(mut_arg("restart", |flag| flag.hide(true)), mut_arg("no_check", |flag| flag.hide(true)))]
    Down(up::UpArgs),
    /// Prints the Kubernetes objects of a cluster.
    Manifest(manifest::ManifestArgs),
    /// Runs a program on a node that has room for it, and prints its output.
    Submit(submit::SubmitArgs),
    /// Serves the dashboard of a cluster.
    Dash(watch::DashArgs),
    /// Shows the health of a cluster, its nodes and its busiest actors.
    Top(watch::TopArgs),
    /// Prints the log of a cluster, or of one actor across restarts and nodes.
    Logs(watch::LogsArgs),
    /// Explains why an actor is not running or slow, or what has become of a task, a service, a job or a workflow.
    Why(watch::WhyArgs),
    /// Records an actor for 5 seconds, and prints where it spends its CPU time.
    Profile(profile::ProfileArgs),
}

impl Command {
    /// Runs the subcommand on a runtime of its own, and prints its output and errors.
    pub fn run(self) -> ExitCode {
        let runtime = tokio::runtime::Runtime::new().context("cannot start a runtime");
        runtime.and_then(|runtime| runtime.block_on(self.execute())).unwrap_or_else(|error| {
            render::note(&error.to_string());
            ExitCode::FAILURE
        })
    }

    async fn execute(self) -> Result<ExitCode> {
        match self {
            Self::Run(args) => return run::run(args).await,
            Self::Submit(args) => return submit::submit(args).await,
            Self::Check(args) => return check::check(args).await,
            Self::Up(args) => up::up(args).await?,
            Self::Down(args) => up::down(args).await?,
            Self::Manifest(args) => manifest::manifest(&args)?,
            Self::Dash(args) => watch::dash(args).await?,
            Self::Top(args) => watch::top(args).await?,
            Self::Logs(args) => watch::logs(args).await?,
            Self::Why(args) => watch::why(args).await?,
            Self::Profile(args) => profile::profile(args).await?,
        }
        Ok(ExitCode::SUCCESS)
    }
}
