//! The command `mobula`: manages the members of a cluster, and shows the state of a running one.

mod access;
mod inspect;
mod missing;
#[cfg(feature = "tasks")]
mod node;
mod observe;
mod retire;
mod trees;
#[cfg(feature = "tasks")]
mod workflows;

use std::io::{self, Write};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use mobula_command::{OBSERVE_HELP, ObserveArgs, print};

use self::access::{
    AdmitArgs, CLUSTER_HELP, GrantArgs, InviteArgs, KeygenArgs, RIGHTS_HELP, RevokeArgs, ShowArgs,
};

/// Manages the members of a Mobula cluster, and shows the state of a running one.
#[derive(Debug, Parser)]
#[command(name = "mobula", version, after_help = CLUSTER_HELP)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Creates a secret key in a new file with mode 0600, and prints the public key.
    #[command(after_help = CLUSTER_HELP)]
    Keygen(KeygenArgs),
    /// Makes a node a member by signing a certificate for its public key.
    #[command(after_help = CLUSTER_HELP, after_long_help = format!("{CLUSTER_HELP}\n\n{RIGHTS_HELP}"))]
    Admit(AdmitArgs),
    /// Delegates rights of one member to another, signed with the first member's key.
    #[command(after_help = RIGHTS_HELP)]
    Grant(GrantArgs),
    /// Prints an invitation, with which the programs of another machine join a launched cluster.
    #[command(after_help = RIGHTS_HELP)]
    Invite(InviteArgs),
    /// Revokes the membership of a node by adding it to the revocation list.
    #[command(after_help = CLUSTER_HELP)]
    Revoke(RevokeArgs),
    /// Verifies a certificate, a grant or a revocation list, and prints its content.
    Show(ShowArgs),
    /// Shows the nodes of a cluster and their free resources, as seen by one node.
    #[command(after_help = OBSERVE_HELP)]
    Status(ObserveArgs),
    /// Stops counting dead members against the majority, at once and without a vote.
    Retire(retire::RetireArgs),
    /// Shows the supervision trees of all nodes.
    #[command(after_help = OBSERVE_HELP)]
    Tree(ObserveArgs),
    /// Shows the state of a supervised or keyed actor as JSON, or lists the keys of a kind.
    Inspect(inspect::InspectArgs),
    /// Starts the children of a tree on the cluster that has given up, without waiting for its next attempt.
    Retry(trees::RetryArgs),
    /// Lists the checkpoints of children that a deploy has removed or that have no restarts left, or deletes one.
    Retained(trees::RetainedArgs),
    /// Shows the usage of the object stores of all nodes, and their largest objects.
    #[command(after_help = OBSERVE_HELP)]
    Objects(ObserveArgs),
    /// Shows actors that cannot be started for lack of resources: those that wait, and those that
    /// fit on no node.
    #[command(after_help = OBSERVE_HELP)]
    Pending(ObserveArgs),
    /// Shows the tasks of all nodes by name: how many wait, run, are done or have failed.
    #[cfg(feature = "tasks")]
    #[command(after_help = OBSERVE_HELP)]
    Tasks(ObserveArgs),
    /// Runs a node for Python: tasks, actors, workflows, pipelines, services and jobs.
    #[cfg(all(feature = "tasks", feature = "operate"))]
    #[command(after_help = node::NODE_HELP)]
    Node(Box<node::NodeArgs>),
    /// Runs a node for Python tasks, actors and workflows only, and prints its addresses.
    #[cfg(feature = "tasks")]
    Python(Box<node::PythonNodeArgs>),
    /// Runs a pipeline for the Python package.
    #[cfg(feature = "pipelines")]
    #[command(hide = true)]
    Pipeline,
    /// Serves a Python class or an ASGI application over HTTP, in as many processes as the load needs.
    #[cfg(feature = "serve")]
    #[command(after_help = mobula::serve::command::SERVE_HELP)]
    Serve(Box<mobula::serve::command::ServeArgs>),
    /// Runs model servers such as llama.cpp or vLLM as supervised replicas behind one port.
    #[cfg(feature = "serve")]
    #[command(after_help = mobula::serve::command::LLM_HELP)]
    Llm(Box<mobula::serve::command::LlmArgs>),
    /// Lists the services of a running cluster, and updates, rolls back, scales or stops them.
    #[cfg(feature = "serve")]
    #[command(after_help = mobula::serve::command::SERVICES_HELP)]
    Services(Box<mobula::serve::command::ServicesArgs>),
    /// Lists the workflows of a journal, stuck ones first, and signals, cancels or repairs them.
    #[cfg(feature = "durable")]
    Flows(mobula::durable::command::FlowsArgs),
    /// Shows the lag, the watermark and the slowest stage of each stream, and repairs stuck ones.
    #[cfg(feature = "streams")]
    Streams(mobula::streams::command::StreamsArgs),
    /// Backs up or copies a journal, or erases data in it.
    #[cfg(feature = "durable")]
    Journal(mobula::durable::command::JournalArgs),
    /// Runs a `mobula.CrashTest` for the Python package.
    #[cfg(all(feature = "crash-test", feature = "tasks"))]
    #[command(hide = true)]
    CrashTest,
    /// Replays the open workflows of a journal for `mobula check`.
    #[cfg(all(feature = "durable", feature = "tasks"))]
    #[command(hide = true)]
    ReplayWorkflows {
        #[arg(long)]
        python: Option<std::path::PathBuf>,
        #[command(flatten)]
        app: workflows::WorkflowArgs,
    },
    #[cfg(feature = "operate")]
    #[command(flatten)]
    Operate(Box<mobula::operate::command::Command>),
}

