//! `mobula services`. It becomes a Python program, which finds its cluster as any script does.

use std::error::Error;
use std::ops::RangeInclusive;
use std::os::unix::process::CommandExt;

use clap::{Args, Subcommand};
use mobula_command::{ConnectArgs, name_and_value, python_beside_program};
use mobula_environments::script;
use serde::Serialize;
use serde_json::json;

use super::args::source_and_name;
use crate::python::settings::replicas;

/// The help text of `mobula services`.
pub const SERVICES_HELP: &str = "\
It manages the services of `mobula serve`, `mobula llm` and Python scripts, on the cluster that a script
would find. Changes lose no request, and return when they are complete.

  mobula services
  mobula services update Words words.py:Words
  mobula services update llm --canary 0.1 -- llama-server -m next.gguf --port {port}
  mobula services scale Words 2..8";

/// The flags of `mobula services`.
#[derive(Clone, Debug, Args)]
pub struct ServicesArgs {
    #[command(subcommand)]
    action: Option<Action>,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    cluster: ConnectArgs,
}

#[derive(Clone, Debug, Subcommand, Serialize)]
#[serde(tag = "action", rename_all = "lowercase")]
enum Action {
    /// Lists the services with their replicas, versions and addresses, and what the nodes declare. This is the default.
    List,
    /// Replaces the replicas one by one with a new version. If that does not start, the old one stays.
    Update(Update),
    /// Updates a service to the version of its canary, and stops the canary.
    Promote(Named),
    /// Stops the canary of a service.
    Discard(Named),
    /// Returns to the version before the last update, promotion or rollback.
    Rollback(Named),
    /// Changes the number of replicas.
    Scale {
        /// The service.
        name: String,
        /// The number of processes, or its range with both ends included. With 0, an idle service sleeps.
        #[arg(value_name = "N|MIN..MAX", value_parser = replicas)]
        replicas: RangeInclusive<usize>,
    },
    /// Closes the port of a service, lets its open requests finish, and ends its replicas.
    Stop(Named),
}

#[derive(Clone, Debug, Args, Serialize)]
struct Named {
    /// The service.
    name: String,
}

#[derive(Clone, Debug, Args, Serialize)]
struct Update {
    /// The service.
    name: String,
    /// The new class or ASGI application, as FILE.py:NAME or MODULE:NAME.
    #[arg(value_name = "FILE.py:NAME", value_parser = source_and_name)]
    #[arg(required_unless_present = "command")]
    target: Option<(String, String)>,
    /// The new command of a model server.
    #[arg(value_name = "COMMAND", last = true, conflicts_with_all = ["target", "arguments"])]
    command: Vec<String>,
    /// An argument of the class's __init__. Those of the old version are not carried over, and a warning names them.
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = name_and_value)]
    arguments: Vec<(String, String)>,
    /// An environment variable of the replicas. Those of the old version are not carried over either.
    #[arg(long = "env", value_name = "NAME=VALUE", value_parser = name_and_value)]
    variables: Vec<(String, String)>,
    /// Run the new version beside the old one, for this share of the requests from 0 to 1.
    #[arg(long, value_name = "SHARE", value_parser = share)]
    canary: Option<f64>,
}

/// Lists, changes or stops the services of a running cluster. A Python program that does so replaces this
/// process.
///
/// # Errors
/// Fails if Python cannot be started.
pub fn services(args: &ServicesArgs) -> Result<(), Box<dyn Error>> {
    let mut action = json!(args.action.clone().unwrap_or(Action::List));
    action["json"] = args.json.into();
    let interpreter = python_beside_program();
    let mut python = script(&interpreter, "mobula._serving.manage");
    action["cluster"] = json!(args.cluster.pass_to(&mut python)?);
    python.arg(action.to_string()).env("MOBULA_BINARY", std::env::current_exe()?);
    Err(format!("cannot run {}: {}", interpreter.display(), python.exec()).into())
}

fn share(text: &str) -> Result<f64, &'static str> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or("expected a number from 0 to 1")
}