/// How the private node of a service exports its traces.
#[cfg(feature = "serve")]
const TRACES: Option<mobula::serve::command::AddTraces> = cfg_select! {
    feature = "operate" => Some(|builder| Ok(mobula::operate::command::trace_layers(builder)?)),
    _ => None,
};

fn main() -> ExitCode {
    let cli = Cli::try_parse().unwrap_or_else(|error| missing::explain(error).exit());
    let done = match cli.command {
        Command::Keygen(flags) => access::keygen(&flags),
        Command::Admit(flags) => access::admit(&flags),
        Command::Grant(flags) => access::grant(&flags),
        Command::Invite(flags) => access::invite(&flags),
        Command::Revoke(flags) => access::revoke(&flags),
        Command::Show(flags) => access::show(&flags.file),
        Command::Status(flags) => observe::status(&flags),
        Command::Retire(flags) => retire::retire(&flags),
        Command::Tree(flags) => observe::tree(&flags),
        Command::Inspect(flags) => inspect::inspect(&flags),
        Command::Retry(flags) => trees::retry(&flags),
        Command::Retained(flags) => trees::retained(&flags),
        Command::Objects(flags) => observe::objects(&flags),
        Command::Pending(flags) => observe::pending(&flags),
        #[cfg(feature = "tasks")]
        Command::Tasks(flags) => mobula::tasks::command::tasks(&flags),
        #[cfg(feature = "tasks")]
        Command::Python(flags) => node::python(&flags),
        #[cfg(all(feature = "tasks", feature = "operate"))]
        Command::Node(flags) => node::node(&flags),
        #[cfg(feature = "pipelines")]
        Command::Pipeline => mobula::data::command::pipeline(),
        #[cfg(feature = "serve")]
        Command::Serve(flags) => {
            mobula::serve::command::serve(&flags, TRACES).map(|()| String::new())
        }
        #[cfg(feature = "serve")]
        Command::Llm(flags) => mobula::serve::command::llm(&flags, TRACES).map(|()| String::new()),
        #[cfg(feature = "serve")]
        Command::Services(flags) => {
            mobula::serve::command::services(&flags).map(|()| String::new())
        }
        #[cfg(feature = "durable")]
        Command::Flows(flags) => mobula::durable::command::flows(&flags),
        #[cfg(feature = "durable")]
        Command::Journal(flags) => mobula::durable::command::journal(&flags),
        #[cfg(feature = "streams")]
        Command::Streams(flags) => mobula::streams::command::streams(&flags),
        #[cfg(all(feature = "crash-test", feature = "tasks"))]
        Command::CrashTest => {
            let ended = mobula::durable::python::crash_test();
            ended.map(|()| String::new()).map_err(|fault| fault.to_string().into())
        }
        #[cfg(all(feature = "durable", feature = "tasks"))]
        Command::ReplayWorkflows { python, app } => {
            app.replay(python).map_err(|fault| fault.to_string().into())
        }
        #[cfg(feature = "operate")]
        Command::Operate(command) => return command.run(),
    };
    match done.and_then(|said| Ok(print(&said)?)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            let why = missing::with_remedy(&why.to_string());
            // Without standard error the exit code has to do.
            let _ = writeln!(io::stderr(), "mobula: {why}");
            ExitCode::FAILURE
        }
    }
}
